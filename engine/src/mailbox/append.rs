//! The acknowledgement levels, the result and the errors of an append.

use std::sync::Arc;

use crate::ids::{Offset, PartitionId, ShardId};

/// When an append is acknowledged.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.prepare("buy 5").ack(Ack::Accepted).wait()?; // a crash may still lose it
/// orders.flush().wait()?; // now it is durable
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Ack {
    /// When a completed sync covers every byte of it: it survives a power cut.
    #[default]
    Flushed,
    /// When it has its offset. It is durable within two commits, and until then a crash may lose it.
    ///
    /// It waits for a write in flight only on a replica, after a request that is not a plain append, or while
    /// `group.linger_us`, backpressure or a full group delays appends. A
    /// [conflict](crate::PreparedAppend::at) waits too.
    Accepted,
}

/// The offsets that an append was given.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let appended = orders.append_blocking([Record::new("buy 5"), Record::new("sell 2")])?;
/// assert_eq!(appended.base_offset..appended.end_offset(), Offset(0)..Offset(2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Appended {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// The number of records.
    pub count: u32,
}

impl Appended {
    /// The offset after the last record.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.base_offset.plus(u64::from(self.count))
    }
}

/// Why an append was not acknowledged.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// match orders.prepare("buy 5").at(Offset(7)).wait() {
///     Ok(appended) => println!("durable at {}", appended.base_offset),
///     Err(AppendError::UnexpectedOffset { actual, .. }) => println!("the partition ends at {actual}"),
///     Err(error) if error.is_retryable() => println!("not stored; retry with backoff"),
///     Err(error) => return Err(error.into()),
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum AppendError {
    /// The partition does not exist, or was deleted.
    #[error("partition {0} does not exist")]
    NoSuchPartition(PartitionId),
    /// The batch is larger than `limits.batch_bytes_max`.
    #[error(
        "partition {partition}: a batch of up to {size} B is over the limit of {limit} B \
         (limits.batch_bytes_max, half of an appender's buffer, or wal.file_bytes for an atomic append \
         across shards)"
    )]
    BatchTooLarge {
        /// The partition.
        partition: PartitionId,
        /// The batch's maximum encoded size, bytes.
        size: u64,
        /// The limit.
        limit: u32,
    },
    /// The batch has no records.
    #[error("partition {0}: the batch is empty")]
    EmptyBatch(PartitionId),
    /// The append [expected](crate::PreparedAppend::at) another offset.
    #[error("partition {partition}: expected to append at offset {expected}, the log ends at {actual}")]
    UnexpectedOffset {
        /// The partition.
        partition: PartitionId,
        /// What the caller expected.
        expected: Offset,
        /// Where the log ends. The records before it are durable.
        actual: Offset,
    },
    /// A compacted partition takes only records with keys.
    #[error("partition {0} is compacted: every record needs a key")]
    KeyRequired(PartitionId),
    /// The disk is full, and nothing was written. Reads continue, and appends resume when space is freed.
    #[error(
        "shard {shard}: no space left for the log; free some or extend the file system{}",
        backlog.as_ref().map(|it| format!(". The log has a store, and {it}")).unwrap_or_default()
    )]
    OutOfSpace {
        /// The shard.
        shard: ShardId,
        /// If the log has an object store: which one, how much waits for upload, and why.
        backlog: Option<Arc<str>>,
    },
    /// The WAL is full, and the shard can neither move its records to segments nor add a file to it. Nothing
    /// was written. Reads continue, and appends resume once the cause is fixed.
    #[error("shard {shard}: the WAL is full, and {reason}")]
    WalFull {
        /// The shard.
        shard: ShardId,
        /// The background job that fails, and its error.
        reason: Arc<str>,
    },
    /// A write or sync failed, or the shard's files were removed or replaced. The shard has stopped; whether
    /// this append survives is not known.
    #[error("shard {shard} has stopped: {reason}")]
    Halted {
        /// The shard.
        shard: ShardId,
        /// The first failure, which stopped the shard.
        reason: Arc<str>,
    },
    /// The engine was closed before the append was durable.
    #[error("the engine is closed")]
    Closed,
    /// An earlier append was refused, and its caller has not read that from the ticket. Retrying this call
    /// does not store the missing records: [`resume`](crate::Partition::resume), and append them again.
    ///
    /// [`Partition::flush`](crate::Partition::flush) says which calls return it.
    #[error(
        "partition {partition}: records are missing, because an append whose ticket was dropped or not read \
         was refused ({cause}); to go on, read any held tickets, call `resume` for the partitions of the \
         lost appends, append the missing records again, and pass the mark that `resume` returns to later \
         flushes (Rust: `flush_since(mark)`; Python: `flush(since=mark)`; C: `thalweg_resume_with_mark`, \
         then `thalweg_flush_since`)"
    )]
    EarlierAppendLost {
        /// The partition.
        partition: PartitionId,
        /// Why the first lost append was refused.
        cause: Arc<AppendError>,
    },
    /// A flush was given a [`Mark`](crate::detail::Mark) from before the log was opened.
    #[error("the mark was not taken since this log was opened; get a new one from `mark` or `resume`")]
    StaleMark,
    /// Too many appends whose tickets were dropped are waiting for room in the shard's queue.
    #[error(
        "shard {shard}: appends whose tickets were dropped hold more than {limit} B while they wait for the \
         disk; wait for a ticket now and then, or use try_submit"
    )]
    Backlog {
        /// The shard.
        shard: ShardId,
        /// The limit, bytes.
        limit: u64,
    },
    /// Too many appends are waiting for uploads to the object store.
    #[error(
        "the upload backlog is at its limit, and the appends that wait for it hold more than {limit} B; \
         check the object store, and wait for a ticket now and then"
    )]
    UploadBacklog {
        /// The limit, bytes.
        limit: u64,
    },
    /// A tiered partition's upload backlog is at its limit, and uploads will not resume while the log is
    /// open. Nothing was written.
    #[error("the upload backlog is at its limit, and uploads have stopped: {0}")]
    UploadsStopped(Arc<str>),
    /// The partition is tiered, and the data directory does not own its object store, so it can neither
    /// append to that partition nor change it. Nothing was written. The message names the ways out.
    #[error("{0}")]
    NotOwner(Arc<str>),
    /// Returned by `close`: the object store is not up to date. Every acknowledged record is stored, and the
    /// next opening with the store uploads the rest.
    #[error("acknowledged records are safe on disk, but the object store is not up to date: {0}")]
    NotUploaded(Arc<str>),
    /// An [`Appender`](crate::appender::Appender) is the partition's only writer.
    #[error("partition {0} has an appender, which is its only writer until it is closed")]
    HasAppender(PartitionId),
    /// The appender's buffer has no room for the record until a commit has completed.
    #[error("partition {0}: the appender's buffer is full")]
    BufferFull(PartitionId),
    /// The shard has refused an appender's record, and stores none after it.
    #[error(
        "partition {partition}: the appender's records from offset {missing_from} on are not stored \
         ({cause}); to go on, open a new appender and append them again"
    )]
    AppenderStopped {
        /// The partition.
        partition: PartitionId,
        /// The offset of the first record that is not stored.
        missing_from: Offset,
        /// Why that record was refused.
        cause: Arc<AppendError>,
    },
    /// The appender was closed before it appended the record that a caller waits for.
    #[error("partition {0}: the appender was closed before it reached this offset")]
    AppenderClosed(PartitionId),
    /// An appender cannot be opened or used in this way.
    #[error("partition {partition}: cannot use an appender: {reason}")]
    AppenderRefused {
        /// The partition.
        partition: PartitionId,
        /// What is wrong.
        reason: Arc<str>,
    },
    /// The log was opened with [`Engine::open_read_only`](crate::Engine::open_read_only).
    #[error("the log is open read-only")]
    ReadOnly,
    /// Returned by `close`: a background job was failing when the log was closed. Every acknowledged record
    /// is stored.
    #[error("shard {shard}: acknowledged records are stored, but {reason}")]
    BackgroundFailed {
        /// The shard.
        shard: ShardId,
        /// The job, and its error.
        reason: Arc<str>,
    },
    /// A blocking call was made on the thread that drives the [`OwnedShard`](crate::OwnedShard). The request
    /// stays queued, as if its ticket had been dropped.
    #[error(
        "this thread drives the shard, so waiting would deadlock: use OwnedShard::block_on or \
         OwnedShard::drive; a request that was sent stays queued"
    )]
    WouldWaitForItself,
    /// The handle was inherited through `fork`. The log and its requests go on in the parent.
    #[error(
        "the log belongs to the parent process: a forked child cannot use its handles. Open the log \
         after the fork, as a shared log if several processes write"
    )]
    Forked,
    /// The owner of a [shared log](crate::config::Access) was killed, has stopped or does not respond.
    /// Whether this call took effect is not known, and it is never sent again. Later calls go to the next
    /// owner.
    #[error("the outcome is unknown, because the shared log has lost its owner: {0}")]
    OwnerLost(Arc<str>),
    /// A guest of a [shared log](crate::config::Access) cannot do this.
    #[error("only the owner of a shared log can have {0}, and this process is a guest")]
    OwnerOnly(Arc<str>),
}

impl AppendError {
    /// Whether the same append may succeed later without reopening the engine.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            AppendError::OutOfSpace { .. }
                | AppendError::WalFull { .. }
                | AppendError::Backlog { .. }
                | AppendError::UploadBacklog { .. }
                | AppendError::BufferFull(_)
        )
    }

    /// Whether the engine has to be reopened first. The append may or may not have survived.
    #[must_use]
    pub fn needs_reopen(&self) -> bool {
        matches!(self, AppendError::Halted { .. } | AppendError::Closed | AppendError::Forked)
    }
}
