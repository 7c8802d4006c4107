//! Small values are encoded with postcard, and travel in checksummed frames.

use std::io::{Read, Write};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Error, Result};

/// The longest frame, bytes. Memory is taken as its bytes arrive, not as its header announces them.
pub(crate) const FRAME_BYTES_MAX: u64 = 64 << 20;

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("these types have no map or sequence of unknown length").into()
}

/// Decodes a value that fills `bytes`.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(Error::CorruptRecord(format!("{what}: {} bytes follow its end", rest.len()))),
        Err(error) => Err(Error::CorruptRecord(format!("{what} cannot be decoded: {error:?}"))),
    }
}

/// What precedes a frame's payload: its length and its CRC-32C, both u32, little-endian.
pub(crate) struct FrameHeader(pub [u8; 8]);

impl FrameHeader {
    pub(crate) fn of(payload: &[u8]) -> Result<FrameHeader> {
        Error::check_size("a frame", payload.len() as u64, FRAME_BYTES_MAX)?;
        Ok(FrameHeader((u64::from(crc32c::crc32c(payload)) << 32 | payload.len() as u64).to_le_bytes()))
    }

    pub(crate) fn len(&self) -> Result<u64> {
        let len = u64::from_le_bytes(self.0) & u64::from(u32::MAX);
        Error::check_size("a frame", len, FRAME_BYTES_MAX).map(|()| len)
    }

    pub(crate) fn check(&self, payload: Vec<u8>) -> Result<Vec<u8>> {
        let (len, found) = (self.len()?, payload.len());
        if len != found as u64 {
            return Err(Error::CorruptRecord(format!("a frame of {len} B ends after {found} B")));
        }
        if FrameHeader::of(&payload)?.0 != self.0 {
            return Err(Error::ChecksumMismatch(format!("a frame of {len} B")));
        }
        Ok(payload)
    }
}

pub(crate) fn write_frame(out: &mut dyn Write, payload: &[u8]) -> Result<()> {
    out.write_all(&FrameHeader::of(payload)?.0)?;
    Ok(out.write_all(payload)?)
}

pub(crate) fn read_frame(input: &mut dyn Read) -> Result<Vec<u8>> {
    let (mut header, mut payload) = (FrameHeader([0; 8]), Vec::new());
    input.read_exact(&mut header.0)?;
    input.take(header.len()?).read_to_end(&mut payload)?;
    header.check(payload)
}
