//! Copies of bytes from elsewhere, whose memory goes from one to the next.
//!
//! A reader of the history makes thousands a second, and one thread ends those that another has made. glibc
//! has a heap for each: it grew the one page by page and gave the other back to the kernel, which took up to
//! 4 ms at a time on a core that appends need.

use std::collections::VecDeque;
use std::ops::{Deref, RangeInclusive};
use std::sync::Mutex;

use crate::BLOCK;
use crate::priority::stretches;

/// Sizes that are kept, bytes: an entry of an index has about 64 KiB, or one large batch.
const KEPT_BYTES: RangeInclusive<usize> = (32 << 10)..=(2 << 20);
/// Bytes that are kept in all: what a reader is ahead, twice.
const SPARE_BYTES_MAX: usize = 4 << 20;
/// Memory may be larger than its copy by one part in so many: caches count the copy.
const WASTED_ONE_IN: usize = 8;

/// Nobody waits for it: who holds it may be a thread that gives way.
static SPARE: Mutex<Spare> = Mutex::new(Spare::new());

/// A copy of some bytes, in plain memory.
#[derive(Debug)]
pub struct Copied(Vec<u8>);

impl Copied {
    pub(crate) fn of(bytes: &[u8]) -> Copied {
        let len = bytes.len();
        let mut copy = if KEPT_BYTES.contains(&len) {
            let used = SPARE.try_lock().ok().and_then(|mut spare| spare.take(len));
            used.unwrap_or_else(|| Vec::with_capacity(len.next_multiple_of(BLOCK)))
        } else {
            Vec::with_capacity(len)
        };
        stretches(bytes).for_each(|stretch| copy.extend_from_slice(stretch));
        Copied(copy)
    }
}

impl Deref for Copied {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Copied {
    fn drop(&mut self) {
        if KEPT_BYTES.contains(&self.0.len())
            && let Ok(mut spare) = SPARE.try_lock()
        {
            spare.keep(std::mem::take(&mut self.0));
        }
    }
}

/// Memory that nobody uses, the oldest first.
struct Spare {
    free: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Spare {
    const fn new() -> Spare {
        Spare { free: VecDeque::new(), bytes: 0 }
    }

    /// An empty vector with room for `len` bytes and not many more.
    fn take(&mut self, len: usize) -> Option<Vec<u8>> {
        let fitting = len..=len + len / WASTED_ONE_IN;
        let at = self.free.iter().rposition(|each| fitting.contains(&each.capacity()))?;
        self.free.remove(at).inspect(|taken| self.bytes -= taken.capacity())
    }

    fn keep(&mut self, mut memory: Vec<u8>) {
        memory.clear();
        self.bytes += memory.capacity();
        self.free.push_back(memory);
        while self.bytes > SPARE_BYTES_MAX
            && let Some(oldest) = self.free.pop_front()
        {
            self.bytes -= oldest.capacity();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_nothing_of_the_one_whose_memory_it_gets() {
        // New memory for the second would be smaller than that of the first.
        let (long, short) = (vec![1; 70_000], vec![2; 68_000]);
        let first = Copied::of(&long);
        let capacity = first.0.capacity();
        assert_eq!(*first, long);
        drop(first);
        let second = Copied::of(&short);
        assert_eq!((&*second, second.0.capacity()), (&short[..], capacity));
    }

    #[test]
    fn only_what_fits_is_taken_and_the_oldest_makes_room() {
        let mut spare = Spare::new();
        spare.keep(Vec::with_capacity(80_000));
        assert!(spare.take(80_001).is_none() && spare.take(70_000).is_none());
        (0..100).for_each(|_| spare.keep(Vec::with_capacity(1 << 20)));
        assert!(spare.take(80_000).is_none());
        assert_eq!(std::iter::from_fn(|| spare.take(1 << 20)).count(), SPARE_BYTES_MAX >> 20);
        assert_eq!(spare.bytes, 0);
    }
}
