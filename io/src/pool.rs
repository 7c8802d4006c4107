//! A bounded free list of byte vectors.
//!
//! The allocator returns large buffers to the kernel, and faulting their pages in again takes longer than
//! filling them. Buffers for direct I/O need alignment and come from `arena.rs` instead.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::mutex::lock;

/// Holds unused buffers for reuse, and evicts the oldest when it is full.
///
/// [`take`](Self::take) and [`put`](Self::put) never wait for the lock, because its holder may be a thread of
/// low priority. Under contention the caller uses the allocator.
#[derive(Debug)]
pub struct BufferPool(Mutex<FreeList>);

#[derive(Debug)]
struct FreeList {
    /// Empty buffers and when they were returned, oldest first.
    buffers: VecDeque<(Instant, Vec<u8>)>,
    /// The sum of their capacities.
    bytes: usize,
    bytes_max: usize,
}

impl FreeList {
    fn remove(&mut self, index: usize) -> Option<Vec<u8>> {
        let (_, buffer) = self.buffers.remove(index)?;
        self.bytes -= buffer.capacity();
        Some(buffer)
    }
}

impl BufferPool {
    /// An empty pool that holds at most `bytes_max` bytes.
    #[must_use]
    pub const fn new(bytes_max: usize) -> BufferPool {
        BufferPool(Mutex::new(FreeList { buffers: VecDeque::new(), bytes: 0, bytes_max }))
    }

    /// The smallest free buffer with a capacity from `len` to `capacity_max`. It is empty.
    pub fn take(&self, len: usize, capacity_max: usize) -> Option<Vec<u8>> {
        let mut free = self.0.try_lock().ok()?;
        // Newest first: among equals, it is the most likely to be in the CPU's cache.
        let capacities = free.buffers.iter().map(|(_, buffer)| buffer.capacity()).enumerate().rev();
        let fitting = capacities.filter(|(_, capacity)| (len..=capacity_max).contains(capacity));
        let (index, _) = fitting.min_by_key(|(_, capacity)| *capacity)?;
        free.remove(index)
    }

    /// Returns a buffer to the pool.
    pub fn put(&self, mut buffer: Vec<u8>) {
        let Ok(mut free) = self.0.try_lock() else { return };
        buffer.clear();
        free.bytes += buffer.capacity();
        free.buffers.push_back((Instant::now(), buffer));
        evict(free, Duration::MAX);
    }

    /// Changes the pool's limit, and frees what exceeds it.
    pub fn set_bytes_max(&self, bytes_max: usize) {
        let mut free = self.lock();
        free.bytes_max = bytes_max;
        evict(free, Duration::MAX);
    }

    /// Frees the buffers that have been unused for at least `idle_max`.
    pub fn release_idle(&self, idle_max: Duration) {
        evict(self.lock(), idle_max);
    }

    fn lock(&self) -> MutexGuard<'_, FreeList> {
        lock(&self.0)
    }
}

/// Frees the oldest buffers while the pool is over its limit or they have been idle for too long.
fn evict(mut free: MutexGuard<'_, FreeList>, idle_max: Duration) {
    let mut evicted = Vec::new();
    while let Some((since, _)) = free.buffers.front()
        && (free.bytes > free.bytes_max || since.elapsed() >= idle_max)
    {
        evicted.extend(free.remove(0));
    }
    // Freeing a large buffer is a system call: unlock first.
    drop(free);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_buffer_that_fits_is_taken_empty() {
        let pool = BufferPool::new(1000);
        [300, 100, 200].into_iter().for_each(|len| pool.put(vec![1; len]));
        assert!(pool.take(301, 1000).is_none() && pool.take(50, 99).is_none());
        let taken = pool.take(101, 400).unwrap();
        assert_eq!((taken.len(), taken.capacity()), (0, 200));
    }

    #[test]
    fn the_oldest_buffers_are_evicted_at_the_limit() {
        let pool = BufferPool::new(400);
        pool.put(Vec::with_capacity(80));
        (0..100).for_each(|_| pool.put(Vec::with_capacity(100)));
        assert!(pool.take(80, 80).is_none());
        assert_eq!(pool.lock().bytes, 400);
        pool.set_bytes_max(250);
        assert_eq!(std::iter::from_fn(|| pool.take(100, 100)).count(), 2);
        assert_eq!(pool.lock().bytes, 0);
    }

    #[test]
    fn only_idle_buffers_are_released() {
        let pool = BufferPool::new(400);
        pool.put(Vec::with_capacity(100));
        pool.release_idle(Duration::from_secs(3600));
        assert_eq!(pool.lock().bytes, 100);
        pool.release_idle(Duration::ZERO);
        assert_eq!(pool.lock().bytes, 0);
    }
}
