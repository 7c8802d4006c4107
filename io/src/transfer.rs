//! Tracks the progress of a read or write, which the kernel may complete in several pieces.
//!
//! Direct I/O requires every piece to start at a block boundary. If a piece ends inside a block, the next one
//! restarts at that block, and transfers the same bytes again.

use std::io;
use std::ops::Range;

use crate::backend::BLOCK;

/// The most bytes in one request. The kernel's own limit is a page less than 2 GiB.
const PIECE_BYTES_MAX: usize = 1 << 30;

/// A write fails after this many consecutive pieces without progress.
const STALLS_MAX: u32 = 8;

/// A read or write of `len` bytes at `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    position: u64,
    len: usize,
    done: usize,
    stalls: u32,
}

impl Transfer {
    /// A transfer of `buf` at `position` that has not started yet.
    ///
    /// # Errors
    /// `InvalidInput` when `position` or `buf` is not in whole blocks, or the end is past what a
    /// file can hold.
    pub(crate) fn new(position: u64, buf: &[u8]) -> io::Result<Transfer> {
        let whole = position.is_multiple_of(BLOCK as u64)
            && buf.len().is_multiple_of(BLOCK)
            && (buf.is_empty() || (buf.as_ptr() as usize).is_multiple_of(BLOCK));
        let fits = position.checked_add(buf.len() as u64).is_some_and(|end| i64::try_from(end).is_ok());
        if whole && fits {
            return Ok(Transfer { position, len: buf.len(), done: 0, stalls: 0 });
        }
        let what = match whole {
            true => format!("{} B at byte {position}: the end is past the largest file position", buf.len()),
            false => format!("{} B at byte {position}: not aligned to blocks of {BLOCK} B", buf.len()),
        };
        Err(io::Error::new(io::ErrorKind::InvalidInput, what))
    }

    /// The next piece: where in the file, and which part of the buffer.
    pub(crate) fn next(&self) -> (u64, Range<usize>) {
        let start = self.done / BLOCK * BLOCK;
        let end = self.len.min(start + PIECE_BYTES_MAX);
        (self.position + start as u64, start..end)
    }

    /// Counts a piece that moved `bytes`. Returns whether that was any progress.
    pub(crate) fn moved(&mut self, bytes: usize) -> bool {
        let (_, range) = self.next();
        assert!(bytes <= range.len(), "the kernel moved {bytes} of {} B", range.len());
        let progress = range.start + bytes > self.done;
        if progress {
            self.done = range.start + bytes;
            self.stalls = 0;
        } else {
            self.stalls += 1;
        }
        progress
    }

    /// Whether every byte has moved.
    pub(crate) fn complete(&self) -> bool {
        self.done == self.len
    }

    /// Bytes moved.
    pub(crate) fn done(&self) -> usize {
        self.done
    }

    /// Whether a write has stalled too often, and must fail.
    pub(crate) fn stuck(&self) -> bool {
        self.stalls >= STALLS_MAX
    }

    /// The error of a write that is [`stuck`](Self::stuck).
    pub(crate) fn stuck_error(&self) -> io::Error {
        let what = format!(
            "short write: only {} of {} B were written at byte {}",
            self.done, self.len, self.position
        );
        io::Error::new(io::ErrorKind::WriteZero, what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::AlignedBuf;

    fn transfer(blocks: usize) -> Transfer {
        Transfer::new(BLOCK as u64, &AlignedBuf::zeroed(blocks * BLOCK)).unwrap()
    }

    #[test]
    fn a_piece_that_ends_inside_a_block_is_followed_from_that_block() {
        let mut transfer = transfer(4);
        assert_eq!(transfer.next(), (BLOCK as u64, 0..4 * BLOCK));
        assert!(transfer.moved(BLOCK + 512));
        assert_eq!(transfer.next(), (2 * BLOCK as u64, BLOCK..4 * BLOCK));
        assert!(transfer.moved(3 * BLOCK));
        assert!(transfer.complete());
    }

    #[test]
    fn the_same_bytes_again_are_no_progress_and_end_in_an_error() {
        let mut transfer = transfer(2);
        assert!(transfer.moved(512));
        for _ in 0..STALLS_MAX {
            assert!(!transfer.stuck());
            assert!(!transfer.moved(512));
        }
        assert!(transfer.stuck());
        assert_eq!(transfer.done(), 512);
        assert_eq!(transfer.stuck_error().kind(), io::ErrorKind::WriteZero);
    }

    #[test]
    fn only_whole_blocks_are_accepted() {
        let buf = AlignedBuf::zeroed(2 * BLOCK);
        for bad in [Transfer::new(512, &buf), Transfer::new(0, &buf[..100]), Transfer::new(0, &buf[512..])] {
            assert_eq!(bad.unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
        let too_far = Transfer::new(u64::MAX / BLOCK as u64 * BLOCK as u64, &buf).unwrap_err();
        assert!(too_far.to_string().contains("past the largest file position"), "{too_far}");
        assert!(Transfer::new(0, &[]).unwrap().complete());
    }
}
