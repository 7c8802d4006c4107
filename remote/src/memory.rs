//! Memory of whole objects, which goes from one to the next.
//!
//! An allocator gives pieces as large as these back to the kernel at once. To get them anew takes longer than
//! to fill them, more so on a virtual machine that has returned them to its host, and nothing else runs on
//! that core meanwhile.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

/// Smaller pieces the allocator keeps itself.
const BYTES_MIN: usize = 1 << 20;
/// How long memory stays here that nobody uses: objects of a slow log are 10 s apart.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// Bytes that are kept at most: what uploads take at the default settings.
const KEPT_BYTES_MAX: usize = 160 << 20;

/// What is kept.
static KEPT: Mutex<Kept> = Mutex::new(Kept { free: Vec::new(), keepers: 0 });

struct Kept {
    /// Memory that nobody uses, and since when.
    free: Vec<(Instant, Vec<u8>)>,
    keepers: usize,
}

fn kept() -> MutexGuard<'static, Kept> {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Memory is kept for as long as there is one of these.
pub(crate) struct Keeper(());

impl Keeper {
    pub(crate) fn new() -> Keeper {
        kept().keepers += 1;
        Keeper(())
    }

    /// Returns what was not used for a while to the allocator. To be called every few seconds.
    #[expect(clippy::unused_self, reason = "without one there is nothing")]
    pub(crate) fn tidy(&self) {
        // Freed when the lock is no longer held.
        let _old: Vec<_> = kept().free.extract_if(.., |(since, _)| since.elapsed() > KEPT_FOR).collect();
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        let mut kept = kept();
        kept.keepers -= 1;
        let free = if kept.keepers == 0 { std::mem::take(&mut kept.free) } else { Vec::new() };
        drop(kept);
        drop(free);
    }
}

/// An empty vector with room for `len` bytes, and for a few times as many at most.
pub(crate) fn take(len: usize) -> Vec<u8> {
    if len >= BYTES_MIN {
        let free = &mut kept().free;
        let sizes = free.iter().map(|(_, each)| each.capacity()).enumerate();
        let smallest = sizes.filter(|(_, size)| (len..=4 * len).contains(size)).min_by_key(|(_, size)| *size);
        if let Some((at, _)) = smallest {
            return free.remove(at).1;
        }
    }
    Vec::with_capacity(len)
}

/// The same bytes, to be read by many. Their memory comes back here behind the last of them.
pub(crate) fn share(bytes: Vec<u8>) -> Bytes {
    if bytes.capacity() < BYTES_MIN { bytes.into() } else { Bytes::from_owner(Shared(bytes)) }
}

struct Shared(Vec<u8>);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let mut bytes = std::mem::take(&mut self.0);
        bytes.clear();
        let mut kept = kept();
        if kept.keepers == 0 {
            return;
        }
        kept.free.push((Instant::now(), bytes));
        let mut total: usize = kept.free.iter().map(|(_, each)| each.capacity()).sum();
        let is_too_much = |(_, each): &mut (Instant, Vec<u8>)| {
            let goes = total > KEPT_BYTES_MAX;
            total -= if goes { each.capacity() } else { 0 };
            goes
        };
        // The oldest go, and are freed when the lock is no longer held.
        let old: Vec<_> = kept.free.extract_if(.., is_too_much).collect();
        drop(kept);
        drop(old);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_used_again_once_nobody_reads_it() {
        let _keeper = Keeper::new();
        // No other test asks for as much.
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
        // Of more than may be kept the last ones are.
        for _ in 0..10 {
            let all = [(); 3].map(|()| share(Vec::with_capacity(len)));
            drop(all);
            let bytes: usize = kept().free.iter().map(|(_, each)| each.capacity()).sum();
            assert!((len..=KEPT_BYTES_MAX).contains(&bytes), "{bytes} B");
        }
    }
}
