//! The wall clock, and how a broker stores the time that its guard believes.
//!
//! Whatever expires takes its times from [`Log::clock`](thalweg::Log::clock), and not from the host.

use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use thalweg::internal::{Belief, ClockGuard};
use thalweg_io::small_file;

/// The trusted time, in decimal milliseconds since the Unix epoch. An operator deletes it to end a doubt.
const TIME_FILE: &str = "clock";
/// The whole [`Belief`], as a program stores it.
const BELIEF_FILE: &str = "clock-state";
/// An object store's clock may differ from a right one by this much. S3 refuses requests beyond it.
const STORE_SKEW_MS: i64 = 15 * 60_000;

/// Milliseconds since the Unix epoch.
#[must_use]
pub fn now_ms() -> i64 {
    thalweg_io::wall_ms().max(0)
}

/// The stored belief. Earlier releases stored only its time.
pub(crate) fn read(data_dir: &Path) -> Option<Belief> {
    let trusted_ms = serde_json::from_slice(&small_file::read(data_dir, TIME_FILE).ok()?).ok()?;
    let belief = small_file::read(data_dir, BELIEF_FILE).ok().and_then(|bytes| Belief::decode(&bytes));
    Some(belief.unwrap_or(Belief::new(trusted_ms)))
}

pub(crate) fn write(data_dir: &Path, belief: Belief) -> io::Result<()> {
    small_file::replace(data_dir, BELIEF_FILE, &belief.encode())?;
    small_file::replace(data_dir, TIME_FILE, format!("{}\n", belief.now_ms()).as_bytes())
}

/// The contents of those two files, in a stateless broker's metadata.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredTime {
    trusted_ms: i64,
    /// In Base64.
    state: Option<String>,
}

impl StoredTime {
    pub(crate) fn of(belief: Belief) -> StoredTime {
        StoredTime { trusted_ms: belief.now_ms(), state: Some(BASE64_STANDARD.encode(belief.encode())) }
    }

    pub(crate) fn belief(&self) -> Belief {
        let bytes = self.state.as_ref().and_then(|state| BASE64_STANDARD.decode(state).ok());
        bytes.and_then(|bytes| Belief::decode(&bytes)).unwrap_or(Belief::new(self.trusted_ms))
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
    if let Some(stored) = read(data_dir) {
        guard.recall(stored);
    }
    guard
}

/// Gives a restored or recovered directory the last time that its data shows. Its first start would
/// otherwise believe the clock of a new machine at once.
pub(crate) fn begin_at(data_dir: &Path, last_ms: i64) {
    if let Err(error) = write(data_dir, Belief::new(last_ms)) {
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
        let belief = Belief::new(1_700_000_000_000);
        let golden = include_str!("../tests/golden/clock-state.json").trim();
        assert_eq!(serde_json::to_string(&StoredTime::of(belief)).unwrap(), golden);
        for stored in [golden, include_str!("../tests/golden/clock.json")] {
            assert_eq!(serde_json::from_str::<StoredTime>(stored).unwrap().belief(), belief);
        }
    }
}
