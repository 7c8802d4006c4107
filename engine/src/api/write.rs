//! Builds a write to a replica, and sends one or several of them to their shard.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::api::partition::{Partition, ShardLink};
use crate::api::ticket::Ticket;
use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::mailbox::Request;
use crate::mailbox::append::AppendError;
use crate::mailbox::content::Content;
use crate::mailbox::priority::Priority;
use crate::mailbox::request::{ControlError, Part};
use crate::mailbox::write::{Framing, Removal, ReplicaError, ReplicaOps, WriteRequest, WriteResult};
use crate::record::{BATCH_HEADER_BYTES, Batch, BatchHeader, BatchKind, BatchView};
use crate::wal::replica::REPLICA_CONTROL_BYTES;

/// Changes to one [`Replica`](crate::Replica) that are stored together or not at all, with one sync. Whatever
/// the order of the calls, it truncates or resets first, then appends, then raises the high watermark.
///
/// Each append stays a batch of its own. A write without changes only fences earlier epochs, and resolves
/// when the writes before it are durable.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// let replica = engine.create_replica("orders", PartitionConfig::default(), None).wait()?;
/// let write = replica.write(LeaderEpoch(1)).append("a").append("b").set_high_watermark(Offset(1));
/// assert_eq!(write.submit().wait()?, [Offset(0)..Offset(2)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a write does nothing until it is submitted"]
pub struct ReplicaWrite {
    link: ShardLink,
    ops: ReplicaOps,
}

impl ReplicaWrite {
    pub(super) fn new(partition: &Partition, epoch: LeaderEpoch) -> ReplicaWrite {
        let ops = ReplicaOps {
            partition: partition.id,
            epoch,
            version: None,
            removal: None,
            batches: SmallVec::new(),
            high_watermark: Offset(0),
            priority: None,
        };
        ReplicaWrite { link: partition.link.clone(), ops }
    }

    /// Refuses the write unless the replica is at this [version](crate::detail::ReplicaInfo::version). Each
    /// accepted write adds one, so in a pipeline of writes none is stored after one that was refused.
    pub fn if_version(mut self, version: u64) -> ReplicaWrite {
        self.ops.version = Some(version);
        self
    }

    /// Removes the records from `end` on, if there are any. `end` must be the start of a batch, and not below
    /// the high watermark. The shard's later requests wait until the replica's earlier writes are durable.
    pub fn truncate(mut self, end: Offset) -> ReplicaWrite {
        self.ops.removal = Some(Removal::Truncate(end));
        self
    }

    /// Removes all records, and continues the log at `start`, which must not be below the high watermark.
    pub fn reset(mut self, start: Offset) -> ReplicaWrite {
        self.ops.removal = Some(Removal::Reset(start));
        self
    }

    /// Appends a batch at the end, in the write's epoch.
    pub fn append(self, batch: impl Into<Batch>) -> ReplicaWrite {
        let framing = Framing::Own(self.ops.epoch);
        self.push(None, batch.into(), framing)
    }

    /// Appends a batch of `epoch`, which may be older than the write's, if it gets exactly `offset`.
    pub fn append_at(self, offset: Offset, epoch: LeaderEpoch, batch: impl Into<Batch>) -> ReplicaWrite {
        self.push(Some(offset), batch.into(), Framing::Own(epoch))
    }

    /// Appends another replica's batch with its offsets, epoch and timestamps, if it starts at the end.
    pub fn append_copy(self, batch: &BatchView) -> ReplicaWrite {
        self.push_copy(*batch.header(), batch.body_bytes())
    }

    /// Appends `span` offsets of `epoch` without records, if `offset` is the end: for what compaction has
    /// removed from the replica that is being copied. Ordinary readers pass over it, and compaction drops it.
    pub fn append_gap(self, offset: Offset, epoch: LeaderEpoch, span: u32) -> ReplicaWrite {
        let header = BatchHeader {
            crc: 0,
            len: BATCH_HEADER_BYTES as u32,
            partition: self.ops.partition,
            leader_epoch: epoch,
            base_offset: offset,
            offset_span: span,
            record_count: 0,
            base_timestamp_ms: -1,
            max_timestamp_ms: -1,
            spread: Default::default(),
            kind: BatchKind::Records,
        };
        self.push_copy(header, Bytes::new())
    }

    /// As [`Replica::set_high_watermark`](crate::Replica::set_high_watermark), in order with the writes.
    pub fn set_high_watermark(mut self, offset: Offset) -> ReplicaWrite {
        self.ops.high_watermark = offset;
        self
    }

    /// Gives the write at least this priority on a full disk, for a write that a trim will follow. Writes
    /// that are submitted together get the highest of their priorities.
    pub fn with_priority(mut self, priority: Priority) -> ReplicaWrite {
        self.ops.priority = Some(priority);
        self
    }

    /// The most bytes it takes in a commit group: what `limits.batch_bytes_max` is compared with.
    #[must_use]
    pub fn encoded_len_max(&self) -> u64 {
        self.ops.bytes_max()
    }

    /// Sends the write. The ticket resolves when it is durable. A caller that drops the ticket misses a
    /// refusal.
    pub fn submit(self) -> Ticket<WriteResult> {
        send_write(&self.link, None, vec![self.ops])
    }

    /// Sends writes to different replicas of one shard. All of them are stored, or none, also after a crash.
    /// Together they may take `limits.batch_bytes_max`.
    pub fn submit_all(writes: impl IntoIterator<Item = ReplicaWrite>) -> Ticket<WriteResult> {
        let mut writes = writes.into_iter();
        let Some(ReplicaWrite { link, ops }) = writes.next() else { return Ticket::ready(Ok(Vec::new())) };
        let mut replicas = vec![ops];
        for write in writes {
            if !Arc::ptr_eq(&write.link.mailbox, &link.mailbox) {
                let (first, other) = (replicas[0].partition, write.ops.partition);
                let reason = format!("partitions {first} and {other} are not on the same shard");
                return Ticket::ready(Err(ReplicaError::Invalid(reason)));
            }
            replicas.push(write.ops);
        }
        send_write(&link, None, replicas)
    }

    fn push_copy(self, header: BatchHeader, bytes: Bytes) -> ReplicaWrite {
        // A control batch has no offsets, so it is refused as empty.
        let count = if header.kind == BatchKind::Control { 0 } else { header.offset_span };
        let batch = Batch::Opaque { bytes, count, max_timestamp_ms: header.max_timestamp_ms };
        self.push(Some(header.base_offset), batch, Framing::Copied(Box::new(header)))
    }

    fn push(mut self, expected: Option<Offset>, batch: Batch, framing: Framing) -> ReplicaWrite {
        let (partition, bytes_max) = (self.ops.partition, batch.encoded_len_max());
        self.ops
            .batches
            .push((Part { partition, batch: Content::Batch(batch), expected, bytes_max }, framing));
        self
    }
}

/// Checks what needs no state. Returns the most bytes that the write takes.
fn check_shape(replicas: &[ReplicaOps], limit: u32) -> Result<u64, ReplicaError> {
    let mut ids: SmallVec<PartitionId, 4> = replicas.iter().map(|ops| ops.partition).collect();
    ids.sort_unstable();
    if let Some(pair) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(ReplicaError::Invalid(format!("partition {} is in one write twice", pair[0])));
    }
    let mut size = 0;
    for ops in replicas {
        let partition = ops.partition;
        if ops.batches.iter().any(|(part, _)| part.batch.count() == 0) {
            return Err(AppendError::EmptyBatch(partition).into());
        }
        if let Some(Removal::Reset(wanted)) = ops.removal
            && wanted > Offset::BEGIN_MAX
        {
            return Err(ControlError::BeginsTooLate { partition, wanted, limit: Offset::BEGIN_MAX }.into());
        }
        size += ops.bytes_max();
        if size > u64::from(limit) {
            return Err(AppendError::BatchTooLarge { partition, size, limit }.into());
        }
    }
    // Even a write that stores nothing counts against the queue's limits.
    Ok(size.max(REPLICA_CONTROL_BYTES))
}

pub(super) fn send_write(
    link: &ShardLink,
    replicate: Option<PartitionId>,
    replicas: Vec<ReplicaOps>,
) -> Ticket<WriteResult> {
    let checked = link.mailbox.check_process().and_then(|()| link.mailbox.check_backlog());
    let checked = checked.and(link.mailbox.check_held(replicas.iter().map(|it| it.partition)));
    let checked = checked.map_err(ReplicaError::from);
    let budget = match checked.and_then(|()| check_shape(&replicas, link.limits.batch_bytes_max)) {
        Ok(budget) => budget,
        Err(error) => return Ticket::ready(Err(error)),
    };
    let slot = link.write_pool.take();
    let request = Request::Write(WriteRequest { replicate, replicas, budget, slot: slot.clone() });
    Ticket::send(&link.mailbox, slot, Some(link.write_pool.clone()), request)
}
