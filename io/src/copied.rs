//! Copies of bytes in pooled memory.
//!
//! A reader of tiered storage makes thousands of copies a second, and another thread drops them. Without a
//! pool, glibc grows one thread's heap page by page and trims the other's, which stalls a core for up to 4
//! ms.

use std::ops::{Deref, RangeInclusive};

use crate::BLOCK;
use crate::pool::BufferPool;
use crate::priority::stretches;

/// Sizes that are pooled: an index entry covers about 64 KiB, or one large batch.
const POOLED_BYTES: RangeInclusive<usize> = (32 << 10)..=(2 << 20);
/// A buffer may exceed its copy by at most this fraction, because caches count only the copy.
const WASTED_ONE_IN: usize = 8;

/// Holds twice one reader's read-ahead.
static POOL: BufferPool = BufferPool::new(4 << 20);

/// A copy of some bytes, in plain memory.
#[derive(Debug)]
pub struct Copied(Vec<u8>);

impl Copied {
    pub(crate) fn of(bytes: &[u8]) -> Copied {
        let mut copy = Copied::allocate(bytes.len());
        stretches(bytes).for_each(|stretch| copy.extend_from_slice(stretch));
        Copied(copy)
    }

    pub(crate) fn filled<E>(len: usize, fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Copied, E> {
        let mut copy = Copied(Copied::allocate(len));
        copy.0.resize(len, 0);
        fill(&mut copy.0).map(|()| copy)
    }

    fn allocate(len: usize) -> Vec<u8> {
        if POOLED_BYTES.contains(&len) {
            let used = POOL.take(len, len + len / WASTED_ONE_IN);
            used.unwrap_or_else(|| Vec::with_capacity(len.next_multiple_of(BLOCK)))
        } else {
            Vec::with_capacity(len)
        }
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
        if POOLED_BYTES.contains(&self.0.len()) {
            POOL.put(std::mem::take(&mut self.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_nothing_of_the_one_whose_memory_it_gets() {
        if crate::isolation::ran_in_child() {
            return;
        }
        // A new allocation for the second copy would be smaller, so an equal capacity proves reuse.
        let (long, short) = (vec![1; 70_000], vec![2; 68_000]);
        let first = Copied::of(&long);
        let capacity = first.0.capacity();
        assert_eq!(*first, long);
        drop(first);
        let second = Copied::of(&short);
        assert_eq!((&*second, second.0.capacity()), (&short[..], capacity));
    }
}
