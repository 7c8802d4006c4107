//! Frames: a length and a CRC-32C, both u32 and little-endian, and then the payload.

use std::io::{self, ErrorKind};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub(crate) const HEADER_BYTES: usize = 8;
/// The longest that a frame may take once it has started.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// Memory is taken as a frame arrives, at most this far ahead.
const AHEAD_BYTES: usize = 2 << 20;

pub(crate) fn malformed(reason: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason.to_string())
}

pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| io::Error::from(ErrorKind::TimedOut))?
}

/// A frame of a value in postcard's encoding, with room for the header.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut frame = vec![0; HEADER_BYTES];
    postcard::to_extend(value, &mut frame).expect("requests have no sequence of unknown length");
    frame
}

pub(crate) fn decode<T: DeserializeOwned>(payload: &[u8]) -> io::Result<T> {
    // Only the debug form of postcard's errors names their cause.
    postcard::from_bytes(payload)
        .map_err(|error| malformed(format!("a message cannot be decoded: {error:?}")))
}

/// Fills in the header at the start of `frame`, and sends it.
pub(crate) async fn send(out: &mut (impl AsyncWrite + Unpin), mut frame: Vec<u8>) -> io::Result<()> {
    let (header, payload) = frame.split_at_mut(HEADER_BYTES);
    header[..4].copy_from_slice(&u32::try_from(payload.len()).map_err(malformed)?.to_le_bytes());
    header[4..].copy_from_slice(&crc32c::crc32c(payload).to_le_bytes());
    within(FRAME_TIMEOUT, async {
        out.write_all(&frame).await?;
        out.flush().await
    })
    .await
}

/// The next payload. It waits for the header without a timeout, and must not be cancelled and called again.
pub(crate) async fn receive(input: &mut (impl AsyncRead + Unpin), bytes_max: usize) -> io::Result<Vec<u8>> {
    let header = input.read_u64_le().await?;
    let (len, crc) = (header as u32 as usize, (header >> 32) as u32);
    if len > bytes_max {
        return Err(malformed(format!("a frame of {len} B is over the limit of {bytes_max} B")));
    }
    let mut payload = Vec::new();
    within(FRAME_TIMEOUT, async {
        while let Some(left) = Some(len - payload.len()).filter(|left| *left > 0) {
            payload.reserve(left.min(AHEAD_BYTES));
            if (&mut *input).take(left as u64).read_buf(&mut payload).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    })
    .await?;
    if crc32c::crc32c(&payload) == crc { Ok(payload) } else { Err(malformed("a frame has a wrong checksum")) }
}
