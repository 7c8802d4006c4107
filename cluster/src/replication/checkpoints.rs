//! Stores the high watermarks of a node's replicas in a partition of its own, off the path of any write.
//!
//! That partition's end grows while the node commits anything, and the node reports it to the controller. A
//! node that registers with a lower end has been restored from an older copy of its directory.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use serde::{Deserialize, Serialize};
use thalweg::{
    AppendError, FetchOptions, LeaderEpoch, Log, Offset, Partition, PartitionConfig, PartitionId, Record,
    Replica, ReplicaError,
};

use crate::image::PartitionKey;
use crate::replication::ReplicationConfig;

/// An upper bound on the size of one record in a batch.
const RECORD_BYTES: usize = 128;
/// Each record delays the next write by this much, which bounds the cost of many busy partitions.
const PAUSE_PER_RECORD: Duration = Duration::from_micros(200);
/// The partition is rewritten once it has this many records for each replica.
const RECORDS_PER_REPLICA_MAX: usize = 32;

/// What a node stores about one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// A replica that is copied again gets another id, so the checkpoint does not apply to it.
    pub replica: PartitionId,
    pub epoch: LeaderEpoch,
    pub high_watermark: Offset,
    /// The incarnation that shut down cleanly while the replica had all that it ever acknowledged.
    pub closed_by: Option<u64>,
}

type Table = BTreeMap<PartitionKey, Checkpoint>;

enum Phase {
    Loading(BoxFuture<'static, (Table, Offset)>),
    Idle,
    Writing(BoxFuture<'static, Result<Offset, ReplicaError>>),
}

pub(super) struct Checkpoints {
    log: Log,
    name: &'static str,
    interval: Duration,
    phase: Phase,
    /// What earlier starts have stored, as far as it has not been adopted.
    loaded: Table,
    table: Table,
    changed: BTreeSet<PartitionKey>,
    /// The records that may still be appended before the whole table is written.
    room: usize,
    due: Duration,
    end: Offset,
}

impl Checkpoints {
    pub(super) fn open(log: Log, config: &ReplicationConfig) -> Checkpoints {
        Checkpoints {
            phase: Phase::Loading(load(log.partition(config.checkpoints_name).ok()).boxed()),
            log,
            name: config.checkpoints_name,
            interval: config.checkpoint_interval,
            loaded: Table::new(),
            table: Table::new(),
            changed: BTreeSet::new(),
            room: 0,
            due: Duration::ZERO,
            end: Offset(0),
        }
    }

    /// The durable end of the partition. None until it is loaded.
    pub(super) fn end(&self) -> Option<u64> {
        (!matches!(self.phase, Phase::Loading(_))).then_some(self.end.0)
    }

    pub(super) fn get(&self, key: PartitionKey) -> Option<Checkpoint> {
        self.table.get(&key).copied()
    }

    /// Notes a high watermark. The replica must match the leader of `epoch`, and be flushed that far.
    pub(super) fn set(
        &mut self,
        key: PartitionKey,
        replica: &Replica,
        epoch: LeaderEpoch,
        high_watermark: Offset,
    ) {
        let checkpoint =
            Checkpoint { replica: replica.partition().id(), epoch, high_watermark, closed_by: None };
        if self.table.insert(key, checkpoint) != Some(checkpoint) {
            self.changed.insert(key);
        }
    }

    /// Keeps the stored checkpoint of a replica that the node still has. The others are not written again.
    pub(super) fn adopt(&mut self, key: PartitionKey) -> Option<Checkpoint> {
        self.loaded.remove(&key).map(|stored| *self.table.entry(key).or_insert(stored))
    }

    pub(super) fn remove(&mut self, key: PartitionKey) {
        self.table.remove(&key);
    }

    /// Handles the engine's completed reads and writes.
    pub(super) fn poll(&mut self, waker: &mut Context<'_>) {
        match &mut self.phase {
            Phase::Idle => {}
            Phase::Loading(loading) => {
                let Poll::Ready(loaded) = loading.poll_unpin(waker) else { return };
                (self.loaded, self.end) = loaded;
            }
            Phase::Writing(writing) => match writing.poll_unpin(waker) {
                Poll::Pending => return,
                Poll::Ready(Ok(end)) => self.end = self.end.max(end),
                Poll::Ready(Err(error)) => {
                    tracing::warn!(%error, "cannot store the high watermarks; retrying");
                    self.changed.extend(self.table.keys());
                }
            },
        }
        self.phase = Phase::Idle;
    }

    /// Starts to write the changes, if that is due. Returns when to call again.
    pub(super) fn store(&mut self, waker: &mut Context<'_>, now: Duration) -> Option<Duration> {
        if self.deadline().is_some_and(|due| due <= now) {
            self.due = now + self.interval + PAUSE_PER_RECORD * self.changed.len() as u32;
            self.phase = Phase::Writing(self.write());
            self.poll(waker);
        }
        self.deadline()
    }

    fn deadline(&self) -> Option<Duration> {
        (matches!(self.phase, Phase::Idle) && !self.changed.is_empty()).then_some(self.due)
    }

    /// Writes the table a last time, with the mark of a clean shutdown on the replicas that are proven.
    pub(super) fn close(
        &mut self,
        incarnation: u64,
        proven: &BTreeSet<PartitionKey>,
    ) -> BoxFuture<'static, ()> {
        self.table
            .iter_mut()
            .for_each(|(key, it)| it.closed_by = proven.contains(key).then_some(incarnation));
        self.room = 0;
        let (phase, last) = (std::mem::replace(&mut self.phase, Phase::Idle), self.write());
        Box::pin(async move {
            if let Phase::Writing(writing) = phase {
                // The whole table follows, so a failure of this write loses nothing.
                let _ = writing.await;
            }
            if let Err(error) = last.await {
                tracing::warn!(%error, "could not store the high watermarks before shutting down");
            }
        })
    }

    fn write(&mut self) -> BoxFuture<'static, Result<Offset, ReplicaError>> {
        let mut keys = std::mem::take(&mut self.changed);
        self.room = self.room.saturating_sub(keys.len());
        let is_whole = self.room == 0;
        if is_whole {
            keys.extend(self.table.keys());
            self.room = RECORDS_PER_REPLICA_MAX * keys.len();
        }
        let entries = Vec::from_iter(keys.into_iter().filter_map(|key| Some((key, self.get(key)?))));
        let (log, name) = (self.log.clone(), self.name);
        Box::pin(async move {
            let partition = match log.partition(name) {
                Ok(partition) => partition,
                Err(_) => log.start_create(name, PartitionConfig::default()).await?,
            };
            let batches = entries.chunks((log.limits().batch_bytes_max as usize / RECORD_BYTES).max(1));
            let tickets = Vec::from_iter(
                batches.map(|batch| partition.append(Vec::from_iter(batch.iter().map(encode)))),
            );
            let appended = try_join_all(tickets).await?;
            if let Some(first) = appended.first().filter(|_| is_whole) {
                partition.trim(first.base_offset).await?;
            }
            Ok(appended.last().map_or(Offset(0), |last| last.end_offset()))
        })
    }
}

fn encode(entry: &(PartitionKey, Checkpoint)) -> Record {
    Record::new(postcard::to_vec(entry).expect("a checkpoint consists of numbers"))
}

/// Every checkpoint is a lower bound, so a node can do without those that are corrupt.
async fn load(partition: Option<Partition>) -> (Table, Offset) {
    let (mut table, mut end) = (Table::new(), Offset(0));
    if let Some(partition) = partition
        && let Err(error) = read(&partition, &mut table, &mut end).await
    {
        tracing::warn!(%error, "cannot read all stored high watermarks; continuing without them");
    }
    (table, end)
}

async fn read(
    partition: &Partition,
    table: &mut Table,
    end: &mut Offset,
) -> Result<(), Box<dyn std::error::Error>> {
    let info = partition.describe().await.ok_or(AppendError::Closed)?;
    let mut next = info.log_start;
    *end = info.flushed;
    while next < *end {
        let fetched =
            thalweg::internal::retry_fetch(|| partition.fetch(next, FetchOptions::default())).await?;
        for record in fetched.batches.iter().flat_map(|batch| batch.records()) {
            let (key, checkpoint) = postcard::from_bytes(record?.value().unwrap_or_default())
                .map_err(|error| format!("a checkpoint cannot be decoded: {error:?}"))?;
            table.insert(key, checkpoint);
        }
        next = fetched.next.max(next.plus(1));
    }
    Ok(())
}

#[test]
fn a_checkpoint_has_the_documented_bytes() {
    let (replica, epoch, high_watermark) = (PartitionId(4), LeaderEpoch(3), Offset(300));
    let entry = (PartitionKey::new(9, 6), Checkpoint { replica, epoch, high_watermark, closed_by: Some(7) });
    let bytes = [9, 6, 4, 3, 0xac, 2, 1, 7];
    assert_eq!(encode(&entry).value.unwrap(), bytes[..]);
    assert_eq!(postcard::from_bytes(&bytes), Ok(entry));
}
