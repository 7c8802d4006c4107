//! The wall clock, and the last time that a broker has believed.
//!
//! Whatever expires takes its times from [`Log::clock`](thalweg::Log::clock), and not from the host.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg::detail::Clock;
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

/// What a broker leaves for the next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    pub trusted_ms: i64,
    /// What the host's clock showed when the present doubt began. Without it, a broker that restarts often
    /// would never come to believe its clock.
    pub doubted_ms: Option<i64>,
}

impl Known {
    pub(crate) fn trusting(trusted_ms: i64) -> Known {
        Known { trusted_ms, doubted_ms: None }
    }

    pub(crate) fn read(data_dir: &Path) -> Option<Known> {
        let read = |name| serde_json::from_slice::<i64>(&small_file::read(data_dir, name).ok()?).ok();
        Some(Known { trusted_ms: read(FILE)?, doubted_ms: read(DOUBTED_FILE) })
    }

    pub(crate) fn write(self, data_dir: &Path) -> io::Result<()> {
        let write = |name, ms: Option<i64>| {
            small_file::replace(data_dir, name, format!("{}\n", serde_json::json!(ms)).as_bytes())
        };
        let before = Known::read(data_dir);
        if before.map_or(small_file::exists(data_dir, DOUBTED_FILE), |it| it.doubted_ms.is_some())
            || self.doubted_ms.is_some()
        {
            write(DOUBTED_FILE, self.doubted_ms)?;
        }
        write(FILE, Some(self.trusted_ms))
    }

    /// The time that a start trusts. A doubted time counts once the host's clock is well past it, but the
    /// host's present time may again be in doubt.
    pub(crate) fn reference_at(self, host_ms: i64) -> i64 {
        let has_lasted = |doubted_ms: &i64| host_ms.saturating_sub(*doubted_ms) >= Clock::BELIEVE_AFTER_MS;
        let latest_ms = self.doubted_ms.filter(has_lasted).unwrap_or(self.trusted_ms);
        if is_recent(self.trusted_ms, host_ms) || is_recent(latest_ms, host_ms) { host_ms } else { latest_ms }
    }
}

fn is_recent(ms: i64, host_ms: i64) -> bool {
    (0..=Clock::DOWNTIME_MS_MAX).contains(&host_ms.saturating_sub(ms))
}

/// When the doubt about the host's time began, given the start of an `earlier` one that has not ended.
pub(crate) fn doubted_since(earlier_ms: Option<i64>, host_ms: i64) -> i64 {
    earlier_ms.filter(|it| is_recent(*it, host_ms)).unwrap_or(host_ms)
}

/// Whether the object store's clock shows that the host's has jumped, from the reference to a wrong time. A
/// store that is behind both is wrong itself.
pub(crate) fn contradicts(store_ms: i64, host_ms: i64, reference_ms: i64) -> bool {
    match host_ms > reference_ms {
        true => (reference_ms - STORE_SKEW_MS..host_ms - STORE_SKEW_MS).contains(&store_ms),
        false => store_ms > host_ms + STORE_SKEW_MS,
    }
}

/// The clock with which a directory opens. Nothing expires by it until it has been checked.
pub(crate) fn load(data_dir: &Path) -> Clock {
    Clock::with_reference(Known::read(data_dir).map_or_else(now_ms, |known| known.reference_at(now_ms())))
}

/// Gives a restored or recovered directory the last time that its data shows. Its first start would
/// otherwise believe the clock of a new machine at once.
pub(crate) fn begin_at(data_dir: &Path, last_ms: i64) {
    if let Err(error) = Known::trusting(last_ms).write(data_dir) {
        tracing::warn!(%error, "could not store the time; check the clock before the next start");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000;

    #[test]
    fn a_start_trusts_a_time_that_is_recent_or_was_doubted_for_long_enough() {
        let reference = |doubted: Option<i64>, host: i64| {
            let known = Known { trusted_ms: 1000 * MINUTE, doubted_ms: doubted.map(|it| it * MINUTE) };
            known.reference_at(host * MINUTE) / MINUTE
        };
        assert_eq!([999, 1060, 1061].map(|host| reference(None, host)), [1000, 1060, 1000]);
        assert_eq!([5019, 5020, 9000].map(|host| reference(Some(5000), host)), [1000, 5020, 5000]);
        assert_eq!([5000, 5].map(|doubted| reference(Some(doubted), 1030)), [1030, 1030], "it was corrected");
    }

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
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Known>(golden).unwrap()).unwrap(), golden);
    }
}
