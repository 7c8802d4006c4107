//! A shard's in-memory state, apart from its operations in flight.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use thalweg_io::shared::RingWriter;
use thalweg_io::{Clock, Nanos};

use crate::config::StoredSettings;
use crate::config::trigger::CompactionTrigger;
use crate::ids::{FileNumber, PartitionId, ShardId};
use crate::mailbox::append::AppendError;
use crate::mailbox::appender::AppenderRequest;
use crate::mailbox::feed::FeedSender;
use crate::mailbox::fetch::FetchRequest;
use crate::mailbox::remote::{RemoteLog, RemoteRange};
use crate::mailbox::request::{Arrival, Queued};
use crate::manifest::{Change, ReplicaChange, TieredPrefix};
use crate::record::{AgeRule, BatchView};
use crate::state::appenders::Appenders;
use crate::state::backup::BackupState;
use crate::state::cache::TailCache;
use crate::state::derived::DerivedStates;
use crate::state::early::EarlyReaders;
use crate::state::ending::Ending;
use crate::state::erasure::Erasure;
use crate::state::failures::{Failures, Job};
use crate::state::grace::CompactionState;
use crate::state::partitions::{Partition, Partitions};
use crate::state::preparation::Preparation;
use crate::state::removal::Indexes;
use crate::state::scattered::Scattered;
use crate::state::segments::Segments;
use crate::state::view::ViewState;
use crate::wal::group::Placed;
use crate::wal::ring::WalRing;

/// A file in quarantine, and when it came there by the wall clock.
pub(crate) struct Leftover {
    pub path: PathBuf,
    pub since_ms: i64,
}

/// The mutable state of one shard.
pub(crate) struct State {
    pub shard: ShardId,
    pub partitions: Partitions,
    pub wal: WalRing,
    pub cache: TailCache,
    pub preparation: Preparation,
    pub erasure: Erasure,
    /// The requests that wait for a commit group, in order of arrival.
    pub arrivals: VecDeque<Queued>,
    /// An upper bound on the bytes that `arrivals` take in a group.
    pub arrival_bytes: u64,
    /// Whether `arrivals` may hold an append that waits only for its offset, or that an early reader waits
    /// for.
    pub may_have_accepted: bool,
    pub early: EarlyReaders,
    pub appenders: Appenders,
    /// Copies of the open group's batches, for the partitions that have early readers.
    pub open_batches: Vec<BatchView>,
    /// Fetches waiting at the end of their partitions.
    pub waiting: FxHashMap<PartitionId, Vec<FetchRequest>>,
    pub waiting_count: usize,
    /// Fetches that a commit has woken and that need I/O, which only the shard's thread can start.
    pub deferred_fetches: Vec<FetchRequest>,
    /// Fetches waiting for their turn at the disk.
    pub disk_queue: VecDeque<FetchRequest>,
    pub disk_fetches: u32,
    pub segments: Segments,
    pub indexes: Indexes,
    pub scattered: Scattered,
    /// The offsets that are in tiered storage, by partition.
    pub remote_ranges: FxHashMap<PartitionId, RemoteRange>,
    /// The tiered partitions that were trimmed, on disk or everywhere.
    pub prefixes: FxHashMap<PartitionId, TieredPrefix>,
    /// Describes the upload backlog, for the error and the warning about a full disk.
    pub backlog: Option<Arc<str>>,
    /// The tiered storage that has started. It has no records of a partition without a remote range.
    pub remote_log: Option<Arc<dyn RemoteLog>>,
    /// In a read-only log, reads the store for the tiered partitions that have no remote range.
    pub archive: Option<Arc<dyn RemoteLog>>,
    /// Compaction's state, by partition.
    pub compaction: FxHashMap<PartitionId, CompactionState>,
    /// When to compact, for the partitions that were given a trigger.
    pub triggers: FxHashMap<PartitionId, CompactionTrigger>,
    pub derived: DerivedStates,
    /// The log's clock, once maintenance has started.
    pub clock: Clock,
    /// When the data directory was created, ms.
    pub created_ms: i64,
    /// Durable changes to the partition table that the manifest does not have yet.
    pub catalog: Vec<Change>,
    /// Durable changes to replicas that the manifest does not have yet.
    pub replica_changes: Vec<ReplicaChange>,
    /// Whether any partition has been a replica since the log was opened.
    pub has_replicas: bool,
    pub feeds: Vec<FeedSender>,
    /// The ring of readers in other processes.
    pub shared: Option<RingWriter>,
    /// Some in a shard of a [`LogView`](crate::LogView).
    pub view: Option<ViewState>,
    pub next_partition: PartitionId,
    pub next_file: FileNumber,
    /// Partitions whose tails still hold sealed entries, because those were cached at the last check.
    pub lingering: Vec<PartitionId>,
    /// Files that are in no manifest any more and could not be removed.
    pub left_over: Vec<FileNumber>,
    /// The files in quarantine that wait for their purge.
    pub quarantined: Vec<Leftover>,
    pub backup: BackupState,
    /// Why the shard stopped: the first reason.
    pub halted: Option<Arc<str>>,
    /// The disk was full when the shard last needed room.
    pub out_of_space: bool,
    /// The disk is so nearly full that bulk writes are refused.
    pub lacks_headroom: bool,
    /// The WAL has taken a file from the reserve, which is only for essential writes and removals.
    pub borrows_reserve: bool,
    /// Background jobs that are failing.
    pub failures: Failures,
    /// The active WAL file should be replaced before it is full, as when it has reached its age limit.
    pub roll_wanted: bool,
    pub ending: Ending,
}

impl State {
    /// The error for requests to a shard that has halted. None while it runs.
    pub(crate) fn halt_error(&self) -> Option<AppendError> {
        let reason = self.halted.clone()?;
        Some(AppendError::Halted { shard: self.shard, reason })
    }

    /// Queues a request for the next commit group.
    pub(crate) fn queue(&mut self, arrival: Arrival, now: Nanos) {
        if let Arrival::Appender(AppenderRequest::Close(closed)) = arrival {
            self.close_appender(closed, now);
        }
        self.arrival_bytes += arrival.bytes_max();
        self.may_have_accepted |= arrival.is_accepted_append() || self.early.want(&arrival);
        self.arrivals.push_back(Queued { arrival, since: now });
    }

    pub(crate) fn no_space_error(&self) -> AppendError {
        AppendError::OutOfSpace { shard: self.shard, backlog: self.backlog.clone() }
    }

    /// Why appends that need more WAL space currently fail, if they do.
    pub(crate) fn capacity_error(&self) -> Option<AppendError> {
        if self.out_of_space {
            return Some(self.no_space_error());
        }
        // Sealing frees a file without creating one, provided that the WAL continues in a later file.
        let sealable = self.wal.full.len() + usize::from(self.wal.active.is_some()) > 1;
        let no_file = || self.failures.of(Job::Prepare).filter(|_| !sealable);
        let reason = self.failures.of(Job::Seal).or_else(no_file)?;
        Some(AppendError::WalFull { shard: self.shard, reason })
    }

    /// The next partition id of this shard, if any is left; ids of one shard are `shards` apart.
    pub(crate) fn take_partition_id(&mut self, shards: u16) -> Option<PartitionId> {
        let id = self.next_partition;
        self.next_partition = PartitionId(id.0.checked_add(u32::from(shards))?);
        Some(id)
    }

    /// What the age of a partition's records counts from.
    pub(crate) fn age_rule(&self, partition: &Partition) -> AgeRule {
        AgeRule::of(self.derived.is_announced(&partition.name), partition.config.expire_by_timestamp)
    }

    /// Asserts that a change of the manifest agrees with the WAL, because recovery will trust it.
    pub(super) fn check_change(&self, change: &Change) {
        if let Change::Durable(group) = change {
            assert!(*group <= self.wal.durable, "the manifest calls only a durable group durable");
        } else if let (Change::WalFileRemoved(file), Some(active)) = (change, &self.wal.active) {
            assert_ne!(*file, active.number, "the active WAL file stays in the manifest");
        }
    }

    /// Allocates a file number that has never been used.
    pub(crate) fn take_file_number(&mut self) -> FileNumber {
        let number = self.next_file;
        self.next_file = FileNumber(number.0.saturating_add(1));
        number
    }

    /// Records the positions of the next group's batches, which are in the active WAL file.
    pub(crate) fn record_placed(&mut self, all: &[Placed], now_ms: i64) {
        self.open_batches.clear();
        let Some(active) = &mut self.wal.active else { return };
        for placed in all {
            active.batch_bytes += u64::from(placed.len);
            active.batches += 1;
            let Some(partition) = self.partitions.get_mut(placed.partition) else { continue };
            partition.push_tail(placed);
            partition.is_in_open_group = false;
            if partition.touched != active.sequence {
                partition.touched = active.sequence;
                active.touched.push(placed.partition);
                active.seal_within(partition.config.segment_age_max_ms, now_ms);
            }
        }
    }

    /// Changes a partition's settings.
    pub(crate) fn configure(&mut self, id: PartitionId, config: StoredSettings, now_ms: i64) {
        self.partitions.configure(id, config);
        self.appenders.status(id).inspect(|appender| appender.set_needs_keys(config.compact));
        // Apply the age limit to all files: finding those that hold the partition is not worth the cost.
        let files = self.wal.full.iter_mut().chain(&mut self.wal.active);
        files.for_each(|file| file.seal_within(config.segment_age_max_ms, now_ms));
    }
}
