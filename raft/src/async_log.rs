//! What all openraft adapters do with a [`GroupLog`], without blocking their runtime.

use std::io;
use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;

use crate::{Entry, Error, GroupLog, Result};

/// The data of one replication request, bytes.
pub(crate) const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// Runs blocking work off the runtime's threads. A simulated process has no others.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    if thalweg_io::sim::Process::current().is_some() {
        tokio::task::yield_now().await;
        return work();
    }
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        return runtime.spawn_blocking(work).await.map_err(io::Error::other)?;
    }
    // A type configuration may name another runtime than tokio.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().name("thalweg-raft".to_owned());
    thalweg_io::signals::blocked(|| thread.spawn(|| drop(sender.send(work()))))?;
    receiver.await.map_err(io::Error::other)?
}

pub(crate) fn to_range(bounds: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match bounds.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match bounds.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

/// The entries of `wanted` that the log has: openraft reads while it purges and truncates.
pub(crate) async fn read(log: &GroupLog, wanted: Range<u64>, bytes_max: u64) -> Result<Vec<Entry>> {
    loop {
        let (log, (present, ..)) = (log.clone(), log.bounds());
        let range = wanted.start.max(present.start)..wanted.end.min(present.end);
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let entries = match log.cached_entries(range.clone(), bytes_max) {
            Some(entries) => Ok(entries),
            None => blocking(move || log.entries(range, bytes_max)).await,
        };
        if !matches!(entries, Err(Error::Compacted { .. } | Error::NotFound { .. })) {
            return entries;
        }
    }
}

/// Removes the entries from `end` on, which may lie before the log.
pub(crate) async fn truncate(log: &GroupLog, end: u64) -> Result<()> {
    let (log, (present, ..)) = (log.clone(), log.bounds());
    blocking(move || log.truncate(end.max(present.start))).await
}

pub(crate) async fn purge(log: &GroupLog, term: u64, index: u64, metadata: Option<Bytes>) -> Result<()> {
    let log = log.clone();
    blocking(move || log.purge(term, index, metadata)).await
}
