//! The wall clock, and the last time that a data directory has believed.
//!
//! Whatever expires takes its times from [`Log::clock`](thalweg::Log::clock), and not from the host.

use std::path::Path;
use std::time::Duration;

use thalweg::Clock;
use thalweg_io::small_file;

/// Milliseconds since the Unix epoch, in decimal.
const FILE: &str = "clock";
const STORE_EVERY: Duration = Duration::from_secs(600);

/// Milliseconds since the Unix epoch.
#[must_use]
pub fn now_ms() -> i64 {
    thalweg_io::wall_ms().max(0)
}

/// The clock with which a directory opens. Nothing expires by it until it has been checked.
pub(crate) fn load(data_dir: &Path) -> Clock {
    let stored = small_file::read(data_dir, FILE).ok().and_then(|it| serde_json::from_slice::<i64>(&it).ok());
    let is_in_doubt =
        |stored: &i64| !(0..=Clock::DOWNTIME_MS_MAX).contains(&now_ms().saturating_sub(*stored));
    Clock::with_reference(stored.filter(is_in_doubt).unwrap_or_else(now_ms))
}

/// Stores the believed time for the next start. It never ends.
pub(crate) async fn keep_storing(clock: Clock, data_dir: &Path) {
    loop {
        let (data_dir, text) = (data_dir.to_owned(), format!("{}\n", clock.reference_ms()));
        let store = move || small_file::replace(&data_dir, FILE, text.as_bytes());
        // An older time only delays expiry after the next start.
        if let Ok(Err(error)) = thalweg_remote::threads::spawn_blocking(store).await {
            tracing::debug!(%error, "could not store the time");
        }
        tokio::time::sleep(STORE_EVERY).await;
    }
}
