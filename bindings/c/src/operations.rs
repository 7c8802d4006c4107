//! What the C API and the Python module both compose of the engine's calls.

use std::ops::ControlFlow;
use std::path::Path;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::{FutureExt, StreamExt};
use serde_json::Value;
use thalweg::config::PartitionSettings;
use thalweg::detail::{EraseOptions, Erased};
use thalweg::internal::PartitionExt;
use thalweg::internal::poll_for;
use thalweg::{
    AppendResult, BackupProgress, ControlError, Log, Offset, Partition, PartitionInfo, ReadFrom, Ticket,
};
use thalweg_remote::internal::subscriptions::include_cursors_in_erasure;
use thalweg_remote::tier::{Held, TierStatus};

use crate::settings;
use crate::status::{Failure, Status};

/// How often a backup or a restore reports its progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

pub fn partitions(log: &Log) -> Result<Vec<Partition>, Failure> {
    Ok(log.ended().map_or_else(|| log.try_partitions(), Err)?)
}

/// As [`thalweg::LogView::positions`].
pub fn positions(directory: &Path, positions: &Path) -> Result<Vec<thalweg::detail::NamedPosition>, Failure> {
    use thalweg::internal::ViewExt;
    Ok(thalweg::LogView::open_for_few_reads(directory)?.positions(positions)?)
}

pub async fn metrics(log: &Log, shard: usize) -> Result<Vec<(String, Value)>, Failure> {
    match (log.stats(shard).await, log.ended()) {
        (Some(stats), _) => settings::flatten(&stats),
        (None, Some(error)) if shard < log.shards() => Err(error.into()),
        (None, _) => {
            let message = format!("there is no running shard {shard}; the log has {}", log.shards());
            Err(Failure::new(Status::Invalid, message))
        }
    }
}

pub async fn describe(partition: &Partition) -> Result<PartitionInfo, Failure> {
    if let Some(info) = partition.describe().await {
        return Ok(info);
    }
    // A read tells a deleted partition from a log that has ended.
    partition.flush().await?;
    Err(ControlError::NoSuchPartition(format!("{:?}", partition.name())).into())
}

/// Fails if the log has no object store, or has ended.
fn tier_status(log: &Log) -> Result<TierStatus, Failure> {
    log.ended().map_or(Ok(()), Err)?;
    (!log.is_guest()).ok_or_else(|| thalweg::AppendError::OwnerOnly("the uploads".into()))?;
    thalweg_remote::status(log).ok_or_else(|| Failure::new(Status::Invalid, "the log has no object store"))
}

pub fn store_status(log: &Log) -> Result<Vec<(String, Value)>, Failure> {
    settings::flatten(&tier_status(log)?)
}

/// Blocks until the store has all durable records.
pub fn upload(log: &Log) -> Result<(), Failure> {
    tier_status(log)?;
    Ok(thalweg_remote::upload(log)?)
}

/// Blocks until retention, deletions and compaction are applied to the store.
pub fn maintain_store(log: &Log) -> Result<(), Failure> {
    tier_status(log)?;
    Ok(thalweg_remote::maintain(log)?)
}

/// Blocks until the directory owns its store, and returns the offsets that are lost.
pub fn take_over_store(log: &Log) -> Result<Vec<Held>, Failure> {
    log.ended().map_or(Ok(()), Err)?;
    Ok(thalweg_remote::take_over(log)?)
}

/// As [`take_over_store`], even if that drops records which only the disk has.
pub fn take_over_store_accepting_loss(log: &Log) -> Result<Vec<Held>, Failure> {
    log.ended().map_or(Ok(()), Err)?;
    Ok(thalweg_remote::take_over_accepting_loss(log)?)
}

/// Blocks until the log has no store, and returns the offsets that it can no longer read.
pub fn give_up_store(log: &Log) -> Result<Vec<Held>, Failure> {
    log.ended().map_or(Ok(()), Err)?;
    Ok(thalweg_remote::give_up(log)?)
}

/// Waits for an append, and returns a function that reads its first offset. Call that only to hand the result
/// to the program: a refusal counts as seen once it is read.
pub async fn appended(
    partition: Partition,
    ticket: Ticket<AppendResult>,
) -> impl FnOnce() -> Result<u64, Failure> + Send + use<> {
    let ticket = thalweg::internal::finished(ticket).await;
    move || Ok(ticket.wait().map_err(|error| partition.named(error))?.base_offset.0)
}

/// Refuses to make a partition tiered in a log without a store, where it would fill the disk.
pub(crate) fn check_tiered(is_tiered: bool, has_store: impl FnOnce() -> bool) -> Result<(), Failure> {
    let reason = "a tiered partition needs a store, but the log has no object store: open it with one";
    if is_tiered && !has_store() { Err(Failure::new(Status::Invalid, reason)) } else { Ok(()) }
}

/// Changes the named settings, and keeps the others.
pub async fn configure(partition: &Partition, settings: &str) -> Result<(), Failure> {
    let config = settings::of_partition(settings)?;
    if PartitionSettings::from(config).tiered {
        check_tiered(!describe(partition).await?.config.tiered, || partition.has_store())?;
    }
    partition.configure(config).await.map_err(|error| partition.named(error))?;
    Ok(())
}

/// Sends the request before it returns.
pub fn trim(partition: &Partition, offset: u64) -> impl Future<Output = Result<(), Failure>> + use<> {
    let (ticket, partition) = (partition.trim(Offset(offset)), partition.clone());
    async move { ticket.await.map(drop).map_err(|error| partition.named(error).into()) }
}

/// The first record with this timestamp or a later one, or else the partition's end.
pub async fn offset_at(partition: &Partition, timestamp_ms: i64) -> Result<Offset, Failure> {
    let search = async || {
        let mut records = partition.read(ReadFrom::Timestamp(timestamp_ms)).to_end().records().stream();
        let first = records.next().await.transpose().map_err(|error| partition.named(error))?;
        Ok::<_, Failure>(first.map(|(offset, _)| offset))
    };
    if let Some(offset) = search().await? {
        return Ok(offset);
    }
    // Search again after asking for the end, or a record that is appended in between would be skipped.
    let end = describe(partition).await?.flushed;
    Ok(search().await?.unwrap_or(end))
}

/// Waits for a backup, and reports its progress on this thread. If `report` returns false, it is not called
/// again, and the backup is cancelled.
pub fn backup(
    log: &Log,
    directory: &Path,
    mut report: impl FnMut(BackupProgress) -> bool,
) -> Result<BackupProgress, Failure> {
    let mut backup = log.backup(directory);
    while report(backup.progress()) {
        if let Poll::Ready(totals) = poll_for(REPORT_INTERVAL, |context| backup.poll_unpin(context))? {
            report(totals);
            return Ok(totals);
        }
    }
    backup.cancel();
    Ok(backup.wait()?)
}

/// Restores a backup on this thread. If `report` returns false, the restore is cancelled.
pub fn restore(
    backup: &Path,
    directory: &Path,
    mut report: impl FnMut(BackupProgress) -> bool,
) -> Result<BackupProgress, Failure> {
    let mut reported_at: Option<Instant> = None;
    let totals = thalweg::internal::restore_with_progress(backup, directory, &mut |progress| {
        if reported_at.is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
            return ControlFlow::Continue(());
        }
        reported_at = Some(Instant::now());
        if report(progress) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    report(totals);
    Ok(totals)
}

/// Erases removed records, and the cursors of deleted partitions. It blocks.
pub fn erase(log: &Log, options: EraseOptions) -> Result<Erased, Failure> {
    include_cursors_in_erasure(log);
    Ok(log.erase(options)?)
}
