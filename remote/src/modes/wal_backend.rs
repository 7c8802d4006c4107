//! What commits a partition's records.

use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use thalweg::detail::WriteResult;
use thalweg::internal::PartitionExt;
use thalweg::{
    AppendOptions, AppendResult, Batch, FetchError, FetchOptions, LeaderEpoch, Offset, Partition,
    PartitionConfig, Replica, ReplicaError, Ticket,
};
use tokio::sync::Mutex;

use crate::wal::{WalError, WalPartition};

/// What an acknowledgement promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Durability {
    /// All that the mode offers. Readers see the records from then on.
    #[default]
    Committed,
    /// For a hybrid partition, only the local disk. In the other modes it equals `Committed`.
    Local,
}

/// Where a batch is when its [write](WalBackend::write) has resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteGuarantee {
    /// It is committed.
    Committed,
    /// It is on this machine's disk, and is committed later.
    Disk,
    /// It is in memory only, which is not worth an acknowledgement.
    Memory,
}

/// Whether a [`WalBackend`] has room for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Admission {
    /// It has.
    Open,
    /// It is likely to have soon: wait until it is [ready](WalBackend::ready).
    Wait,
    /// A write would fail.
    Full,
}

/// A [write](WalBackend::write) in flight. It resolves to the batch's offsets.
#[must_use = "the write has succeeded only when this resolves without an error"]
pub struct Written(Source);

/// The engine's tickets are not boxed, because every produce request has one.
enum Source {
    Append(Ticket<AppendResult>),
    Replica(Ticket<WriteResult>),
    /// The lock only makes it `Sync`.
    Other(Mutex<BoxFuture<'static, Result<Range<Offset>, WalError>>>),
}

impl Written {
    /// The outcome of a write that has begun. The write must go on if this is dropped.
    pub fn new(outcome: impl Future<Output = Result<Range<Offset>, WalError>> + Send + 'static) -> Written {
        Written(Source::Other(Mutex::new(Box::pin(outcome))))
    }
}

impl From<Ticket<AppendResult>> for Written {
    fn from(ticket: Ticket<AppendResult>) -> Written {
        Written(Source::Append(ticket))
    }
}

/// The write must be one of a single replica.
impl From<Ticket<WriteResult>> for Written {
    fn from(ticket: Ticket<WriteResult>) -> Written {
        Written(Source::Replica(ticket))
    }
}

impl Future for Written {
    type Output = Result<Range<Offset>, WalError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Source::Append(ticket) => ticket.poll_unpin(context).map(|appended| {
                Ok(appended.map(|at| at.base_offset..at.end_offset()).map_err(ReplicaError::from)?)
            }),
            Source::Replica(ticket) => ticket.poll_unpin(context).map(|offsets| Ok(offsets?[0].clone())),
            Source::Other(outcome) => outcome.get_mut().poll_unpin(context),
        }
    }
}

/// Commits the records of one partition. The futures need a tokio runtime, and have no timeout.
///
/// The records are in an engine's [`Partition`], from which readers get those below its high watermark. The
/// provided methods are right for a partition that commits to its own disk. A backend that commits elsewhere
/// too writes to a [`Replica`], and raises its high watermark.
pub trait WalBackend: Send + Sync + 'static {
    /// The partition, for readers.
    fn partition(&self) -> &Partition;

    /// Commits all earlier writes without further delay.
    fn flush(&self) -> BoxFuture<'_, Result<(), WalError>>;

    /// Begins to write a batch. Batches get their offsets in the order of the calls. With an expected offset,
    /// a batch that would get another is refused.
    fn write(&self, batch: Batch, options: AppendOptions) -> Written {
        self.partition().prepare(batch).with_options(options).submit().into()
    }

    /// What a write has achieved when it resolves.
    fn guarantee(&self) -> WriteGuarantee {
        WriteGuarantee::Committed
    }

    /// Resolves when the records before `end` are committed.
    fn committed(&self, end: Offset) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(is_readable(self.partition().clone(), end))
    }

    /// Writes a batch, and resolves to its offsets when it is as durable as `until` says.
    fn append(&self, batch: Batch, until: Durability) -> BoxFuture<'static, Result<Range<Offset>, WalError>> {
        let (written, partition) = (self.write(batch, AppendOptions::default()), self.partition().clone());
        let is_enough = is_enough(self.guarantee(), until);
        Box::pin(async move {
            let offsets = written.await?;
            if is_enough { Ok(offsets) } else { is_readable(partition, offsets.end).await.map(|()| offsets) }
        })
    }

    /// Whether it has room for a write now.
    fn admission(&self) -> Admission {
        Admission::Open
    }

    /// Waits for room, for as long as that is likely to come.
    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// False if a write could not be committed at present, as when replicas are missing.
    fn can_commit(&self) -> bool {
        true
    }

    /// A lower bound of the high watermark, which the engine learns a moment later. None while the high
    /// watermark may be lower than what an earlier writer has reported.
    fn high_watermark(&self) -> Option<Offset> {
        Some(Offset(0))
    }

    /// The leader epoch that its batches carry, and the offset at which that began.
    fn epoch(&self) -> (LeaderEpoch, Offset) {
        (LeaderEpoch(0), Offset(0))
    }

    /// Whether it takes no more writes. It becomes true before a later writer's batch reaches the partition.
    fn has_ended(&self) -> bool {
        false
    }

    /// The partition as a replica, if it is one.
    fn replica(&self) -> Option<&Replica> {
        None
    }
}

fn is_enough(guarantee: WriteGuarantee, until: Durability) -> bool {
    guarantee == WriteGuarantee::Committed || (guarantee, until) == (WriteGuarantee::Disk, Durability::Local)
}

/// Resolves when the high watermark has reached `end`.
async fn is_readable(partition: Partition, end: Offset) -> Result<(), WalError> {
    let Some(last) = end.0.checked_sub(1) else { return Ok(()) };
    let options = FetchOptions { bytes_max: 0, wait: true, ..FetchOptions::default() };
    match partition.fetch_within(Offset(last), options).await {
        Ok(_) | Err(FetchError::TooLarge { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The disk's WAL.
impl WalBackend for Partition {
    fn partition(&self) -> &Partition {
        self
    }

    fn flush(&self) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(async {
            // A change of settings is ordered with the appends, and resolves when it is durable.
            Ok(self.configure(PartitionConfig::default()).await.map(drop)?)
        })
    }
}

/// The object WAL.
impl WalBackend for WalPartition {
    fn partition(&self) -> &Partition {
        WalPartition::partition(self)
    }

    fn flush(&self) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(WalPartition::flush(self))
    }

    fn write(&self, batch: Batch, options: AppendOptions) -> Written {
        let ticket = WalPartition::append(self, batch, options.expected_offset);
        ticket.map_or_else(|error| Written::new(async { Err(error) }), Written::from)
    }

    fn guarantee(&self) -> WriteGuarantee {
        if self.is_on_disk() { WriteGuarantee::Disk } else { WriteGuarantee::Memory }
    }

    fn committed(&self, end: Offset) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(WalPartition::committed(self, end))
    }

    /// Unlike a reader, it learns when the partition is fenced.
    fn append(&self, batch: Batch, until: Durability) -> BoxFuture<'static, Result<Range<Offset>, WalError>> {
        let (written, partition) = (self.write(batch, AppendOptions::default()), self.clone());
        Box::pin(async move {
            let offsets = written.await?;
            if !is_enough(partition.guarantee(), until) {
                partition.committed(offsets.end).await?;
            }
            Ok(offsets)
        })
    }

    fn admission(&self) -> Admission {
        match self.is_full() {
            false => Admission::Open,
            true if self.should_wait() => Admission::Wait,
            true => Admission::Full,
        }
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.room())
    }

    fn high_watermark(&self) -> Option<Offset> {
        Some(WalPartition::high_watermark(self))
    }

    fn epoch(&self) -> (LeaderEpoch, Offset) {
        (WalPartition::epoch(self), self.epoch_start())
    }

    fn has_ended(&self) -> bool {
        WalPartition::has_ended(self)
    }

    fn replica(&self) -> Option<&Replica> {
        Some(WalPartition::replica(self))
    }
}
