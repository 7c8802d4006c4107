//! The producer snapshots of a node's replicas, in one partition of its engine that is not replicated.
//!
//! The partition is rewritten and trimmed rather than compacted: its records are spread over all segments,
//! and compaction would copy those. Source: `docs/internals/format.md`, "Producer snapshots".

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use thalweg::internal::StateSnapshot;
use thalweg::{
    ControlError, FetchError, Fetched, Log, Offset, Partition, PartitionConfig, PartitionId, Record,
};
use tokio::sync::{Mutex, MutexGuard, Notify};

use crate::partition::state::corruption::{end_of_corruption, fetch};
use crate::producers::split_snapshot;

pub(super) const PARTITION: &str = "broker/producers";
/// A snapshot's index of aborted transactions precedes it, under the replica's name with this suffix. Release
/// 0.1.1 finds no such replica, and reads the snapshot without it.
const INDEX_SUFFIX: &str = "#aborts";
const PART_BYTES_MAX: u32 = 256 << 10;
/// About what a record takes beside its part of a snapshot.
const RECORD_OVERHEAD: usize = 100;
/// The partition is rewritten when it would exceed this multiple of the latest snapshots.
const GROWTH_MAX: usize = 3;

/// The latest snapshot of each replica.
pub(super) type Latest = BTreeMap<PartitionId, (Partition, StateSnapshot)>;

pub(super) struct Snapshots {
    writer: Mutex<Writer>,
    /// Retention or compaction waits for a snapshot.
    pub wanted: Notify,
}

pub(super) struct Writer {
    log: Log,
    latest: Latest,
    /// Bytes since the last rewrite. None if the next write has to be one.
    stored_bytes: Option<usize>,
    /// The number of replicas in the last rewrite.
    rewritten: usize,
}

impl Snapshots {
    /// Reads the stored snapshots. An older one, or none, stands in for one that is corrupt.
    pub(super) async fn open(log: &Log) -> (Snapshots, Latest) {
        let mut latest = Latest::new();
        if let Err(error) = read(log, &mut latest).await {
            tracing::error!(%error, "cannot read all producer snapshots; rebuilding them from the records");
        }
        let writer = Writer { log: log.clone(), latest: latest.clone(), stored_bytes: None, rewritten: 0 };
        (Snapshots { writer: Mutex::new(writer), wanted: Notify::new() }, latest)
    }

    pub(super) async fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().await
    }
}

fn size(snapshot: &StateSnapshot) -> usize {
    snapshot.bytes.len() + RECORD_OVERHEAD
}

impl Writer {
    pub(super) async fn write(
        &mut self,
        mut changes: Vec<(Partition, StateSnapshot)>,
    ) -> Result<(), ControlError> {
        self.latest.extend(changes.iter().map(|change| (change.0.id(), change.clone())));
        let live_bytes: usize = self.latest.values().map(|(_, snapshot)| size(snapshot)).sum();
        let grown = self.stored_bytes.map(|bytes| changes.iter().fold(bytes, |sum, it| sum + size(&it.1)));
        // Deleted replicas count as live until a rewrite, so short-lived ones never cause one by their bytes.
        let has_doubled = self.latest.len() > 2 * self.rewritten;
        let grown = grown.filter(|bytes| *bytes <= GROWTH_MAX * live_bytes && !has_doubled);
        if grown.is_none() {
            self.latest.retain(|id, (it, _)| self.log.partition(it.name()).is_ok_and(|it| it.id() == *id));
            changes = self.latest.values().cloned().collect();
            self.rewritten = changes.len();
        }
        let partition = match self.log.partition(PARTITION) {
            Ok(partition) => partition,
            Err(_) => self.log.start_create(PARTITION, PartitionConfig::default()).await?,
        };
        let part_bytes = PART_BYTES_MAX.min(self.log.limits().batch_bytes_max / 4) as usize;
        let records = changes.iter().flat_map(|(replica, snapshot)| {
            let (index, rest) = split_snapshot(snapshot);
            let index = records(replica, INDEX_SUFFIX, &index, part_bytes);
            index.into_iter().chain(records(replica, "", &rest, part_bytes))
        });
        let (tickets, mut results) = (Vec::from_iter(records.map(|it| partition.append(it))), Vec::new());
        // Every ticket is awaited: the failure of a dropped one would refuse later appends.
        for ticket in tickets {
            results.push(ticket.await);
        }
        let appended = results.into_iter().collect::<Result<Vec<_>, _>>()?;
        if let Some(first) = appended.first().filter(|_| grown.is_none()) {
            partition.trim(first.base_offset).await?;
        }
        self.stored_bytes = grown.or(Some(live_bytes));
        Ok(())
    }
}

fn records(replica: &Partition, suffix: &str, snapshot: &StateSnapshot, part_bytes: usize) -> Vec<Record> {
    let (len, crc) = (snapshot.bytes.len(), crc32c::crc32c(&snapshot.bytes));
    let record = |position: usize| {
        let mut key = Vec::new();
        key.put_u32_le(replica.id().0);
        [snapshot.end.0, position as u64, len as u64].into_iter().for_each(|number| key.put_u64_le(number));
        key.put_u32_le(crc);
        key.put_slice(replica.name().as_bytes());
        key.put_slice(suffix.as_bytes());
        Record::new(snapshot.bytes.slice(position..len.min(position + part_bytes))).with_key(key)
    };
    (0..len).step_by(part_bytes).map(record).collect()
}

async fn read(log: &Log, latest: &mut Latest) -> Result<(), FetchError> {
    let Ok(partition) = log.partition(PARTITION) else { return Ok(()) };
    let Some(marks) = partition.watermarks().await else { return Ok(()) };
    let (mut next, mut bytes) = (marks.log_start(), Vec::new());
    let mut index: Option<(PartitionId, StateSnapshot)> = None;
    while next < marks.flushed() {
        let fetched = match fetch(&partition, next).await {
            Err(error) if error.is_corrupt() => {
                tracing::error!(%error, "skipping corrupt producer snapshots");
                Fetched {
                    next: end_of_corruption(&partition, next, marks.flushed()).await,
                    ..Fetched::default()
                }
            }
            fetched => fetched?,
        };
        next = fetched.next;
        for record in fetched.batches.iter().flat_map(|batch| batch.records()).flatten() {
            let (key, part) = (record.key().unwrap_or_default(), record.value().unwrap_or_default());
            let index_key = key.strip_suffix(INDEX_SUFFIX.as_bytes());
            let Some((replica, mut snapshot)) = assemble(log, index_key.unwrap_or(key), part, &mut bytes)
            else {
                continue;
            };
            if index_key.is_some() {
                index = Some((replica.id(), snapshot));
                continue;
            }
            if let Some((_, index)) =
                index.take().filter(|(id, it)| (*id, it.end) == (replica.id(), snapshot.end))
            {
                snapshot.bytes = [&index.bytes[..], &snapshot.bytes[..]].concat().into();
            }
            latest.insert(replica.id(), (replica, snapshot));
        }
    }
    Ok(())
}

/// Adds a part to `bytes`. Returns the snapshot that it completes, if the replica still exists.
fn assemble(
    log: &Log,
    mut key: &[u8],
    part: &[u8],
    bytes: &mut Vec<u8>,
) -> Option<(Partition, StateSnapshot)> {
    let (id, end) = (key.try_get_u32_le().ok()?, key.try_get_u64_le().ok()?);
    let (position, len, crc) =
        (key.try_get_u64_le().ok()?, key.try_get_u64_le().ok()?, key.try_get_u32_le().ok()?);
    if position == 0 {
        bytes.clear();
    }
    bytes.extend_from_slice(part);
    let replica = log.partition(str::from_utf8(key).ok()?).ok().filter(|found| found.id().0 == id)?;
    let is_whole = bytes.len() as u64 == len && crc32c::crc32c(bytes) == crc;
    is_whole.then(|| (replica, StateSnapshot::new(Offset(end), std::mem::take(bytes).into())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::open_engine;

    #[tokio::test]
    async fn snapshots_of_deleted_replicas_leave_the_memory_and_the_disk() {
        let (_dir, engine) = open_engine();
        let (snapshots, _) = Snapshots::open(&engine).await;
        let mut writer = snapshots.writer().await;
        for number in 0..12 {
            let replica = engine.create(&format!("topics/t{number}/0"), PartitionConfig::default()).unwrap();
            let snapshot = crate::producers::Producers::default().encode();
            writer.write(vec![(replica.clone(), snapshot)]).await.unwrap();
            if number > 0 {
                engine.delete(replica.name()).unwrap();
            }
        }
        let stored = engine.partition(PARTITION).unwrap().watermarks().await.unwrap();
        assert!(writer.latest.len() <= 4);
        assert!(stored.log_end().0 - stored.log_start().0 <= 4);
        assert_eq!(Snapshots::open(&engine).await.1.len(), 1, "the first replica keeps its snapshot");
    }
}
