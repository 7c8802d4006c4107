//! Memory for the buffers of a long stream.
//!
//! A consumer that builds a table keeps every batch, so each needs new memory. Faulting that in by small
//! pages costs more than reading the records, and several times as much as copying them to huge pages.

use thalweg_io::memory::{ChunkView, ChunkWriter, Region};

/// A stream's first bytes are not copied, so that a small table does not take a whole huge page.
const UNCOPIED_BYTES: usize = 2 << 20;
/// Bytes mapped at a time. They are freed when the last of their buffers is released.
const CHUNK_BYTES: usize = 16 << 20;
/// The alignment of buffers that Arrow recommends.
const ALIGNMENT: usize = 64;

#[derive(Default)]
pub(super) struct HugePages {
    bytes_seen: usize,
    chunk: Option<ChunkWriter>,
}

impl HugePages {
    /// A copy of the stream's next buffer, or none if the original is to be exported.
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Option<ChunkView> {
        self.bytes_seen = self.bytes_seen.saturating_add(bytes.len());
        let len = bytes.len().next_multiple_of(ALIGNMENT);
        if self.bytes_seen <= UNCOPIED_BYTES || len > CHUNK_BYTES {
            return None;
        }
        if self.chunk.as_ref().is_none_or(|chunk| chunk.remaining() < len) {
            self.chunk = Region::new(CHUNK_BYTES, 1).ok()?.take();
        }
        let chunk = self.chunk.as_mut()?;
        chunk.spare()[..bytes.len()].copy_from_slice(bytes);
        Some(chunk.publish(len))
    }
}
