//! Fetch requests, their responses and their errors.

use std::ops::Range;
use std::sync::Arc;

use thalweg_io::View;

use crate::ids::{FileNumber, Offset, PartitionId, ShardId};
use crate::mailbox::ahead::Promise;
use crate::mailbox::append::AppendError;
use crate::mailbox::remote::{RemoteFrom, RemoteHints};
use crate::mailbox::slot::Slot;
use crate::record::cut::{Bounds, Expected, Flaw, Piece, cut_expected};
use crate::record::{BATCH_HEADER_BYTES, BatchView, Size, TimeRange};
use crate::scheduler::Class;
use crate::segment::{Attempts, ENTRY_BYTES_MIN, ReadFault};

/// A place in a partition, where a read starts or ends.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking([Record::new("buy 5"), Record::new("sell 2")])?;
/// assert_eq!(orders.read(ReadFrom::Offset(Offset(1))).to_end().records().count(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ReadFrom {
    /// At the oldest record that is kept when the reader first reads.
    Earliest,
    /// At the current end: the reader sees every append made after `read` returns, and no earlier one.
    Latest,
    /// At this offset.
    Offset(Offset),
    /// At the first record with this timestamp or a later one, ms since the Unix epoch. A read that
    /// [ends](crate::Reader::until) at a time returns a range of times instead.
    Timestamp(i64),
}

/// Which records a reader sees. On a [`Replica`](crate::Replica), ordinary readers see the records below the
/// high watermark at either level.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// // This reader may get records that a crash takes back.
/// let reader = orders.read_with(ReadFrom::Latest, ReadLevel::Accepted);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ReadLevel {
    /// Records that survive a power cut.
    #[default]
    Flushed,
    /// Also records that are not durable yet, so a crash may lose records that were read.
    /// [`Reader::durable_end`](crate::Reader::durable_end) tells how far they are safe.
    ///
    /// While a partition has such a reader, its appends and its appender's records wait for no commit in
    /// flight, except as [`Ack::Accepted`](crate::Ack::Accepted) does. Each then takes a 64 B header on disk.
    Accepted,
}

/// Why a fetch failed. See [`is_corrupt`](Self::is_corrupt) and [`is_retryable`](Self::is_retryable).
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking("buy 5")?;
/// orders.trim(Offset(1)).wait()?;
/// let trimmed = orders.fetch(Offset(0), FetchOptions::default()).wait();
/// assert!(matches!(trimmed, Err(FetchError::BelowLogStart { log_start: Offset(1), .. })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum FetchError {
    /// The partition does not exist, or was deleted.
    #[error("partition {0} does not exist")]
    NoSuchPartition(PartitionId),
    /// The offset was trimmed.
    #[error(
        "partition {partition}: offset {wanted} is below the log start offset {log_start}: the records in \
         between were trimmed; to go on without them, read from offset {log_start}"
    )]
    BelowLogStart {
        /// The partition.
        partition: PartitionId,
        /// The offset asked for.
        wanted: Offset,
        /// The log start offset.
        log_start: Offset,
    },
    /// Compaction has dropped a tombstone that the reader had not read, so it would keep a deleted key.
    #[error(
        "partition {partition}: the reader is at offset {offset}, but compaction has dropped tombstones up \
         to {end}; read from the earliest offset and rebuild its state, or seek to {offset} to go on without \
         them"
    )]
    #[non_exhaustive]
    MissedTombstones {
        /// The partition.
        partition: PartitionId,
        /// The reader's offset.
        offset: Offset,
        /// The offset after the last tombstone that was dropped.
        end: Offset,
    },
    /// A named reader or a subscription was told to end at a time.
    #[error(
        "partition {0}: a reader that stores its position cannot end at a time, because it would pass over \
         the records of other times; end it at an offset"
    )]
    EndsAtTime(PartitionId),
    /// The read may need records that have left the disk, and this reader has no access to the store.
    /// Only tiered storage knows which of them it still has.
    #[error(
        "partition {partition}: the records before offset {local_start} are not on this disk, and may be in \
         tiered storage; read them through the broker, open the log with its store (in Rust, \
         `thalweg_remote::open_view`), or go on without them from offset {local_start}"
    )]
    #[non_exhaustive]
    NotOnDisk {
        /// The partition.
        partition: PartitionId,
        /// The first offset on disk.
        local_start: Offset,
    },
    /// The offset has not been assigned yet.
    #[error("partition {partition}: offset {wanted} is beyond the end of the log, {end}")]
    BeyondEnd {
        /// The partition.
        partition: PartitionId,
        /// The offset asked for.
        wanted: Offset,
        /// The end of the log.
        end: Offset,
    },
    /// The stored data is corrupt: its bytes are wrong, its file is missing or short, or the device has
    /// failed to read it for 10 s. The shard has marked the file. Other offsets may be fine.
    #[error(
        "partition {partition}, offset {offset}: file {0:016x}.log, byte {position}: {reason}; \
         run `thalweg verify` to check for more corruption",
        .file.0
    )]
    Storage {
        /// The partition.
        partition: PartitionId,
        /// The offset that was wanted.
        offset: Offset,
        /// The file.
        file: FileNumber,
        /// Byte in the file.
        position: u64,
        /// What is wrong.
        reason: String,
    },
    /// A batch has a valid checksum, but its writer did not encode valid records.
    #[error("partition {partition}, the batch at offset {offset}: {reason}")]
    Malformed {
        /// The partition.
        partition: PartitionId,
        /// The batch's base offset.
        offset: Offset,
        /// What is wrong.
        reason: String,
    },
    /// Remote storage could not return the records that have left the disk. A retry may succeed.
    #[error("partition {partition}, offset {offset}: reading from tiered storage failed: {reason}")]
    History {
        /// The partition.
        partition: PartitionId,
        /// The offset that was wanted.
        offset: Offset,
        /// What went wrong.
        reason: String,
    },
    /// The records are no longer on disk, and their copy in tiered storage is corrupt. A retry does not help.
    #[error("partition {partition}, offset {offset}, is corrupt in tiered storage: {reason}")]
    CorruptHistory {
        /// The partition.
        partition: PartitionId,
        /// The requested offset.
        offset: Offset,
        /// The object, and what is wrong with it.
        reason: String,
    },
    /// The number of waiting fetches has reached `read.waiting_max`.
    #[error("shard {0}: too many fetches are waiting; retry later or raise read.waiting_max")]
    TooManyWaiting(ShardId),
    /// The shard has stopped, or the engine is closed.
    #[error(transparent)]
    Ended(#[from] AppendError),
    /// A fetch with a strict limit, which only the broker makes, has read no batch, because the first needs
    /// more than `bytes_max`.
    #[error("partition {partition}: reading the next batch takes {bytes} B, more than the fetch allows")]
    #[non_exhaustive]
    TooLarge {
        /// The partition.
        partition: PartitionId,
        /// The `bytes_max` that it needs. In a segment this includes the batches that share its index entry.
        bytes: u32,
        /// The largest of those batches has a body of at least this size.
        body_bytes_min: u32,
    },
    /// The directory of a [`LogView`](crate::LogView) no longer holds the log that the view has read.
    #[error("the log was removed, replaced or rolled back while it was being read")]
    Replaced,
    /// The partition is a replica whose high watermark the reader cannot know: it is in a
    /// [`LogView`](crate::LogView), or the log was opened and
    /// [`set_high_watermark`](crate::Replica::set_high_watermark) was not called since.
    #[error(
        "partition {0} is a replica, and only its owner knows which records are committed: the owner \
         sets the high watermark after opening the log; while no writer runs, `thalweg log read` shows all \
         records that are stored"
    )]
    Replica(PartitionId),
    /// A [`LogView`](crate::LogView) could not read the log's manifest or WAL. A new reader tries again.
    #[error("cannot follow the log: {0}")]
    Unreadable(String),
    /// A file could not be read for a reason that says nothing about its data, such as a lack of file
    /// descriptors, memory or permission. The shard has retried for a second.
    #[error(
        "partition {partition}, offset {offset}: cannot read file {0:016x}.log: {reason}; \
         retry once the cause has passed",
        .file.0
    )]
    #[non_exhaustive]
    Io {
        /// The partition.
        partition: PartitionId,
        /// The offset that was wanted.
        offset: Offset,
        /// The file.
        file: FileNumber,
        /// The operating system's error.
        reason: String,
    },
    /// A [`LogView`](crate::LogView) has found a shard's manifest, WAL or index corrupt. The partition is on
    /// that shard, or its next records follow an atomic append that only that shard can prove complete.
    #[error("cannot follow the log: {reason}")]
    #[non_exhaustive]
    CorruptShard {
        /// The corrupt shard.
        shard: ShardId,
        /// The file, and what is wrong with it.
        reason: String,
    },
}

impl FetchError {
    /// Whether the stored data is corrupt, so that only another copy or a repair helps.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        matches!(
            self,
            FetchError::Storage { .. }
                | FetchError::Malformed { .. }
                | FetchError::CorruptHistory { .. }
                | FetchError::CorruptShard { .. }
        )
    }

    /// Whether the fault may pass, so that the same read may succeed later. Give up no data because of it.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            FetchError::Io { .. }
                | FetchError::History { .. }
                | FetchError::Unreadable(_)
                | FetchError::TooManyWaiting(_)
        )
    }

    pub(crate) fn corrupt(
        partition: PartitionId,
        offset: Offset,
        file: FileNumber,
        fault: ReadFault,
    ) -> Self {
        FetchError::Storage { partition, offset, file, position: fault.position, reason: fault.reason }
    }

    pub(crate) fn passing(
        partition: PartitionId,
        offset: Offset,
        file: FileNumber,
        fault: &ReadFault,
    ) -> Self {
        FetchError::Io { partition, offset, file, reason: fault.reason.clone() }
    }
}

/// Bytes from the disk, or compressed ones from the tail cache, that the reader verifies and unpacks itself.
#[derive(Debug)]
pub(crate) struct Unchecked {
    pub piece: Piece,
    pub expected: Expected,
    pub bounds: Bounds,
}

impl Unchecked {
    /// Verifies the bytes, and returns the batches within `bounds`.
    ///
    /// # Errors
    /// [`Flaw`] if the bytes are corrupt or do not match the index.
    pub(crate) fn cut(&self) -> Result<Vec<BatchView>, Flaw> {
        let mut batches = Vec::new();
        cut_expected(&self.piece, &self.expected, &self.bounds, &mut batches)?;
        Ok(batches)
    }
}

/// What compaction had done to a partition once a fetch had read its records.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Compacted {
    /// The offset after the last tombstone that it has dropped.
    pub tombstones_end: Offset,
    /// No tombstone before this offset deletes a value in the response. It is from before the read.
    pub clean_end: Offset,
    /// Each value that it has removed from the response has a successor before this offset.
    pub successors_end: Offset,
}

/// The response to a fetch.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// Batches, in offset order. The first may begin before the offset asked for.
    pub batches: Vec<BatchView>,
    /// Replaces `batches` for an upload to tiered storage: undecoded batches in the tail cache. They were
    /// written seconds ago, so decoding each header is a CPU cache miss, which would slow the shard.
    pub lent: Vec<View>,
    /// Follows `batches` if the reader verifies or unpacks the data: pieces of one or more batches each.
    pub unchecked: Vec<Unchecked>,
    /// The offset at which the next fetch starts.
    pub next: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The end of the visible records. For [`ReadFrom::Latest`], the first offset that the reader returns.
    pub end: Offset,
    /// The records before this offset are durable.
    pub durable_end: Offset,
    /// Whether the partition may have records after `end` that the reader cannot get.
    pub is_end_hidden: bool,
    pub compacted: Compacted,
    /// For a probe: the partition's end and size in tiered storage, if an archive was asked.
    pub stored: Option<(Offset, Size)>,
}

pub(crate) struct FetchRequest {
    pub partition: PartitionId,
    pub from: ReadFrom,
    /// The reader wants no record from this offset on.
    pub until: Offset,
    /// The reader wants only the records of these times, and filters them itself. So the response may leave
    /// out whatever has none. A read that starts at a time has its first fetch `from` that time.
    pub times: Option<Range<i64>>,
    pub bytes_max: u32,
    /// The most batches to take from the tail cache, where a fetch costs by the batch and not by the byte.
    pub batches_max: u32,
    /// Whether the caller's thread may serve it from memory although it does not wait.
    pub is_lookup: bool,
    /// Whether `bytes_max` also limits the first batch.
    pub is_strict: bool,
    pub level: ReadLevel,
    /// Whether it sees records above a replica's high watermark.
    pub past_watermark: bool,
    /// Whether to wait at the end of the log instead of returning an empty response.
    pub wait: bool,
    /// Whether the shard verifies what it reads from disk. Leaving that to the reader delays commits less. A
    /// reader that finds bad data retries with this set, so that the shard can determine the cause.
    pub check: bool,
    /// Whether it continues a read that has begun, so that a view need not be refreshed for it.
    pub continues: bool,
    /// Tiered storage has no record of the wanted time before this offset.
    pub searched_to: Offset,
    pub remote: RemoteHints,
    /// Whether the records are read for upload to tiered storage.
    pub for_history: bool,
    /// Receives the predicted start of the next fetch, before this fetch has read its bytes.
    pub promise: Option<Arc<Promise>>,
    /// Its reads that have failed.
    pub attempts: Attempts,
    pub slot: Arc<Slot<Result<Found, FetchError>>>,
}

impl FetchRequest {
    pub(crate) fn refuse(self, error: &AppendError) {
        self.slot.fill(Err(FetchError::Ended(error.clone())));
    }

    /// Refuses a strict fetch if its first read, of `stored` bytes in `batches` batches, would exceed its
    /// limit with the `bytes` that it takes once it is unpacked.
    pub(crate) fn check_size(&self, stored: u32, bytes: u32, batches: usize) -> Result<(), FetchError> {
        const PADDING_BYTES_MAX: u32 = 7;
        if !self.is_strict || bytes <= self.bytes_max {
            return Ok(());
        }
        let neighbours = if batches > 1 { ENTRY_BYTES_MIN } else { 0 };
        let body_bytes_min = bytes.saturating_sub(neighbours + BATCH_HEADER_BYTES as u32 + PADDING_BYTES_MAX);
        // A unit may hold batches of any size.
        let body_bytes_min = if stored == bytes { body_bytes_min } else { 0 };
        Err(FetchError::TooLarge { partition: self.partition, bytes, body_bytes_min })
    }

    /// Where the fetch starts in tiered storage, if it needs offsets that exist only there: from `start`, the
    /// first offset anywhere, up to `log_start`, the first on disk.
    pub(crate) fn in_tiered_range(&self, start: Offset, log_start: Offset) -> Option<RemoteFrom> {
        let from = match self.from {
            ReadFrom::Earliest if self.searched_to < log_start => RemoteFrom::Offset(start),
            ReadFrom::Offset(wanted) if wanted < log_start => RemoteFrom::Offset(wanted),
            ReadFrom::Timestamp(wanted) if self.searched_to < log_start => RemoteFrom::Timestamp(wanted),
            _ => return None,
        };
        (start < log_start).then_some(from)
    }

    pub(crate) fn time_range(&self) -> TimeRange {
        self.times.clone().map(TimeRange::from).unwrap_or_default()
    }

    /// The I/O scheduler's class for this fetch's disk reads.
    pub(crate) fn class(&self) -> Class {
        if self.for_history { Class::Upload } else { Class::Read }
    }

    /// Whether the reader still waits for the response.
    pub(crate) fn is_wanted(&self) -> bool {
        Arc::strong_count(&self.slot) > 1
    }
}

impl Drop for FetchRequest {
    fn drop(&mut self) {
        // A task that serves this fetch can be dropped with its shard at any point.
        if !self.slot.is_ready() {
            self.slot.fill(Err(FetchError::Ended(AppendError::Closed)));
        }
    }
}
