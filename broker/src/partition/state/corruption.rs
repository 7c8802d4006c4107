//! Finds the end of corrupt records, so that the intact ones after them can still be read.

use thalweg::internal::PartitionExt;
use thalweg::{FetchError, FetchOptions, Fetched, Offset, Partition};

async fn fetch_one(log: &Partition, from: Offset) -> Result<Fetched, FetchError> {
    log.fetch_uncommitted(from, FetchOptions { bytes_max: 1, ..FetchOptions::default() }).await
}

/// Reports corruption only if it is at `from`, and not somewhere in the rest of the read.
pub(super) async fn fetch(log: &Partition, from: Offset) -> Result<Fetched, FetchError> {
    match thalweg::internal::retry_fetch(|| log.fetch_uncommitted(from, FetchOptions::default())).await {
        Err(error) if error.is_corrupt() => fetch_one(log, from).await,
        fetched => fetched,
    }
}

/// The first offset after `corrupt` that is not corrupt, or `limit`. It is an exponential search.
pub(super) async fn end_of_corruption(log: &Partition, mut corrupt: Offset, mut limit: Offset) -> Offset {
    let mut step = 1u64;
    while corrupt.plus(1) < limit {
        let probe = corrupt.plus(step.min((limit.0 - corrupt.0) / 2));
        match fetch_one(log, probe).await {
            Err(error) if error.is_corrupt() => (corrupt, step) = (probe, step.saturating_mul(2)),
            _ => limit = probe,
        }
    }
    limit
}
