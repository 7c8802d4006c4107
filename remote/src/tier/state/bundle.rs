//! The encoding of a bundle: one object with the snapshots of many partitions.
//!
//! Source: `docs/internals/format.md`, "Derived state".

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use thalweg::Offset;
use thalweg::internal::StateSnapshot;
use thalweg::internal::wal::control::read_name;
use thalweg::internal::wire::{Fields, Malformed, check_crc, push_prefixed, push_uvarint};

const MAGIC: [u8; 8] = *b"TLWSTA\x00\x01";
const HEADER_BYTES: usize = 12;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Rises when a new partition takes the name.
    pub generation: u64,
    /// The manifest's version when the entry was made, or more if it replaces one of that version.
    pub version: u64,
    /// It ends at 0 if the entry only starts a generation.
    pub snapshot: StateSnapshot,
}

impl Entry {
    /// Of two snapshots with one end and one version, the smaller is later, because state expires.
    pub(super) fn replaces(&self, other: &Entry) -> bool {
        let rank =
            |it: &Entry| (it.generation, it.snapshot.end, it.version, Reverse(it.snapshot.bytes.len()));
        rank(self) > rank(other)
    }
}

/// By partition name.
pub(crate) type Bundle = BTreeMap<String, Entry>;

pub(super) fn encode(bundle: &Bundle) -> Bytes {
    let mut out = [&MAGIC[..], &[0; 4]].concat();
    for (name, Entry { generation, version, snapshot }) in bundle {
        push_prefixed(&mut out, name.as_bytes());
        [*generation, *version, snapshot.end.0].into_iter().for_each(|number| push_uvarint(&mut out, number));
        push_prefixed(&mut out, &snapshot.bytes);
    }
    let crc = crc32c::crc32c(&out[HEADER_BYTES..]);
    out[MAGIC.len()..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    out.into()
}

pub(super) fn decode(bytes: &[u8]) -> Result<Bundle, Malformed> {
    let (mut fields, mut bundle) = (Fields::new(bytes), Bundle::new());
    let magic = fields.u64("bundle magic")?;
    if magic.to_le_bytes() != MAGIC {
        return Err(Malformed::Impossible { field: "bundle magic", value: magic });
    }
    check_crc("bundle", fields.u32("bundle crc32c")?, crc32c::crc32c(&bytes[HEADER_BYTES..]))?;
    while fields.remaining() > 0 {
        let name = read_name(&mut fields)?;
        let (generation, version) = (fields.uvarint("generation")?, fields.uvarint("manifest version")?);
        let end = Offset(fields.uvarint("snapshot end")?);
        let snapshot = StateSnapshot::new(end, Bytes::copy_from_slice(fields.prefixed("snapshot")?));
        bundle.insert(name, Entry { generation, version, snapshot });
    }
    Ok(bundle)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../../../golden/state-bundle");

    #[test]
    fn a_bundle_has_the_golden_bytes_and_no_prefix_of_it_decodes() {
        let snapshot = StateSnapshot::new(Offset(300), "state".into());
        let bundle =
            Bundle::from([("topics/orders/0".into(), Entry { generation: 1, version: 7, snapshot })]);
        assert_eq!(encode(&bundle), GOLDEN);
        assert_eq!(decode(GOLDEN), Ok(bundle));
        assert!((0..GOLDEN.len()).all(|len| decode(&GOLDEN[..len]).is_err()));
    }
}
