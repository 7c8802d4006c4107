//! The single task per log that runs upload rounds, commands from the handle, and maintenance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thalweg::{FileNumber, Log, Offset, PartitionId};
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::config::TierConfig;
use super::error::TierError;
use super::maintenance::scrub::ScrubPosition;
use super::manifest::catalog::Catalog;
use super::manifest::edit::{Change, TieredPartition};
use super::manifest::log::ManifestLog;
use super::manifest::shared::is_outdated;
use super::panics::catch_panic;
use super::read::check::Check;
use super::read::reader::Reader;
use super::state::{Archive, Staged};
use super::status::Shared;
use super::upload::backlog::measure;
use super::upload::round::Round;
use crate::store::{Failure, ObjectStore};

/// The delay before failed work is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A job that the handle requests.
#[derive(Clone, Copy)]
pub(crate) enum Job {
    /// Drop the records below an offset.
    Trim(PartitionId, Offset),
    /// Upload all flushed records, even if they are not due.
    Flush,
    /// The same for one partition, even if another node leads it.
    FlushPartition(PartitionId),
    /// Read the manifest again, and check that this log may write it.
    Refresh,
    /// Run the periodic maintenance jobs now.
    Maintenance,
    /// Merge small objects into as few as possible.
    CompactObjects,
    /// Give each partition one object.
    SingleObjects,
}

/// A job, and the channel that gets its result once it is durable.
pub(crate) struct Command {
    pub job: Job,
    pub reply: oneshot::Sender<Result<(), TierError>>,
}

pub(crate) struct Worker {
    pub(crate) log: Log,
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) manifest: ManifestLog,
    pub(crate) reader: Reader,
    pub(crate) config: TierConfig,
    pub(crate) shared: Arc<Shared>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) staged: Staged,
    commands: mpsc::Receiver<Command>,
    /// Objects named since the worker started.
    pub(crate) objects: u32,
    /// Whether this process has taken ownership of the manifest, with a new epoch.
    pub(crate) owns: bool,
    /// In a cluster, the epoch in the names of this process's objects.
    pub(crate) own_epoch: Option<u32>,
    pub(crate) refreshed_at: Instant,
    /// Set after a failure: a commit may have succeeded without the shards knowing.
    in_doubt: bool,
    /// The shard that was first in the last round. It rotates, so that no shard starves.
    pub(crate) first_shard: usize,
    /// For each shard, the partition that was planned last, for the same reason.
    pub(crate) last_turns: Vec<PartitionId>,
    /// New partitions whose metadata has been uploaded.
    pub(crate) announced: BTreeSet<PartitionId>,
    maintained_at: Instant,
    /// Merging was interrupted to let uploads run.
    pub(crate) merging: bool,
    /// Unreferenced objects, and when each was first seen.
    pub(crate) unreferenced: BTreeMap<String, Instant>,
    /// The object that was scrubbed last.
    pub(crate) scrubbed: FileNumber,
    /// The scrub of the next object, if that is too large for one pass.
    pub(crate) checking: Option<Check>,
    /// The current or last scrub of a local segment.
    pub(crate) scrubbing: Option<JoinHandle<ScrubPosition>>,
    /// Partitions that could not be read to their end in the last round.
    pub(crate) unread: BTreeSet<PartitionId>,
    /// Objects with short runs that clustering could not improve.
    pub(crate) left: BTreeSet<FileNumber>,
    /// Corrupt objects that have not been replaced. Merges skip them.
    pub(crate) damaged: BTreeSet<FileNumber>,
}

impl Worker {
    pub(crate) fn new(
        log: Log,
        store: Arc<dyn ObjectStore>,
        manifest: ManifestLog,
        reader: Reader,
        config: TierConfig,
        shared: Arc<Shared>,
        commands: mpsc::Receiver<Command>,
    ) -> Worker {
        let last_turns = vec![PartitionId(0); log.shards()];
        Worker {
            archive: Arc::new(Archive::new(store.clone())),
            staged: Staged::default(),
            log,
            store,
            manifest,
            reader,
            config,
            shared,
            commands,
            objects: 0,
            owns: false,
            own_epoch: None,
            refreshed_at: Instant::now(),
            in_doubt: false,
            first_shard: 0,
            last_turns,
            announced: BTreeSet::new(),
            maintained_at: Instant::now(),
            merging: false,
            unreferenced: BTreeMap::new(),
            scrubbed: FileNumber(0),
            checking: None,
            scrubbing: None,
            unread: BTreeSet::new(),
            left: BTreeSet::new(),
            damaged: BTreeSet::new(),
        }
    }

    /// Tells the log which offsets are remote, before any read. With `takes_over`, the previous owner's
    /// partitions are dropped.
    pub(crate) async fn begin(&mut self, takes_over: bool) -> Result<(), TierError> {
        if takes_over {
            // Also clear the ranges that the log learned from a previous store.
            for partition in self.log.partitions() {
                partition.set_remote_range(Offset(0)..Offset(0), Arc::new(self.reader.clone())).await;
            }
            return self.take_ownership().await;
        }
        self.publish_all_ranges().await
    }

    /// Tells the shards the remote range of every partition. A partition must not end earlier on disk than in
    /// the store: new records would reuse remote offsets, and would never be uploaded.
    async fn publish_all_ranges(&self) -> Result<(), TierError> {
        if self.shared.roles.is_some() {
            self.publish_changed_ranges().await;
            return Ok(());
        }
        let all: Vec<_> = {
            let catalog = self.manifest.catalog().read();
            catalog
                .partitions
                .values()
                .map(|kept| (kept.meta.id, kept.meta.name.clone(), kept.end()))
                .collect()
        };
        let mut extents = Vec::new();
        for (id, name, kept_end) in &all {
            if let Some(partition) = self.log.partition(name).ok().filter(|found| found.id() == *id) {
                extents.push((name, *kept_end, partition.watermarks()));
            }
        }
        for (name, kept_end, extent) in extents {
            let log_end = extent.await.map(|extent| extent.log_end());
            if let Some(log_end) = log_end.filter(|log_end| *log_end < kept_end) {
                let (store, partition) = (self.store.url().to_owned(), name.clone());
                return Err(TierError::Shorter { store, partition, log_end, kept_end });
            }
        }
        self.publish_ranges(all.iter().map(|(id, ..)| *id)).await;
        Ok(())
    }

    /// Runs until the handle is dropped. After fencing or a panic, it only rejects commands.
    pub(crate) async fn run(mut self) {
        let look_again = Duration::from_millis((self.config.upload_age_max_ms / 4).clamp(20, 1000));
        let (mut next_look, mut looked) = (Instant::now(), false);
        loop {
            // Alternate between commands and uploads, so that neither starves.
            let rest = next_look.saturating_duration_since(Instant::now());
            let command = match std::mem::take(&mut looked).then(|| self.commands.try_recv()) {
                Some(Ok(command)) => Some(Some(command)),
                Some(Err(TryRecvError::Disconnected)) => Some(None),
                _ if rest.is_zero() => None,
                _ => tokio::time::timeout(rest, self.commands.recv()).await.ok(),
            };
            let (done, reply) = match command {
                Some(None) => return,
                Some(Some(Command { job, reply })) => (catch_panic(self.execute(job)).await, Some(reply)),
                None => {
                    let done = catch_panic(self.background_step()).await;
                    let rest = match &done {
                        Ok(true) => Duration::ZERO,
                        Ok(false) => look_again,
                        Err(error) if self.is_overtaken(error) => look_again / 10,
                        Err(_) => RETRY_AFTER,
                    };
                    (next_look, looked) = (Instant::now() + rest, true);
                    (done.map(drop), None)
                }
            };
            let done = self.explain(done).await;
            if let Err(error) = &done {
                self.in_doubt = true;
                if !self.is_overtaken(error) {
                    self.shared.failed(error);
                }
            }
            let fatal = done.as_ref().err().and_then(TierError::as_fatal);
            if let Some(reply) = reply {
                let _ = reply.send(done);
            }
            if let Some(fatal) = fatal {
                tracing::error!(error = %fatal, "uploads have stopped; new records stay on disk only");
                if matches!(fatal, TierError::Fenced { .. } | TierError::LeaseLost(_)) {
                    self.shared.fenced();
                }
                self.manifest.lease = None; // release it: the next owner is waiting
                return self.refuse_all(&fatal).await;
            }
        }
    }

    fn is_overtaken(&self, error: &TierError) -> bool {
        self.shared.roles.is_some() && is_outdated(error)
    }

    /// Reports fencing as the cause if an object is missing because a new owner deleted it.
    async fn explain(&self, done: Result<(), TierError>) -> Result<(), TierError> {
        let is_missing = matches!(&done, Err(TierError::Store(error)) if error.failure == Failure::NotFound);
        if is_missing
            && self.owns
            && self.shared.roles.is_none()
            && let Err(fatal) = catch_panic(self.manifest.check_owner()).await
            && let TierError::Fenced { owner, .. } = fatal
            // Otherwise it is our own commit, whose response was lost.
            && owner != self.log.identity()
        {
            return Err(fatal);
        }
        done
    }

    /// Fails all further commands with the error that stopped the worker.
    async fn refuse_all(&mut self, fatal: &TierError) {
        while let Some(Command { reply, .. }) = self.commands.recv().await {
            fatal.as_fatal().map(|error| reply.send(Err(error)));
        }
    }

    /// Resolves a failed commit before planning from the manifest. During an outage this costs one small
    /// request, instead of building objects that cannot be uploaded.
    async fn catch_up(&mut self) -> Result<(), TierError> {
        if self.shared.roles.is_some() {
            self.follow(self.in_doubt).await?;
        } else if self.in_doubt && self.owns {
            self.manifest.hold().await?;
            self.manifest.settle().await?;
            self.manifest.check_owner().await?;
            self.publish_all_ranges().await?;
        }
        self.in_doubt = false;
        Ok(())
    }

    async fn execute(&mut self, job: Job) -> Result<(), TierError> {
        const RETRIES_MAX: u32 = 8;
        for _ in 0..RETRIES_MAX {
            match self.attempt(job).await {
                Err(error) if self.is_overtaken(&error) => self.in_doubt = true,
                done => return done,
            }
        }
        self.attempt(job).await
    }

    async fn attempt(&mut self, job: Job) -> Result<(), TierError> {
        self.in_doubt |= self.shared.roles.is_some();
        self.catch_up().await?;
        match job {
            Job::Trim(id, to) => self.trim(id, to).await,
            Job::Flush => self.flush(None).await,
            Job::FlushPartition(id) => {
                self.shared.set_borrowed(Some(id));
                let flushed = self.flush(Some(id)).await;
                self.shared.set_borrowed(None);
                flushed
            }
            Job::Refresh if self.shared.roles.is_some() => Ok(()),
            Job::Refresh => {
                self.take_ownership().await?;
                self.manifest.check_owner().await
            }
            Job::Maintenance => self.run_maintenance().await,
            Job::CompactObjects => self.compact_objects().await,
            Job::SingleObjects => self.make_singles().await,
        }
    }

    /// Runs one upload round, and any maintenance that is due. Returns whether more work is waiting.
    async fn background_step(&mut self) -> Result<bool, TierError> {
        self.catch_up().await?;
        let more = matches!(self.upload(None).await?, Round::Progressed);
        if self.maintained_at.elapsed() >= Duration::from_millis(self.config.check_interval_ms) {
            self.maintained_at = Instant::now();
            self.run_maintenance().await?;
        } else if std::mem::take(&mut self.merging) {
            self.merging = self.merge_next().await?;
        }
        Ok(more || self.merging)
    }

    /// Uploads the flushed records of all partitions, or of `only` one.
    pub(crate) async fn flush(&mut self, only: Option<PartitionId>) -> Result<(), TierError> {
        // Fix the end offsets first: under constant ingest the backlog is never empty.
        let untiered = measure(&self.log, &self.shared).await.into_iter().flatten();
        let untiered = untiered.filter(|each| only.is_none_or(|only| only == each.partition));
        let ends = untiered.map(|each| (each.partition, each.to)).collect();
        self.flush_to(ends).await
    }

    /// Uploads these partitions up to these offsets.
    pub(crate) async fn flush_to(
        &mut self,
        mut ends: BTreeMap<PartitionId, Offset>,
    ) -> Result<(), TierError> {
        let mut unread = None;
        loop {
            match self.upload(Some(&ends)).await? {
                Round::Progressed => {}
                Round::Idle => return unread.map_or(Ok(()), |error| Err(TierError::Unread(error))),
                // Upload the other partitions anyway.
                Round::Unreadable(error, partitions) => {
                    ends.retain(|partition, _| !partitions.contains(partition));
                    unread = Some(error);
                }
            }
        }
    }

    /// Takes ownership of the manifest once, then publishes its ranges, which may be ahead of the local copy.
    pub(crate) async fn take_ownership(&mut self) -> Result<(), TierError> {
        if !self.owns && self.shared.roles.is_some() {
            self.own_epoch = Some(self.manifest.commit_shared(Vec::new(), true).await?);
            self.owns = true;
        } else if !self.owns {
            let identity = self.log.identity();
            // Another directory's partitions are not ours, even if their names and ids match.
            let foreign = |catalog: &Catalog| match catalog.owner == identity {
                true => Vec::new(),
                false => catalog.partitions.keys().copied().map(Change::Dropped).collect(),
            };
            self.manifest.take_ownership(foreign).await?;
            self.owns = true;
            self.publish_all_ranges().await?;
        }
        Ok(())
    }

    /// Tells the shards which offsets of these partitions are remote, and so may be deleted from disk.
    pub(crate) async fn publish_ranges(&self, partitions: impl Iterator<Item = PartitionId>) {
        if self.shared.roles.is_some() {
            return self.publish_changed_ranges().await;
        }
        let mut told = Vec::new();
        for id in partitions {
            let _in_order = self.shared.lock_publishing();
            let kept = self
                .manifest
                .catalog()
                .read()
                .of_id(id)
                .map(|kept| (kept.meta.name.clone(), kept.meta.start..kept.end()));
            let Some((name, range)) = kept else { continue };
            if let Some(partition) = self.log.partition(&name).ok().filter(|found| found.id() == id) {
                told.push(partition.set_remote_range(range, Arc::new(self.reader.clone())));
            }
        }
        for ticket in told {
            ticket.await;
        }
    }

    /// Updates a partition's manifest entry, if it has one.
    async fn change(
        &mut self,
        id: PartitionId,
        change: impl FnOnce(&mut TieredPartition),
    ) -> Result<(), TierError> {
        if self.shared.roles.is_some() {
            // That may read newer versions, so it comes before the entry is copied.
            self.take_ownership().await?;
        }
        let known = self.manifest.catalog().read().of_id(id).map(|kept| kept.meta.clone());
        let Some(before) = known else { return Ok(()) };
        let mut meta = before.clone();
        change(&mut meta);
        if meta != before {
            self.take_ownership().await?;
            self.manifest.commit(vec![Change::Partition(meta)]).await?;
            self.publish_ranges([id].into_iter()).await;
        }
        Ok(())
    }

    async fn trim(&mut self, id: PartitionId, to: Offset) -> Result<(), TierError> {
        if to > Offset(0) {
            // Without an entry, a recovery would start the partition at 0 and reuse the trimmed offsets.
            self.ensure_entry(id).await?;
        }
        self.cover_with_state(id, to).await?;
        self.change(id, |meta| meta.start = meta.start.max(to)).await?;
        // The trim may have moved the remote end to that of the snapshot.
        self.upload_states().await
    }

    /// Applies the log's partition deletions and setting changes to the manifest.
    pub(crate) async fn sync_partitions(&mut self) -> Result<(), TierError> {
        self.announced.clear();
        let mut changes = Vec::new();
        if self.shared.roles.is_none() && !self.deletions().is_empty() {
            self.flush_metadata().await?;
            changes = self.deletions();
        }
        let known: Vec<_> =
            self.manifest.catalog().read().partitions.values().map(|kept| kept.meta.clone()).collect();
        for meta in known.into_iter().filter(|meta| self.shared.uploads(&meta.name)) {
            let found = self.log.partition(&meta.name).ok().filter(|found| found.id() == meta.id);
            let Some(partition) = found else { continue };
            let Some(info) = partition.describe().await else { continue };
            let retention = self.shared.retention(meta.id).unwrap_or(meta.retention);
            if (info.config, retention) != (meta.config, meta.retention) {
                changes.push(Change::Partition(TieredPartition { config: info.config, retention, ..meta }));
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.take_ownership().await?;
        self.manifest.commit(changes).await
    }
}
