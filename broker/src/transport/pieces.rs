//! A response in several buffers, for vectored writes without a copy.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// A sequence of buffers that reads as one.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    pieces: VecDeque<Bytes>,
    remaining: usize,
}

impl Pieces {
    pub(crate) fn new(mut pieces: Vec<Bytes>) -> Pieces {
        pieces.retain(|piece| !piece.is_empty());
        Pieces { remaining: pieces.iter().map(Bytes::len).sum(), pieces: pieces.into() }
    }

    /// Advances by `count` bytes, and returns their CRC-32C.
    pub(crate) fn skip_and_checksum(&mut self, count: usize) -> u32 {
        let (mut checksum, mut skipped) = (0, Buf::take(self, count));
        while let chunk @ [_, ..] = skipped.chunk() {
            checksum = crc32c::crc32c_append(checksum, chunk);
            skipped.advance(chunk.len());
        }
        checksum
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| piece)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let filled = slices.len().min(self.pieces.len());
        for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
            *slice = IoSlice::new(piece);
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining, "advanced by {count} B, but only {} B remain", self.remaining);
        self.remaining -= count;
        while let Some(first) = self.pieces.front_mut() {
            if count < first.len() {
                first.advance(count);
                return;
            }
            count -= first.len();
            self.pieces.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_read_as_one() {
        let all = || Pieces::new(vec!["ab".into(), Bytes::new(), "cde".into(), "f".into()]);
        for step in 1..7 {
            let (mut pieces, mut read) = (all(), Vec::new());
            while pieces.has_remaining() {
                let now = step.min(pieces.remaining());
                read.extend_from_slice(&pieces.copy_to_bytes(now));
            }
            assert_eq!(read, b"abcdef");
        }
        let (all, mut slices) = (all(), [IoSlice::new(&[]); 8]);
        assert_eq!(all.chunks_vectored(&mut slices), 3);
    }
}
