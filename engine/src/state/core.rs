//! What the shard's turn and its background tasks share.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use async_lock::Mutex;
use event_listener::Event;
use thalweg_io::{Backend, Clock, Reactor};

use crate::config::Config;
use crate::files::names::file_path;
use crate::ids::{FileNumber, GroupNumber, ShardId};
use crate::mailbox::Mailbox;
use crate::mailbox::ahead::AheadBudget;
use crate::mailbox::append::AppendError;
use crate::manifest::{Change, Manifest, ManifestError, ManifestFile};
use crate::metrics::Metrics;
use crate::planted::{Planted, planted};
use crate::scheduler::Scheduler;
use crate::segment::files::SegmentFiles;
use crate::state::blocks::SharedBlocks;
use crate::state::polling::Polling;
use crate::state::{State, StateCell};
use crate::wal::lease::Leases;

/// The manifest and its file; one task changes them at a time.
pub(crate) struct ManifestPair {
    pub manifest: Manifest,
    /// None if the log is open read-only.
    pub file: Option<ManifestFile>,
}

/// A shard's shared state and services. Background tasks hold it until `Reactor::shutdown` drops them.
pub(crate) struct Core {
    pub config: Arc<Config>,
    pub shard: ShardId,
    pub shards: u16,
    pub directory: u128,
    /// The shard's directory, relative to the data directory.
    pub dir: PathBuf,
    pub reactor: Reactor,
    pub mailbox: Arc<Mailbox>,
    pub state: StateCell,
    pub manifest: Mutex<ManifestPair>,
    /// The manifest's last durable revision.
    pub revision: Cell<u64>,
    pub scheduler: Rc<Scheduler>,
    /// Held while an index file is written or loaded whole.
    pub paging: Mutex<()>,
    /// Held from the decision to recycle sealed WAL files until they are spares, so no backup pins them then.
    pub sealing: Mutex<()>,
    /// The WAL files that reads in flight have pinned.
    pub leases: Leases,
    pub files: SegmentFiles,
    pub blocks: Rc<SharedBlocks>,
    /// The memory for read-ahead, which readers and `blocks` share.
    pub ahead: Arc<AheadBudget>,
    pub metrics: RefCell<Metrics>,
    /// Notified when maintenance has work to do.
    pub maintain: Event,
    /// Most files in the WAL ring.
    pub wal_files_max: usize,
    /// Whether recovery found no remains of torn writes in the unused parts of the WAL.
    pub has_clean_wal: bool,
    /// If set, another process may be changing the files.
    pub is_read_only: bool,
    pub maintenance_tasks: Cell<u32>,
    /// How many maintenance tasks are waiting for work.
    pub idle_tasks: Cell<u32>,
    /// Decides between busy-polling and sleeping.
    pub polling: RefCell<Polling>,
}

impl Core {
    /// The guarded clock. A read-only shard, which expires nothing, has the host's.
    pub(crate) fn clock(&self) -> Clock {
        self.mailbox.clock_guard.get().map(|guard| guard.clock().clone()).unwrap_or_default()
    }

    /// The latest time that it may be now.
    pub(crate) fn now_ms(&self) -> i64 {
        self.clock().now_at(self.reactor.wall_ms())
    }

    /// The time by which records expire.
    pub(crate) fn expiry_ms(&self) -> i64 {
        self.clock().expiry_at(self.reactor.wall_ms())
    }

    pub(crate) fn state(&self) -> Ref<'_, State> {
        self.state.borrow()
    }

    pub(crate) fn state_mut(&self) -> RefMut<'_, State> {
        self.state.borrow_mut()
    }

    /// Raises the directory to at least this format version, which the shard may write from then on.
    pub(crate) async fn upgrade(&self, version: u8) -> std::io::Result<()> {
        // Each shard has one temporary file for the superblock.
        let _alone = self.manifest.lock().await;
        if self.mailbox.format_version() < version {
            crate::superblock::upgrade(&self.reactor, self.shard, version).await?;
            self.mailbox.raise_format_version(version);
        }
        Ok(())
    }

    /// The path of a file of this shard.
    pub(crate) fn path(&self, file: FileNumber) -> PathBuf {
        file_path(&self.dir, file)
    }

    /// The space that is free on the disk; unlimited if the backend cannot tell.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.reactor.with_backend(|backend| backend.free_bytes()).unwrap_or(u64::MAX)
    }

    /// Whether a backup needs a segment's bytes, or another directory has a hard link to them. The segment
    /// must then not be recycled, truncated or punched.
    pub(crate) fn is_shared(&self, file: FileNumber) -> bool {
        // In this order, because a backup links a file before it unpins it.
        self.state().backup.is_pinned(file) || self.is_linked(file)
    }

    /// Whether another directory has a hard link to a segment.
    pub(crate) fn is_linked(&self, file: FileNumber) -> bool {
        self.reactor.with_backend(|backend| backend.has_other_links(&self.path(file)))
            && !planted(Planted::BackupLinksIgnored)
    }

    /// Saves the manifest and the WAL's end, if a backup has made its cut since they last changed.
    pub(crate) fn save_for_backup(&self, pair: &ManifestPair) {
        let state = &mut *self.state_mut();
        if pair.file.is_some() {
            state.backup.save_all(&state.wal, &pair.manifest);
        }
    }

    /// Asserts an invariant of the manifest, unless another task is editing it.
    #[track_caller]
    pub(crate) fn check_manifest(&self, holds: impl FnOnce(&Manifest) -> bool, invariant: &str) {
        assert!(self.manifest.try_lock().is_none_or(|pair| holds(&pair.manifest)), "{invariant}");
    }

    /// Commits `changes` to the manifest, together with the pending changes to the partition table.
    ///
    /// # Errors
    /// As [`ManifestFile::commit`]. The pending changes are then kept for the next edit.
    pub(crate) async fn commit_manifest(self: &Rc<Self>, changes: Vec<Change>) -> Result<(), ManifestError> {
        let mut pair = self.manifest.lock().await;
        self.save_for_backup(&pair);
        changes.iter().for_each(|change| self.state().check_change(change));
        let (catalog, replicas, next_file) = {
            let mut state = self.state_mut();
            (std::mem::take(&mut state.catalog), std::mem::take(&mut state.replica_changes), state.next_file)
        };
        let mut all = vec![Change::NextFile(next_file)];
        all.extend(catalog.iter().cloned());
        all.extend(changes);
        all.extend(replicas.iter().cloned().map(Change::Replica));
        let pair = &mut *pair;
        let Some(file) = &mut pair.file else { unreachable!("a read-only shard runs no maintenance") };
        let committed = file.commit(&mut pair.manifest, all).await;
        if committed.is_ok() {
            self.revision.set(pair.manifest.revision);
        } else {
            let mut state = self.state_mut();
            let newer = std::mem::replace(&mut state.catalog, catalog);
            state.catalog.extend(newer);
            state.replica_changes.splice(..0, replicas);
        }
        committed
    }

    /// Tells the manifest that groups up to `durable` are durable.
    pub(crate) async fn record_durable(self: &Rc<Self>, durable: GroupNumber) {
        if self.manifest.lock().await.manifest.durable_group() < durable {
            self.report_end(self.commit_manifest(vec![Change::Durable(durable)]).await);
        }
    }

    /// As [`record_durable`](Self::record_durable) for the shard's last group, after which it writes nothing.
    pub(crate) async fn record_close(self: &Rc<Self>, last: GroupNumber) {
        if self.has_clean_wal {
            match self.commit_manifest(Change::clean_close(last).into()).await {
                // The clean-close mark needs more disk space than the plain record, so fall back to that.
                Err(ManifestError::Io { .. }) => {}
                committed => return self.report_end(committed),
            }
        }
        self.record_durable(last).await;
    }

    fn report_end(&self, committed: Result<(), ManifestError>) {
        // The log is intact without this record. Recovery only has less evidence of what was durable.
        if let Err(error) = committed {
            tracing::warn!(
                shard = self.shard.0,
                %error,
                "could not record the end of the log in the manifest"
            );
        }
    }

    /// Whether background tasks should end.
    pub(crate) fn is_stopping(&self) -> bool {
        let state = self.state();
        state.ending.is_stopping || state.halted.is_some()
    }

    /// Whether to end the work that a close does not wait for: prewriting, the scrub, and what callers have
    /// asked for, such as an erasure.
    pub(crate) fn is_closing(&self) -> bool {
        self.mailbox.is_closing() || self.is_stopping()
    }

    /// Whether to abandon the rewrite in progress. A close without a timeout completes one that began soon
    /// after the opening, or a series of short runs would begin it again for ever. A later one can wait for
    /// the next run, in which it is early.
    pub(crate) fn abandons_rewrite(&self) -> bool {
        let state = self.state();
        let completes = || state.ending.is_rewrite_early && self.mailbox.closing.timeout().is_none();
        state.halted.is_some() || state.ending.is_stopping && !completes()
    }

    pub(crate) fn task_ended(&self) {
        self.maintenance_tasks.set(self.maintenance_tasks.get() - 1);
    }

    /// Stops the shard permanently, so that it acknowledges nothing more. Only the first reason is kept.
    pub(crate) fn halt(&self, reason: &str) {
        let mut state = self.state_mut();
        if state.halted.is_some() {
            return;
        }
        tracing::error!(
            shard = self.shard.0,
            reason,
            "shard stopped and acknowledges no more appends; fix the cause and reopen the log"
        );
        let reason: Arc<str> = reason.into();
        state.halted = Some(reason.clone());
        let error = AppendError::Halted { shard: self.shard, reason };
        let arrivals = std::mem::take(&mut state.arrivals);
        state.arrival_bytes = 0;
        let waiting = std::mem::take(&mut state.waiting);
        state.waiting_count = 0;
        state.feeds.clear();
        state.appenders.fail(&error);
        drop(state);
        let budget = arrivals.into_iter().map(|queued| queued.arrival.refuse(error.clone())).sum();
        waiting.into_values().flatten().for_each(|fetch| fetch.refuse(&error));
        self.mailbox.end(error);
        self.mailbox.release(budget);
        self.maintain.notify(usize::MAX);
    }
}
