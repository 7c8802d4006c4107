//! The bound on the producers of all of a broker's replicas.
//!
//! Nothing in a batch says whether it is a retry, so a forgotten producer's retry would be stored again. At
//! the bound, leaders therefore refuse new producers until others have been silent for longer than a client
//! retries. Followers cannot refuse, so they may take a broker past its bound for that long.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicUsize};
use std::time::{Duration, Instant};

use thalweg_io::mutex::lock;

use crate::config::LimitsConfig;

/// What clients and the operator are told.
pub(crate) const NO_ROOM: &str = "the broker has too many active idempotent producers: retry in a few \
    minutes, or raise limits.producers_max or the broker's memory limit";
const WARN_EVERY: Duration = Duration::from_secs(10);

pub(crate) struct Room {
    max: AtomicUsize,
    idle_min_ms: AtomicI64,
    /// The last count, and the producers that were admitted since.
    used: AtomicUsize,
    warned_at: Mutex<Option<Instant>>,
}

impl Default for Room {
    fn default() -> Room {
        let (max, idle_min_ms, used, warned_at) = Default::default();
        let room = Room { max, idle_min_ms, used, warned_at };
        room.configure(&LimitsConfig::default());
        room
    }
}

impl Room {
    pub(crate) fn configure(&self, limits: &LimitsConfig) {
        self.max.store(limits.producers_max as usize, Relaxed);
        self.idle_min_ms.store(limits.producer_idle_min_ms.cast_signed(), Relaxed);
    }

    pub(crate) fn idle_min_ms(&self) -> i64 {
        self.idle_min_ms.load(Relaxed)
    }

    /// Takes a place for a producer that is new to a partition. False if there is none.
    pub(super) fn take(&self) -> bool {
        let limit = self.max.load(Relaxed);
        if self.used.try_update(Relaxed, Relaxed, |used| (used < limit).then_some(used + 1)).is_ok() {
            return true;
        }
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned_at = Some(Instant::now());
            tracing::warn!(limit, "refused a new producer: {NO_ROOM}");
        }
        false
    }

    /// Counts the producers again. Those that are admitted meanwhile count twice until the next time.
    pub(crate) fn recount(&self, count: impl FnOnce() -> usize) {
        let (before, count) = (self.used.load(Relaxed), count());
        self.used.fetch_add(count.wrapping_sub(before), Relaxed);
    }

    /// How many producers to forget. It starts at nine tenths of the bound, so that new ones need not wait
    /// for it, and then goes down to eight tenths, so that it is not repeated for each of them.
    pub(crate) fn excess(&self) -> usize {
        let (used, max) = (self.used.load(Relaxed), self.max.load(Relaxed));
        if used < max - max / 10 { 0 } else { used - (max - max.div_ceil(5)) }
    }
}
