//! Measures the upload backlog: the size and age of the records that are only on disk.

use std::sync::Arc;
use std::time::Duration;

use thalweg::internal::{LogExt, UploadBacklog};
use thalweg::{FetchError, FetchOptions, Log, Offset};
use tokio::time::sleep;

use super::object::is_skipped;
use crate::memory::PoolUser;
use crate::tier::ranges::find_partition;
use crate::tier::status::Shared;

/// How stale a measurement may get. Upload rounds normally measure more often than this.
const AGE_MAX: Duration = Duration::from_secs(2);

/// Asks each shard for its backlog, and records it.
pub(crate) async fn measure(log: &Log, shared: &Shared) -> Vec<Vec<UploadBacklog>> {
    let (mut all, borrowed) = (Vec::with_capacity(log.shards()), shared.borrowed());
    for shard in 0..log.shards() {
        let mut untiered = log.untiered(shard).await.unwrap_or_default();
        untiered.retain(|backlog| shared.uploads(&backlog.name) || borrowed == Some(backlog.partition));
        shared.measured(shard, &untiered);
        all.push(untiered);
    }
    if let Some(text) = shared.describe_backlog() {
        log.describe_backlog(&text);
    }
    if shared.embedded.get().is_some() {
        let is_full = shared.is_full();
        let full = all.iter().flatten().take_while(|_| is_full).map(|it| it.partition);
        let stopped = shared.fatal.get().or(shared.outdated.get());
        log.hold_appends(full, stopped.map(|error| error.to_string().into()));
    }
    all
}

/// Where the first batch that an upload would take starts, or the backlog's end if there is none. Compaction
/// and repairs leave offsets without batches.
pub(crate) async fn first_batch(
    log: &Log,
    shared: &Shared,
    backlog: &UploadBacklog,
) -> Result<Offset, FetchError> {
    let Some(partition) = find_partition(log, &backlog.name, backlog.partition) else {
        return Ok(backlog.to);
    };
    let is_cut = shared.is_restated(&backlog.name, backlog.from);
    let options = FetchOptions { bytes_max: 1, for_history: true, ..FetchOptions::default() };
    let mut at = backlog.from;
    while at < backlog.to {
        let fetched = match partition.fetch(at, options).await {
            Ok(fetched) => fetched,
            Err(FetchError::BelowLogStart { log_start, .. }) if log_start > at => {
                at = log_start;
                continue;
            }
            Err(FetchError::NoSuchPartition(_)) => break,
            Err(error) => return Err(error),
        };
        if let Some(batch) = fetched.batches.iter().find(|it| !is_skipped(it, backlog.from, is_cut)) {
            return Ok(batch.base_offset().clamp(backlog.from, backlog.to));
        }
        if fetched.next <= at {
            break;
        }
        at = fetched.next;
    }
    Ok(backlog.to)
}

/// Whether a backlog has a batch. One that cannot be read counts.
pub(crate) async fn has_batch(log: &Log, shared: &Shared, backlog: &UploadBacklog) -> bool {
    !first_batch(log, shared, backlog).await.is_ok_and(|first| first == backlog.to)
}

/// Measures the backlog when no round has done so recently. A round can wait minutes for an unresponsive
/// store, and a fenced uploader runs none, but backpressure must still start before the disk fills.
pub(crate) async fn keep_measuring(log: Log, shared: Arc<Shared>) {
    let memory = PoolUser::new();
    loop {
        memory.release_idle();
        let rest = AGE_MAX.saturating_sub(shared.age_of_backlog());
        if rest.is_zero() {
            measure(&log, &shared).await;
        } else {
            sleep(rest).await;
        }
    }
}
