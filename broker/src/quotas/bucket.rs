//! Leaky buckets: how far clients are ahead of their quotas.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use thalweg_io::mutex::lock;

/// A client may be this far ahead of its rate without a pause. Kafka measures over as long a window.
pub(super) const BURST: Duration = Duration::from_secs(10);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Buckets that no connection uses, and that are kept because they have not drained.
pub(super) const UNUSED_MAX: usize = 100_000;
const SWEEP_MIN: usize = 1024;

#[derive(Debug)]
pub(super) struct Bucket {
    bytes_per_second: NonZeroU64,
    drained_at: Mutex<Instant>,
}

impl Bucket {
    fn drained_at(&self) -> MutexGuard<'_, Instant> {
        lock(&self.drained_at)
    }

    pub(super) fn burst_bytes(&self) -> u64 {
        self.bytes_per_second.get().saturating_mul(BURST.as_secs())
    }

    /// Adds bytes. If the bucket overflows, returns the time at which it no longer does.
    pub(super) fn add(&self, bytes: usize, now: Instant) -> Option<Instant> {
        let seconds = bytes as f64 / self.bytes_per_second.get() as f64;
        let cost = Duration::from_secs_f64(seconds.min((BURST + PAUSE_MAX).as_secs_f64()));
        let mut drained_at = self.drained_at();
        let level = (drained_at.saturating_duration_since(now) + cost).min(BURST + PAUSE_MAX);
        *drained_at = now + level;
        (level > BURST).then(|| now + (level - BURST))
    }
}

/// The buckets of all clients. They outlast connections, or a client could reconnect for a new burst.
#[derive(Debug, Default)]
pub(super) struct Buckets {
    /// By a keyed hash of the owner: clients choose their ids, which may have 32 KiB.
    all: HashMap<u64, Arc<Bucket>>,
    hasher: RandomState,
    sweep_at: usize,
}

impl Buckets {
    /// A changed quota starts with an empty bucket.
    pub(super) fn of(&mut self, owner: impl Hash, bytes_per_second: NonZeroU64, now: Instant) -> Arc<Bucket> {
        if self.all.len() >= self.sweep_at {
            self.sweep(now);
        }
        let new = || Arc::new(Bucket { bytes_per_second, drained_at: Mutex::new(now) });
        self.all.entry(self.hasher.hash_one((owner, bytes_per_second))).or_insert_with(new).clone()
    }

    fn sweep(&mut self, now: Instant) {
        let mut unused = 0;
        self.all.retain(|_, bucket| {
            let is_used = Arc::strong_count(bucket) > 1;
            let is_kept = !is_used && *bucket.drained_at() > now && unused < UNUSED_MAX;
            unused += usize::from(is_kept);
            is_used || is_kept
        });
        self.sweep_at = (2 * self.all.len()).max(SWEEP_MIN);
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.all.len()
    }
}
