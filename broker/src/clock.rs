//! The wall clock, and how a broker stores the time that its guard believes.
//!
//! Whatever expires takes its times from [`Log::clock`](thalweg::Log::clock), and not from the host.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg::internal::ClockGuard;
use thalweg_io::small_file;

/// Milliseconds since the Unix epoch, in decimal.
const FILE: &str = "clock";
/// The same, or `null`.
const DOUBTED_FILE: &str = "clock-doubted";
/// An object store's clock may differ from a right one by this much. S3 refuses requests beyond it.
const STORE_SKEW_MS: i64 = 15 * 60_000;

/// Milliseconds since the Unix epoch.
#[must_use]
pub fn now_ms() -> i64 {
    thalweg_io::wall_ms().max(0)
}

/// What a broker leaves for the next start. A node that returns to release 0.2.0 reads it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredTime {
    pub trusted_ms: i64,
    /// What the host's clock showed when the present doubt began. Without it, a broker that restarts often
    /// would never come to believe its clock.
    pub doubted_ms: Option<i64>,
}

impl StoredTime {
    pub(crate) fn trusting(trusted_ms: i64) -> StoredTime {
        StoredTime { trusted_ms, doubted_ms: None }
    }

    pub(crate) fn read(data_dir: &Path) -> Option<StoredTime> {
        let read = |name| serde_json::from_slice::<i64>(&small_file::read(data_dir, name).ok()?).ok();
        Some(StoredTime { trusted_ms: read(FILE)?, doubted_ms: read(DOUBTED_FILE) })
    }

    pub(crate) fn write(self, data_dir: &Path) -> io::Result<()> {
        let write = |name, ms: Option<i64>| {
            small_file::replace(data_dir, name, format!("{}\n", serde_json::json!(ms)).as_bytes())
        };
        let before = StoredTime::read(data_dir);
        if before.map_or(small_file::exists(data_dir, DOUBTED_FILE), |it| it.doubted_ms.is_some())
            || self.doubted_ms.is_some()
        {
            write(DOUBTED_FILE, self.doubted_ms)?;
        }
        write(FILE, Some(self.trusted_ms))
    }

    /// Lets a guard continue from it.
    pub(crate) fn recall(self, guard: &ClockGuard) {
        guard.recall(self.trusted_ms, self.doubted_ms);
    }
}

/// Whether the object store's clock shows that the host's has jumped, from the reference to a wrong time. A
/// store that is behind both is wrong itself.
pub(crate) fn contradicts(store_ms: i64, host_ms: i64, reference_ms: i64) -> bool {
    match host_ms > reference_ms {
        true => (reference_ms - STORE_SKEW_MS..host_ms - STORE_SKEW_MS).contains(&store_ms),
        false => store_ms > host_ms + STORE_SKEW_MS,
    }
}

/// The guard with which a directory opens. Without the file, it believes the host's clock at once.
pub(crate) fn load(data_dir: &Path) -> ClockGuard {
    let guard = ClockGuard::shared();
    if let Some(stored) = StoredTime::read(data_dir) {
        stored.recall(&guard);
    }
    guard
}

/// Gives a restored or recovered directory the last time that its data shows. Its first start would
/// otherwise believe the clock of a new machine at once.
pub(crate) fn begin_at(data_dir: &Path, last_ms: i64) {
    if let Err(error) = StoredTime::trusting(last_ms).write(data_dir) {
        tracing::warn!(%error, "could not store the time; check the clock before the next start");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000;

    #[test]
    fn the_store_contradicts_a_jump_only_with_a_plausible_time() {
        let says = |store: i64, host: i64| contradicts(store * MINUTE, host * MINUTE, 1000 * MINUTE);
        assert_eq!(
            [5, 990, 3000, 4990, 9000].map(|store| says(store, 5000)),
            [false, true, true, false, false]
        );
        assert_eq!([5, 110, 1000].map(|store| says(store, 100)), [false, false, true]);
    }

    #[test]
    fn the_golden_time_is_read_and_written() {
        let golden = include_str!("../tests/golden/clock.json").trim();
        assert_eq!(
            serde_json::to_string(&serde_json::from_str::<StoredTime>(golden).unwrap()).unwrap(),
            golden
        );
    }
}
