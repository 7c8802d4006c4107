//! How the records of a batch are compressed, as Kafka's clients do it.

use std::borrow::Cow;
use std::io::{self, Read, Write};

use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

/// Begins what xerial's Java library writes, and with it Kafka's Java client. Its version and the oldest one
/// that can read it follow, and then blocks of Snappy, each behind its length.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER: &[u8] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// Bytes in each of these blocks, as the library has it.
const XERIAL_BLOCK_BYTES: usize = 32 << 10;
/// A bit in the first byte after the magic number of an LZ4 frame.
const LZ4_INDEPENDENT_BLOCKS: u8 = 1 << 5;

/// What compressed the records of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Nothing.
    None,
    /// RFC 1952.
    Gzip,
    /// Snappy, in the blocks of xerial's Java library or as one.
    Snappy,
    /// LZ4 frames.
    Lz4,
    /// RFC 8878.
    Zstd,
}

/// Why records can't be decompressed.
#[derive(Debug, thiserror::Error)]
pub enum DecompressError {
    /// They would take too much memory.
    #[error("the decompressed records exceed the limit of {limit} B: send smaller batches")]
    TooLarge {
        /// The limit.
        limit: usize,
    },
    /// The bytes are not what they are said to be.
    #[error("cannot decompress the records as {codec:?}: {source}")]
    Malformed {
        /// What they are said to be.
        codec: Compression,
        /// What is wrong.
        source: io::Error,
    },
}

impl Compression {
    /// The records as they were before compression, if they have no more than `bytes_max`.
    ///
    /// Beside them it takes what the format needs to look back: 8 MiB at most, 128 with Zstandard's highest
    /// levels.
    ///
    /// # Errors
    /// [`DecompressError`].
    pub(crate) fn decompress(self, bytes: &[u8], bytes_max: usize) -> Result<Cow<'_, [u8]>, DecompressError> {
        let read = match self {
            Compression::None if bytes.len() <= bytes_max => return Ok(Cow::Borrowed(bytes)),
            Compression::None => Ok(None),
            Compression::Gzip => read_to(MultiGzDecoder::new(bytes), bytes_max),
            Compression::Snappy => decompress_snappy(bytes, bytes_max),
            Compression::Lz4 => read_to(FrameDecoder::new(bytes), bytes_max),
            Compression::Zstd => {
                zstd::Decoder::with_buffer(bytes).and_then(|decoder| read_to(decoder, bytes_max))
            }
        };
        match read {
            Ok(Some(records)) => Ok(Cow::Owned(records)),
            Ok(None) => Err(DecompressError::TooLarge { limit: bytes_max }),
            Err(source) => Err(DecompressError::Malformed { codec: self, source }),
        }
    }

    /// Whether every client can read these bytes, given that we can. The Java client cannot read LZ4 blocks
    /// that depend on each other.
    pub(super) fn is_portable(self, bytes: &[u8]) -> bool {
        self != Compression::Lz4
            || matches!(bytes, [0x04, 0x22, 0x4d, 0x18, flags, ..] if flags & LZ4_INDEPENDENT_BLOCKS != 0)
    }

    /// Compresses records so that every client can read them. `before` is what they were part of: where one
    /// codec has two forms, it keeps that.
    ///
    /// # Errors
    /// What the codec says.
    pub(super) fn compress(self, records: Vec<u8>, before: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Compression::Snappy if !before.starts_with(XERIAL_MAGIC) => {
                Ok(snap::raw::Encoder::new().compress_vec(&records)?)
            }
            _ => self.compress_at(records, None),
        }
    }

    /// Compresses records as Kafka does. Only gzip and Zstandard have levels.
    pub(super) fn compress_at(self, records: Vec<u8>, level: Option<i32>) -> io::Result<Vec<u8>> {
        match self {
            Compression::None => Ok(records),
            Compression::Gzip => {
                // Kafka's -1 is the default level.
                let level = level.and_then(|level| u32::try_from(level).ok()).map(flate2::Compression::new);
                let mut encoder = GzEncoder::new(Vec::new(), level.unwrap_or_default());
                encoder.write_all(&records)?;
                encoder.finish()
            }
            Compression::Snappy => compress_xerial(&records),
            Compression::Lz4 => {
                // The Java client reads no blocks that depend on others.
                let frame =
                    FrameInfo::new().block_mode(BlockMode::Independent).block_size(BlockSize::Max64KB);
                let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
                encoder.write_all(&records)?;
                Ok(encoder.finish()?)
            }
            Compression::Zstd => {
                zstd::bulk::compress(&records, level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL))
            }
        }
    }
}

/// Reads all there is, or nothing if that is more than `bytes_max`.
fn read_to(reader: impl Read, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
    let mut read = Vec::new();
    reader.take(bytes_max as u64 + 1).read_to_end(&mut read)?;
    Ok((read.len() <= bytes_max).then_some(read))
}

fn decompress_snappy(bytes: &[u8], bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
    let mut read = Vec::new();
    if !bytes.starts_with(XERIAL_MAGIC) {
        return Ok(append_snappy(&mut read, bytes, bytes_max)?.then_some(read));
    }
    let mut rest = bytes.get(XERIAL_HEADER.len()..).ok_or(io::ErrorKind::UnexpectedEof)?;
    while let Some((len, behind)) = rest.split_first_chunk() {
        let len = u32::from_be_bytes(*len) as usize;
        let (block, behind) = behind.split_at_checked(len).ok_or(io::ErrorKind::UnexpectedEof)?;
        if !append_snappy(&mut read, block, bytes_max)? {
            return Ok(None);
        }
        rest = behind;
    }
    if rest.is_empty() { Ok(Some(read)) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Decompresses one block behind what was read; false if it has no room there.
fn append_snappy(read: &mut Vec<u8>, block: &[u8], bytes_max: usize) -> io::Result<bool> {
    let at = read.len();
    let len = snap::raw::decompress_len(block)?;
    if len > bytes_max - at {
        return Ok(false);
    }
    read.resize(at + len, 0);
    snap::raw::Decoder::new().decompress(block, &mut read[at..])?;
    Ok(true)
}

fn compress_xerial(records: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = XERIAL_HEADER.to_vec();
    for block in records.chunks(XERIAL_BLOCK_BYTES) {
        let block = snap::raw::Encoder::new().compress_vec(block)?;
        // At most a sixth more than went in.
        out.extend((block.len() as u32).to_be_bytes());
        out.extend(block);
    }
    Ok(out)
}
