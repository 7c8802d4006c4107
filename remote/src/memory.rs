//! Pooled memory for whole objects.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use thalweg::internal::memory::Memory;
use thalweg_io::mutex::lock;
use thalweg_io::pool::BufferPool;

/// The allocator reuses smaller buffers by itself.
const BYTES_MIN: usize = 1 << 20;
/// How long an unused buffer stays in the pool. A slow log uploads an object every 10 s.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The memory that uploads need at the default settings.
const POOL_BYTES_MAX: usize = 160 << 20;

/// Holds nothing unless there is a [`PoolUser`] to release idle buffers.
static POOL: BufferPool = BufferPool::new(0);
static USERS: Mutex<usize> = Mutex::new(0);

/// Enables the pool for as long as it exists.
pub(crate) struct PoolUser(());

impl PoolUser {
    pub(crate) fn new() -> PoolUser {
        let mut users = lock(&USERS);
        *users += 1;
        POOL.set_bytes_max(Memory::limit().share(32, 0, POOL_BYTES_MAX as u64) as usize);
        PoolUser(())
    }

    /// Frees buffers that have not been used for a while. Call it every few seconds.
    #[expect(clippy::unused_self, reason = "without a user the pool is empty")]
    pub(crate) fn release_idle(&self) {
        POOL.release_idle(IDLE_MAX);
    }
}

impl Drop for PoolUser {
    fn drop(&mut self) {
        let mut users = lock(&USERS);
        *users -= 1;
        if *users == 0 {
            POOL.set_bytes_max(0);
        }
    }
}

/// An empty vector with a capacity of one to four times `len`.
pub(crate) fn take(len: usize) -> Vec<u8> {
    let pooled = if len >= BYTES_MIN { POOL.take(len, 4 * len) } else { None };
    pooled.unwrap_or_else(|| Vec::with_capacity(len))
}

/// Makes the bytes shareable. Their memory returns to the pool when the last reference is dropped.
pub(crate) fn share(bytes: Vec<u8>) -> Bytes {
    if bytes.capacity() < BYTES_MIN { bytes.into() } else { Bytes::from_owner(Pooled(bytes)) }
}

struct Pooled(Vec<u8>);

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        POOL.put(std::mem::take(&mut self.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reused_after_its_last_reader() {
        if thalweg_io::isolation::ran_in_child() {
            return;
        }
        let _user = PoolUser::new();
        let len = 60 << 20;
        let mut bytes = take(len);
        bytes.extend_from_slice(b"first");
        let place = bytes.as_ptr();
        let shared = share(bytes);
        let part = shared.slice(1..3);
        drop(shared);
        let other = take(len);
        assert_ne!(other.as_ptr(), place);
        assert_eq!(part, &b"ir"[..]);
        drop(part);
        assert!(take(len / 5).capacity() < len, "it would take up far more than asked for");
        let again = take(len - (1 << 20));
        assert_eq!((again.as_ptr(), again.len()), (place, 0));
    }
}
