//! A journal record, which creates or deletes an object. Each starts on a block boundary, so a torn write
//! cannot corrupt another record.
//!
//! | bytes  | field         | meaning (little-endian)                                        |
//! |--------|---------------|----------------------------------------------------------------|
//! | 0..8   | magic         | `TLWJRN` 0 1 (the last byte is the version)                    |
//! | 8..12  | `crc32c`      | over the `length` bytes from 16 on                             |
//! | 12..16 | `length`      | of what follows, without the zeros that fill the last block    |
//! | 16..24 | `position`    | in the file, so that a record inside an object is not replayed |
//! | 24..32 | `modified_ms` | when the object was created; 0 for a delete                    |
//! | 32     | `operation`   | 1: create, 0: delete                                           |
//! | 33..   | name          | length-prefixed, and followed by the object's bytes            |
//!
//! Source: `docs/internals/format.md`, "The copy of the catalog".

use bytes::Bytes;
use thalweg::internal::wire::{Fields, Malformed, check_crc, push_prefixed};
use thalweg_io::BLOCK;

/// The first bytes of every record.
pub(super) const MAGIC: [u8; 8] = *b"TLWJRN\0\x01";
/// Bytes before those that the checksum covers.
const HEADER_BYTES: usize = 16;

/// An object in a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub bytes: Bytes,
    pub modified_ms: i64,
}

/// Encodes a record for `position` in the file. It deletes `name` if `object` is `None`.
pub(super) fn encode(position: u64, name: &str, object: Option<&Object>) -> Vec<u8> {
    let mut body = position.to_le_bytes().to_vec();
    body.extend_from_slice(&object.map_or(0, |object| object.modified_ms).to_le_bytes());
    body.push(u8::from(object.is_some()));
    push_prefixed(&mut body, name.as_bytes());
    body.extend_from_slice(object.map_or(&[], |object| &object.bytes));
    let (crc, length) = (crc32c::crc32c(&body), body.len() as u32);
    let mut blocks = [&MAGIC[..], &crc.to_le_bytes(), &length.to_le_bytes(), &body].concat();
    blocks.resize(blocks.len().next_multiple_of(BLOCK), 0);
    blocks
}

/// Decodes the record at the start of `bytes`, read from `position`. Also returns its padded length.
///
/// # Errors
/// [`Malformed`] if the record is missing, corrupt or of an unknown version.
pub(super) fn decode(position: u64, bytes: &[u8]) -> Result<(String, Option<Object>, usize), Malformed> {
    let mut header = Fields::new(bytes);
    let magic = header.take(MAGIC.len(), "journal magic")?;
    if magic[..7] != MAGIC[..7] {
        return Err(Malformed::Impossible { field: "journal magic", value: u64::from(magic[0]) });
    }
    if magic[7] != MAGIC[7] {
        return Err(Malformed::Version { what: "journal", found: u16::from(magic[7]), known: 1 });
    }
    let (crc, length) = (header.u32("journal crc32c")?, header.u32("journal length")? as usize);
    let body = header.take(length, "journal record")?;
    check_crc("journal record", crc, crc32c::crc32c(body))?;
    let mut fields = Fields::new(body);
    let value = fields.u64("journal position")?;
    if value != position {
        return Err(Malformed::Impossible { field: "journal position", value });
    }
    let (modified_ms, exists) = (fields.i64("journal modified_ms")?, fields.u8("journal operation")? == 1);
    let name = String::from_utf8_lossy(fields.prefixed("journal name")?).into_owned();
    let object = exists.then(|| Object { bytes: body[fields.position()..].to_vec().into(), modified_ms });
    Ok((name, object, (HEADER_BYTES + length).next_multiple_of(BLOCK)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Object {
        Object { bytes: Bytes::from("a step"), modified_ms: 1_700_000_000_123 }
    }

    /// `THALWEG_BLESS=1` rewrites the golden file, and fails so that the change is noticed.
    #[test]
    fn records_are_what_they_were() {
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/store/journal_v1.bin");
        let bytes = [encode(0, "catalog/1", Some(&sample())), encode(4096, "store", None)].concat();
        if std::env::var_os("THALWEG_BLESS").is_some_and(|value| value == "1") {
            std::fs::write(golden, &bytes).unwrap();
            panic!("the golden file is written anew: look at the difference, then run without THALWEG_BLESS");
        }
        let kept = std::fs::read(golden).unwrap();
        assert_eq!(decode(0, &kept), Ok(("catalog/1".to_owned(), Some(sample()), BLOCK)));
        assert_eq!(decode(4096, &kept[BLOCK..]), Ok(("store".to_owned(), None, BLOCK)));
        assert_eq!(kept, bytes);
    }

    #[test]
    fn every_flipped_bit_every_truncation_and_another_place_are_noticed() {
        let bytes = encode(0, "a", Some(&sample()));
        let length = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        for bit in 0..length * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(0, &damaged).is_err(), "bit {bit}");
        }
        assert!((0..length).all(|less| decode(0, &bytes[..less]).is_err()));
        assert!(decode(4096, &bytes).is_err());
    }
}
