//! The calls of a log that replication, tiered storage and the broker need.

use std::any::Any;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thalweg_io::mutex::lock;
use thalweg_io::priority;

use crate::api::creating::Creating;
use crate::api::erase::CURSORS_PARTITION;
use crate::api::feed::Feed;
use crate::api::log::Log;
use crate::api::ticket::Ticket;
use crate::config::{PartitionSettings, StoredSettings};
use crate::ids::{FileNumber, Offset, PartitionId};
use crate::mailbox::Request;
use crate::mailbox::append::AppendError;
use crate::mailbox::priority::Priority;
use crate::mailbox::query::{CheckedSegment, QueryRequest};
use crate::mailbox::remote::{RemoteLog, UploadBacklog};
use crate::mailbox::request::{ControlError, Requester};
use crate::record::Record;

/// The internal methods of a [`Log`].
pub trait LogExt {
    /// Reserves the last free disk space for the most important writes. While space is short, the shards call
    /// `classify` with the name of a write's partition and its records; an opaque or copied batch has none.
    /// The marker of a transaction gets a higher priority than `classify` gives it.
    /// Only the first call has an effect, and it is not stored.
    fn reserve_space(&self, classify: fn(&str, &[Record]) -> Priority);

    /// As [`Log::start_create`], for a partition whose program's last statement is lost. The next one of each
    /// setting is not applied if it keeps less, because that may undo an operator's change.
    fn start_recreate(&self, name: &str, settings: PartitionSettings) -> Creating;

    /// As [`Log::start_delete`], for a takeover: the directory need not own its store yet.
    ///
    /// # Errors
    /// As there.
    fn start_discard(&self, name: &str) -> Result<Ticket<Result<PartitionId, ControlError>>, ControlError>;

    /// Makes new partitions local unless they are set to be tiered, even if the data directory has a store.
    fn skip_default_tiering(&self);

    /// A number that grows when a partition is created, deleted, configured or trimmed, before the call that
    /// does so returns.
    #[must_use]
    fn partitions_version(&self) -> u64;

    /// This open log's one value of type `T`, in which another crate records what it has opened on the log.
    /// The value must not own the log, or neither is ever freed.
    #[must_use]
    fn extension<T: Any + Default + Send + Sync>(&self) -> Arc<T>;

    /// Follows the writes to a shard's replicas, with a queue of at most `bytes_max`. None if there is no
    /// such shard.
    #[must_use]
    fn feed(&self, shard: usize, bytes_max: u64) -> Option<Feed>;

    /// The records of a shard's tiered partitions that are not uploaded yet; none if the shard has ended.
    fn untiered(&self, shard: usize) -> Ticket<Option<Vec<UploadBacklog>>>;

    /// The sorted names of the partitions that are local only because nobody has stated `tiered`. They
    /// include no replica, and not the log's own partition.
    fn undecided(&self) -> impl Future<Output = Vec<Arc<str>>> + Send;

    /// The new starts of the partitions that were trimmed, but whose remote ranges do not show that yet.
    fn pending_trims(&self) -> impl Future<Output = BTreeMap<PartitionId, Offset>> + Send;

    /// Sets the `backlog` of [`AppendError::OutOfSpace`].
    fn describe_backlog(&self, text: &Arc<str>);

    /// Scrubs the shard's first sealed segment whose file is `from` or later: reads all of it at background
    /// priority, and starts its repair if it is corrupt. None if there is no such segment, a passing fault
    /// prevents the check, or the shard has ended.
    fn check_segment(&self, shard: usize, from: FileNumber) -> Ticket<Option<CheckedSegment>>;

    /// Declares that a partition without a [remote range](crate::internal::PartitionExt::set_remote_range)
    /// has no records in tiered storage. Until then, whatever may need such records fails.
    fn set_remote_log(&self, remote: Arc<dyn RemoteLog>) -> impl Future<Output = ()> + Send;

    /// Makes appends to the `full` partitions wait, until a later call leaves those out or the engine closes.
    /// If uploads have `stopped` for this reason, they fail instead. Only an engine that
    /// [owns its tier](crate::internal::own_tier) does so.
    fn hold_appends(&self, full: impl Iterator<Item = PartitionId>, stopped: Option<Arc<str>>);

    /// Makes appends and other changes to tiered partitions fail with [`AppendError::NotOwner`] for this
    /// reason, or accepts them again. With a reason, the log counts as one with a store from then on.
    fn refuse_tiered_changes(&self, reason: Option<Arc<str>>);

    /// The reason that [`refuse_tiered_changes`](Self::refuse_tiered_changes) has set, if any.
    #[must_use]
    fn tiered_refusal(&self) -> Option<Arc<str>>;

    /// Whether this is a guest of a shared log whose directory has an object store.
    #[must_use]
    fn is_guest_with_store(&self) -> bool;

    /// Whether other processes can write to the log.
    #[must_use]
    fn is_shared(&self) -> bool;

    /// The directory's format version. 0 unless it is open for writing.
    #[must_use]
    fn format_version(&self) -> u8;

    /// Raises a directory that was [opened at an older version](crate::internal::with_format_version) to the
    /// newest, which all shards write from then on.
    ///
    /// # Errors
    /// If the superblock cannot be replaced, or the log is read-only or closed. A later call may succeed.
    fn upgrade_format(&self) -> impl Future<Output = std::io::Result<()>> + Send;

    /// Gives the log's close at most `timeout`, even if that close has begun on another thread.
    fn limit_close(&self, timeout: Duration);

    /// The shortest of those timeouts. It counts from when the close first sees it.
    #[must_use]
    fn close_limit(&self) -> Option<Duration>;

    /// The absolute path of the data directory, if an engine has it open for writing.
    #[must_use]
    fn data_dir(&self) -> Option<&Path>;

    /// As [`Log::deprioritize_current_thread`], for work that a client may wait for. The thread
    /// [yields to commits](priority::yield_to_commits), and keeps its share of the CPU.
    fn yield_to_shards(&self);

    /// How many of the calling thread's cores are left when each shard has one; at least 1.
    #[must_use]
    fn spare_cores(&self) -> usize;
}

impl LogExt for Log {
    fn start_recreate(&self, name: &str, settings: PartitionSettings) -> Creating {
        self.start_create_as(name, StoredSettings::recovered(settings), None, Requester::Takeover)
    }

    fn start_discard(&self, name: &str) -> Result<Ticket<Result<PartitionId, ControlError>>, ControlError> {
        Ok(self.delete_found(self.partition(name)?, Requester::Takeover))
    }

    fn skip_default_tiering(&self) {
        self.inner.skips_default_tiering.get_or_init(|| ());
    }

    fn partitions_version(&self) -> u64 {
        // A name changes only after its shard has counted the change, so the directory counts it again.
        let shards = self.links().iter().map(|link| link.mailbox.controls_applied.load(Ordering::Acquire));
        shards.sum::<u64>() + self.inner.directory.version()
    }

    fn reserve_space(&self, classify: fn(&str, &[Record]) -> Priority) {
        self.inner.links.iter().for_each(|link| _ = link.mailbox.classify.set(classify));
    }

    fn extension<T: Any + Default + Send + Sync>(&self) -> Arc<T> {
        if self.inner.is_inherited() {
            return Arc::default();
        }
        let mut all = lock(&self.inner.extensions);
        let found = all.iter().find_map(|value| value.clone().downcast().ok());
        found.unwrap_or_else(|| {
            let value = Arc::new(T::default());
            all.push(value.clone());
            value
        })
    }

    fn feed(&self, shard: usize, bytes_max: u64) -> Option<Feed> {
        self.inner.links.get(shard).map(|link| Feed::new(link, bytes_max))
    }

    fn untiered(&self, shard: usize) -> Ticket<Option<Vec<UploadBacklog>>> {
        let Some(link) = self.inner.links.get(shard) else { return Ticket::ready(None) };
        Ticket::query(&link.mailbox, QueryRequest::UploadBacklog)
    }

    async fn undecided(&self) -> Vec<Arc<str>> {
        let mut names = Vec::new();
        for link in self.links() {
            names.extend(Ticket::query(&link.mailbox, QueryRequest::Undecided).await.unwrap_or_default());
        }
        names.retain(|name| **name != *CURSORS_PARTITION);
        names.sort_unstable();
        names
    }

    async fn pending_trims(&self) -> BTreeMap<PartitionId, Offset> {
        let mut all = BTreeMap::new();
        for link in self.links() {
            all.extend(Ticket::query(&link.mailbox, QueryRequest::PendingTrims).await.unwrap_or_default());
        }
        all
    }

    fn describe_backlog(&self, text: &Arc<str>) {
        for link in self.links() {
            _ = link.mailbox.send(Request::Query(QueryRequest::DescribeBacklog(text.clone())));
        }
    }

    fn check_segment(&self, shard: usize, from: FileNumber) -> Ticket<Option<CheckedSegment>> {
        let Some(link) = self.inner.links.get(shard) else { return Ticket::ready(None) };
        Ticket::query(&link.mailbox, |slot| QueryRequest::Check(from, slot))
    }

    async fn set_remote_log(&self, remote: Arc<dyn RemoteLog>) {
        let tickets =
            Vec::from_iter(self.links().iter().map(|link| {
                Ticket::query(&link.mailbox, |slot| QueryRequest::RemoteLog(remote.clone(), slot))
            }));
        for ticket in tickets {
            ticket.await;
        }
    }

    fn hold_appends(&self, full: impl Iterator<Item = PartitionId>, stopped: Option<Arc<str>>) {
        if let Some(gate) = self.links()[0].mailbox.gate.get() {
            let mailboxes = self.links().iter().map(|link| &*link.mailbox);
            let stopped =
                self.tiered_refusal().map(AppendError::NotOwner).or(stopped.map(AppendError::UploadsStopped));
            gate.set(full.collect(), stopped, mailboxes);
        }
    }

    fn refuse_tiered_changes(&self, reason: Option<Arc<str>>) {
        if reason.is_some() {
            super::tiering::add_gate(self);
        }
        if let Some(gate) = self.links()[0].mailbox.gate.get() {
            gate.set_not_owner(reason);
        }
    }

    fn tiered_refusal(&self) -> Option<Arc<str>> {
        self.links()[0].mailbox.not_owner()
    }

    fn is_guest_with_store(&self) -> bool {
        self.is_guest() && self.links()[0].mailbox.gate.get().is_some()
    }

    fn is_shared(&self) -> bool {
        self.inner.is_shared.get().is_some()
    }

    fn format_version(&self) -> u8 {
        self.links().iter().map(|link| link.mailbox.format_version()).max().unwrap_or(0)
    }

    async fn upgrade_format(&self) -> std::io::Result<()> {
        for link in self.links() {
            let upgraded = Ticket::query(&link.mailbox, QueryRequest::Upgrade).await;
            upgraded.ok_or_else(|| std::io::Error::other("the log is not open for writing"))??;
        }
        Ok(())
    }

    fn limit_close(&self, timeout: Duration) {
        if self.check_process().is_ok() {
            self.links().iter().for_each(|link| link.mailbox.limit_close(timeout));
        }
    }

    fn close_limit(&self) -> Option<Duration> {
        self.links()[0].mailbox.closing.timeout()
    }

    fn data_dir(&self) -> Option<&Path> {
        self.inner.backups.get().map(|source| source.root.as_path())
    }

    fn yield_to_shards(&self) {
        if let Err(error) = priority::yield_to_commits() {
            tracing::debug!(%error, "could not lengthen the time slice of a background thread");
        }
        self.leave_shard_cores();
    }

    fn spare_cores(&self) -> usize {
        self.other_cores().len().saturating_sub(self.shards().saturating_sub(self.cores().len())).max(1)
    }
}
