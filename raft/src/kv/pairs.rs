//! A key-value snapshot: a header, a frame with the number of pairs, then a frame for each key and each
//! value.

use std::io::{Read, Write};

use bytes::Bytes;

use crate::encoding::{read_frame, write_frame};
use crate::{Error, Result};

/// The last byte is the version.
const MAGIC: [u8; 8] = *b"TLWKVS\x00\x01";

/// `pairs` passes each key and value to its argument; there are `count` of them.
pub(super) fn write_pairs(
    out: &mut dyn Write,
    count: u64,
    pairs: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()>,
) -> Result<()> {
    out.write_all(&MAGIC)?;
    write_frame(out, &count.to_le_bytes())?;
    pairs(&mut |key, value| write_frame(out, key).and_then(|()| write_frame(out, value)))
}

/// Reads a snapshot to its end.
pub(super) fn read_pairs(
    input: &mut dyn Read,
    mut take: impl FnMut(Bytes, Bytes) -> Result<()>,
) -> Result<()> {
    let corrupt = |reason: &str| Error::CorruptRecord(format!("a key-value snapshot {reason}"));
    let mut read_all = || {
        let mut magic = [0; MAGIC.len()];
        input.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(corrupt("has an unknown header"));
        }
        let count = read_frame(input)?.try_into().map_err(|_| corrupt("has no count"))?;
        for _ in 0..u64::from_le_bytes(count) {
            take(read_frame(input)?.into(), read_frame(input)?.into())?;
        }
        if input.read(&mut [0])? > 0 { Err(corrupt("continues after its last pair")) } else { Ok(()) }
    };
    read_all().map_err(|error| match error {
        Error::Io(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => corrupt("ends early"),
        error => error,
    })
}
