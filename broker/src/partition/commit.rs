//! What commits a partition's records.

use std::pin::Pin;
use std::task::{Context, Poll};

use kafka_protocol::ResponseError;
use thalweg::{
    Ack, AppendOptions, AppendResult, Batch, FetchOptions, LeaderEpoch, Offset, Partition, ReplicaInfo,
    Ticket, WriteResult,
};
use thalweg_cluster::replication::Leadership;
use thalweg_remote::modes::WalPartition;

use crate::errors;

#[derive(Debug)]
pub(crate) enum Commit {
    /// The local disk.
    Local(Partition),
    /// The in-sync replicas of a cluster.
    Replicas(Leadership),
    /// The object store.
    Store(WalPartition),
}

impl Commit {
    pub(super) fn log(&self) -> &Partition {
        match self {
            Commit::Local(log) => log,
            Commit::Replicas(leadership) => leadership.partition(),
            Commit::Store(wal) => wal.partition(),
        }
    }

    pub(super) fn is_on_disk(&self) -> bool {
        !matches!(self, Commit::Store(wal) if !wal.is_on_disk())
    }

    /// The epoch that its batches carry, and the offset at which that began.
    pub(super) fn epoch(&self) -> (LeaderEpoch, Offset) {
        match self {
            Commit::Local(_) => (LeaderEpoch(0), Offset(0)),
            Commit::Replicas(leadership) => (leadership.epoch(), leadership.epoch_start()),
            Commit::Store(wal) => (wal.epoch(), wal.epoch_start()),
        }
    }

    pub(super) async fn describe_replica(&self) -> Option<ReplicaInfo> {
        match self {
            Commit::Local(_) => None,
            Commit::Replicas(leadership) => leadership.replica().describe().await,
            Commit::Store(wal) => wal.replica().describe().await,
        }
    }

    /// It becomes true before anything of a later epoch reaches the log.
    pub(super) fn has_ended(&self) -> bool {
        match self {
            Commit::Local(_) => false,
            Commit::Replicas(leadership) => leadership.has_ended(),
            Commit::Store(wal) => wal.has_ended(),
        }
    }

    /// A lower bound of the high watermark, which the engine learns a moment later. None while the high
    /// watermark may be lower than what an earlier leader has reported (KIP-207).
    pub(super) fn confirmed(&self) -> Option<Offset> {
        match self {
            Commit::Local(_) => Some(Offset(0)),
            Commit::Replicas(leadership) => leadership.high_watermark(),
            Commit::Store(wal) => Some(wal.high_watermark()),
        }
    }

    /// Whether an append should wait for [`room`](Self::room).
    pub(super) fn should_wait(&self) -> bool {
        matches!(self, Commit::Store(wal) if wal.should_wait())
    }

    pub(super) fn is_full(&self) -> bool {
        matches!(self, Commit::Store(wal) if wal.is_full())
    }

    pub(super) async fn room(&self) {
        if let Commit::Store(wal) = self {
            wal.room().await;
        }
    }

    /// Appends a batch, at exactly `expected_offset` if that is given.
    pub(super) fn append(&self, batch: Batch, expected_offset: Option<Offset>, ack: Ack) -> Write {
        match (self, expected_offset) {
            (Commit::Local(log), _) => {
                Write::Plain(log.append_with(batch, AppendOptions { ack, expected_offset }))
            }
            (Commit::Replicas(leadership), Some(at)) => Write::Replica(leadership.append_at(at, batch)),
            (Commit::Replicas(leadership), None) => Write::Replica(leadership.append(batch)),
            (Commit::Store(wal), at) => {
                wal.append(batch, at).map_or_else(|it| Write::Refused(errors::of_wal(&it)), Write::Replica)
            }
        }
    }

    /// Resolves when the record at `last` is committed. It has no timeout.
    pub(super) async fn committed(&self, last: Offset) -> Result<(), ResponseError> {
        let not_leader = ResponseError::NotLeaderOrFollower;
        match self {
            Commit::Local(log) => {
                let options = FetchOptions { bytes_max: 1, wait: true, ..FetchOptions::default() };
                log.fetch(last, options).await.map(drop).map_err(|error| errors::of_fetch(&error))
            }
            Commit::Replicas(leadership) => leadership.committed(last.plus(1)).await.map_err(|_| not_leader),
            Commit::Store(wal) => wal.committed(last.plus(1)).await.map_err(|_| not_leader),
        }
    }
}

/// A batch on its way into this node's log.
pub(super) enum Write {
    Plain(Ticket<AppendResult>),
    Replica(Ticket<WriteResult>),
    Refused(ResponseError),
}

/// Resolves to the base offset.
impl Future for Write {
    type Output = Result<Offset, ResponseError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let failed = |error: &dyn std::error::Error| tracing::debug!(%error, "an append failed");
        match self.get_mut() {
            Write::Plain(ticket) => Pin::new(ticket).poll(context).map(|result| {
                let result = result.inspect_err(|error| failed(error));
                result.map(|appended| appended.base_offset).map_err(|error| errors::of_append(&error))
            }),
            Write::Replica(ticket) => Pin::new(ticket).poll(context).map(|result| {
                let result = result.inspect_err(|error| failed(error));
                result.map(|offsets| offsets[0].start).map_err(|error| errors::of_replica(&error))
            }),
            Write::Refused(error) => Poll::Ready(Err(*error)),
        }
    }
}
