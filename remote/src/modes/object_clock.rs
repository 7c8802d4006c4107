//! Keeps the time that an [`ObjectLog`](super::ObjectLog) believes in its table, because diskless partitions
//! have no directory for it.

use std::time::Duration;

use bytes::Bytes;

use thalweg::internal::AgeExt;

use super::{Storage, Table};

pub(super) const CLOCK: &str = "clock";

/// Continues from the stored time. If records may expire and there is none, the host's clock is in doubt.
pub(super) fn resume(storage: &Storage, table: &Table, expires: bool) {
    let stored = table.values().remove(CLOCK).or(expires.then(Bytes::new));
    if let Some((log, stored)) = storage.memory_log().zip(stored) {
        log.resume_clock(&stored);
    }
}

/// The change of the table that stores the present time.
pub(super) fn change(storage: &Storage) -> Option<(String, Option<Bytes>)> {
    Some((CLOCK.to_owned(), Some(storage.memory_log()?.clock_state()?.into())))
}

/// Stores the present time, if records may expire or an earlier time is stored.
pub(super) async fn store(storage: &Storage, table: &Table, expires: bool, timeout: Duration) {
    if let Some(change) = change(storage).filter(|_| expires || table.values().contains_key(CLOCK)) {
        // An older time only delays expiry after the next start.
        let _ = tokio::time::timeout(timeout, table.write(vec![change])).await;
    }
}
