//! Keeps the time that an [`ObjectLog`](super::ObjectLog) believes in its table, because diskless partitions
//! have no directory for it.

use std::time::Duration;

use bytes::Bytes;

use thalweg::internal::{AgeExt, Belief, ClockGuard};

use super::{Storage, Table};

pub(super) const CLOCK: &str = "clock";
/// How often an open log looks for a jump of the clock to store.
pub(super) const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Continues from the stored time. If records may expire and there is none, the host's clock is in doubt.
pub(super) fn resume(storage: &Storage, table: &Table, expires: bool) {
    let stored = table.values().remove(CLOCK).or(expires.then(Bytes::new));
    if let Some((log, stored)) = storage.memory_log().zip(stored) {
        log.resume_clock(&stored);
    }
}

/// The guard of the diskless partitions' clock.
pub(super) fn guard(storage: &Storage) -> Option<ClockGuard> {
    storage.memory_log()?.guard_of_clock().cloned()
}

fn put(belief: Belief) -> (String, Option<Bytes>) {
    (CLOCK.to_owned(), Some(belief.encode().into()))
}

/// The change of the table that stores the present time.
pub(super) fn change(storage: &Storage) -> Option<(String, Option<Bytes>)> {
    Some(put(guard(storage)?.belief()))
}

/// Stores a jump of the clock that the table lacks, so that it survives a kill.
pub(super) async fn store_jump(guard: &ClockGuard, table: &Table, timeout: Duration) {
    let belief = guard.belief();
    let stored = table.get(CLOCK).and_then(|bytes| Belief::decode(&bytes));
    if belief.has_seen_jump() && stored.is_none_or(|stored| belief.has_changed_since(&stored)) {
        // The next check tries again.
        let _ = tokio::time::timeout(timeout, table.write(vec![put(belief)])).await;
    }
}

/// Stores the present time, if records may expire or an earlier time is stored.
pub(super) async fn store(storage: &Storage, table: &Table, expires: bool, timeout: Duration) {
    if let Some(change) = change(storage).filter(|_| expires || table.values().contains_key(CLOCK)) {
        // An older time only delays expiry after the next start.
        let _ = tokio::time::timeout(timeout, table.write(vec![change])).await;
    }
}
