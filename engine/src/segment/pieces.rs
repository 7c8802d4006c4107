//! Parts of a file in memory, for tasks that need their bytes but not in file order.

use std::ops::Range;

use thalweg_io::{AlignedBuf, BLOCK, Reactor, View};

use crate::segment::entry::IndexEntry;
use crate::segment::fault::ReadFault;
use crate::segment::read::SegmentReader;

/// The size of one piece. The kernel takes 20 ms to allocate memory for a whole WAL file, which would stall
/// the shard. A piece takes 0.1 ms.
const PIECE_BYTES: usize = 256 << 10;
/// The number of pieces that are freed in one step.
const STEP_PIECES: usize = 4;

/// Which blocks of a segment are needed.
pub(crate) struct Blocks(Vec<bool>);

impl Blocks {
    /// None of the blocks in the first `len` bytes.
    pub(crate) fn none(len: u64) -> Blocks {
        Blocks(vec![false; (len as usize).div_ceil(BLOCK)])
    }

    /// Ignores an entry that reaches beyond the end. The later read of that entry fails.
    pub(crate) fn add(&mut self, entry: &IndexEntry) {
        let start = entry.position as usize;
        let blocks = start / BLOCK..start.saturating_add(entry.bytes as usize).div_ceil(BLOCK);
        self.0.get_mut(blocks).unwrap_or_default().fill(true);
    }

    /// The byte ranges to read, in file order. They include the gaps of up to `gap_bytes_max`.
    pub(crate) fn extents(&self, gap_bytes_max: usize) -> Vec<Range<usize>> {
        let mut extents = Vec::<Range<usize>>::new();
        for start in (0..self.0.len()).filter(|block| self.0[*block]).map(|block| block * BLOCK) {
            match extents.last_mut().filter(|last| start - last.end <= gap_bytes_max) {
                Some(last) => last.end = start + BLOCK,
                None => extents.push(start..start + BLOCK),
            }
        }
        extents
    }
}

/// Bytes of a file with their positions, in file order.
pub(crate) struct Pieces(Vec<(usize, View)>);

impl Pieces {
    /// Reads `extents`, which are in file order.
    ///
    /// # Errors
    /// [`ReadFault`] if a read fails or the file is shorter.
    pub(crate) async fn read(
        reader: &SegmentReader<'_>,
        extents: impl IntoIterator<Item = Range<usize>>,
    ) -> Result<Pieces, ReadFault> {
        let mut pieces = Vec::new();
        for Range { start, end } in extents {
            for at in (start..end).step_by(PIECE_BYTES) {
                pieces.push((at, reader.load(at as u64, PIECE_BYTES.min(end - at)).await?));
            }
        }
        Ok(Pieces(pieces))
    }

    /// The piece that has the byte `at`, and where in the piece that is.
    fn find(&self, at: usize) -> Option<(&View, usize)> {
        let (start, piece) = &self.0[self.0.partition_point(|(start, _)| *start <= at).checked_sub(1)?];
        (at - start < piece.len()).then_some((piece, at - start))
    }

    /// `len` bytes at `at`; a copy where they lie in several pieces. None unless all of them were read.
    pub(crate) fn slice(&self, at: usize, len: usize) -> Option<View> {
        let (piece, lead) = self.find(at)?;
        if lead + len <= piece.len() {
            return Some(piece.slice(lead..lead + len));
        }
        let mut copy = AlignedBuf::zeroed(len);
        let mut done = 0;
        while done < len {
            let (piece, lead) = self.find(at + done)?;
            let take = (piece.len() - lead).min(len - done);
            copy[done..done + take].copy_from_slice(&piece[lead..lead + take]);
            done += take;
        }
        Some(View::of(copy, len))
    }

    /// Frees the pieces a few at a time, because freeing memory is as slow as allocating it.
    pub(crate) async fn release(mut self, reactor: &Reactor) {
        while !self.0.is_empty() {
            self.0.truncate(self.0.len().saturating_sub(STEP_PIECES));
            reactor.yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Offset;

    #[test]
    fn bytes_are_found_within_a_piece_and_across_pieces() {
        let byte = |at: usize| (at / 1000) as u8;
        let len = 2 * PIECE_BYTES + 5000;
        let piece = |from: usize| {
            let here = PIECE_BYTES.min(len - from);
            let mut buf = AlignedBuf::zeroed(here);
            (0..here).for_each(|n| buf[n] = byte(from + n));
            (from, View::of(buf, here))
        };
        let mut pieces = Pieces((0..len).step_by(PIECE_BYTES).map(piece).collect());
        for (at, want) in [(0, 10), (PIECE_BYTES - 5, 10), (10, 2 * PIECE_BYTES), (0, len), (len - 7, 7)] {
            let found = pieces.slice(at, want).unwrap();
            assert!(found.len() == want && (0..want).all(|n| found[n] == byte(at + n)), "{want} at {at}");
        }
        assert!(pieces.slice(len - 7, 8).is_none());
        assert!(pieces.slice(len, 1).is_none());
        pieces.0.remove(1);
        assert!(pieces.slice(PIECE_BYTES - 5, 10).is_none() && pieces.slice(PIECE_BYTES, 1).is_none());
        assert_eq!(pieces.slice(len - 1, 1).unwrap()[0], byte(len - 1));
    }

    #[test]
    fn extents_include_only_short_gaps() {
        let mut blocks = Blocks::none(40_960);
        for (position, bytes) in [(36_864, 4096), (4090, 8), (12_288, 8), (40_952, 16), (u64::MAX, 8)] {
            let (base_offset, end_offset) = (Offset(0), Offset(1));
            blocks.add(&IndexEntry {
                spread: Default::default(),
                behind_s: 0,
                expansion: 0,
                base_offset,
                end_offset,
                position,
                max_timestamp_ms: 0,
                bytes,
                batches: 1,
            });
        }
        assert_eq!(blocks.extents(0), [0..8192, 12_288..16_384, 36_864..40_960]);
        assert_eq!(blocks.extents(4096), [0..16_384, 36_864..40_960]);
    }
}
