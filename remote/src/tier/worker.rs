//! The one task that moves the history on: uploads in rounds, what others ask for, and clearing up.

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
use super::panics::catch_panic;
use super::read::check::Check;
use super::read::reader::Reader;
use super::status::Shared;
use super::upload::backlog::measure;
use super::upload::round::Round;
use crate::store::{Failure, ObjectStore};

/// The wait after a failure, until it is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What others ask of the worker.
pub(crate) enum Job {
    /// Records below an offset go, for good.
    Trim(PartitionId, Offset),
    /// All that is flushed goes now, however little it is.
    Flush,
    /// Retention, merging and clearing up look for work now.
    Maintenance,
    /// Small objects become as few as may be.
    CompactObjects,
    /// Each partition gets one object.
    SingleObjects,
}

/// It is answered when it is done and durable.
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
    commands: mpsc::Receiver<Command>,
    /// Objects of this life so far.
    pub(crate) objects: u32,
    /// Whether this directory has said that the history is its own.
    pub(crate) owns: bool,
    /// Something failed: a step may have been taken all the same, and the shards do not know.
    in_doubt: bool,
    /// The shard that came first in the last round: each has its turn when there is more than can go.
    pub(crate) first_shard: usize,
    /// Of each shard the partition that had its turn last: as above.
    pub(crate) last_turns: Vec<PartitionId>,
    maintained_at: Instant,
    /// There was more to merge than uploads could wait for.
    pub(crate) merging: bool,
    /// Objects that nothing refers to, since when they are known to be so.
    pub(crate) unreferenced: BTreeMap<String, Instant>,
    /// The object that was last read again.
    pub(crate) scrubbed: FileNumber,
    /// The one behind it, if it is too large to be read at once.
    pub(crate) checking: Option<Check>,
    /// The segment on disk that is being read again, or was last.
    pub(crate) scrubbing: Option<JoinHandle<ScrubPosition>>,
    /// Partitions that could not be read to their end in the last round.
    pub(crate) unread: BTreeSet<PartitionId>,
    /// Objects with short runs that nothing could be done about.
    pub(crate) left: BTreeSet<FileNumber>,
    /// Objects that were found damaged, and not replaced since: they are not merged.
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
            log,
            store,
            manifest,
            reader,
            config,
            shared,
            commands,
            objects: 0,
            owns: false,
            in_doubt: false,
            first_shard: 0,
            last_turns,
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

    /// Tells the log what is kept of its partitions: before anybody reads from it. `takes_over`: of whose
    /// history this has been so far, nothing is kept.
    pub(crate) async fn begin(&mut self, takes_over: bool) -> Result<(), TierError> {
        if takes_over {
            // Nor is what an earlier life of the history has told the log.
            for partition in self.log.partitions() {
                partition.kept_elsewhere(Offset(0)..Offset(0), Arc::new(self.reader.clone())).await;
            }
            return self.take_ownership().await;
        }
        self.publish_all_ranges().await
    }

    /// Tells the shards what there is of every partition. None may end before its history: readers would get
    /// other records than those that are appended now, and these would never be uploaded.
    async fn publish_all_ranges(&self) -> Result<(), TierError> {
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
                extents.push((name, *kept_end, partition.extent()));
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

    /// Works until nobody can ask it for anything any more, another owner has the history, or it panics.
    pub(crate) async fn run(mut self) {
        let look_again = Duration::from_millis((self.config.upload_age_max_ms / 4).clamp(20, 1000));
        let (mut next_look, mut looked) = (Instant::now(), false);
        loop {
            // However many commands there are, uploads go on; and however much there is to upload, commands
            // do.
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
                        Err(_) => RETRY_AFTER,
                    };
                    (next_look, looked) = (Instant::now() + rest, true);
                    (done.map(drop), None)
                }
            };
            let done = self.explain(done).await;
            if let Err(error) = &done {
                self.in_doubt = true;
                self.shared.failed(error);
            }
            let fatal = done.as_ref().err().and_then(TierError::as_fatal);
            if let Some(reply) = reply {
                let _ = reply.send(done);
            }
            if let Some(fatal) = fatal {
                tracing::error!(error = %fatal, "this log uploads nothing any more");
                if matches!(fatal, TierError::Fenced { .. } | TierError::LeaseLost(_)) {
                    self.shared.fenced();
                }
                self.manifest.lease = None; // whoever comes next waits for it to end
                return self.refuse_all(&fatal).await;
            }
        }
    }

    /// An object that is missing may have been cleared away by the next owner: then that is what went wrong.
    async fn explain(&self, done: Result<(), TierError>) -> Result<(), TierError> {
        let is_missing = matches!(&done, Err(TierError::Store(error)) if error.failure == Failure::NotFound);
        if is_missing
            && self.owns
            && let Err(fatal @ TierError::Fenced { owner, .. }) = catch_panic(self.manifest.check_owner()).await
            // Else it is a step of ours whose answer was lost.
            && owner != self.log.identity()
        {
            return Err(fatal);
        }
        done
    }

    /// Tells everybody what has ended it.
    async fn refuse_all(&mut self, fatal: &TierError) {
        while let Some(Command { reply, .. }) = self.commands.recv().await {
            fatal.as_fatal().map(|error| reply.send(Err(error)));
        }
    }

    /// Finds out what became of a step that failed, before anything is planned on what the catalog says.
    /// While the store is away that is one small request, and no object is gathered in vain.
    async fn catch_up(&mut self) -> Result<(), TierError> {
        if self.in_doubt && self.owns {
            self.manifest.hold().await?;
            self.manifest.settle().await?;
            self.manifest.check_owner().await?;
            self.publish_all_ranges().await?;
        }
        self.in_doubt = false;
        Ok(())
    }

    async fn execute(&mut self, job: Job) -> Result<(), TierError> {
        self.catch_up().await?;
        match job {
            Job::Trim(id, to) => self.trim(id, to).await,
            Job::Flush => self.flush().await,
            Job::Maintenance => self.run_maintenance().await,
            Job::CompactObjects => self.compact_objects().await,
            Job::SingleObjects => self.make_singles().await,
        }
    }

    /// What there is to do without being asked. Returns whether there is more of it.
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

    async fn flush(&mut self) -> Result<(), TierError> {
        // What comes later is not waited for: there may always be more.
        let untiered = measure(&self.log, &self.shared).await.into_iter().flatten();
        let mut ends: BTreeMap<_, _> = untiered.map(|each| (each.partition, each.to)).collect();
        let mut unread = None;
        loop {
            match self.upload(Some(&ends)).await? {
                Round::Progressed => {}
                Round::Idle => return unread.map_or(Ok(()), |error| Err(TierError::Unread(error))),
                // The others go all the same.
                Round::Unreadable(error, partitions) => {
                    ends.retain(|partition, _| !partitions.contains(partition));
                    unread = Some(error);
                }
            }
        }
    }

    /// Says once that the history is this directory's, and tells the shards what it has: it may be more than
    /// was known.
    pub(crate) async fn take_ownership(&mut self) -> Result<(), TierError> {
        if !self.owns {
            let identity = self.log.identity();
            // Partitions of another directory are others, whatever their names and ids are.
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

    /// Tells the shards what is kept of partitions, so that it may leave their disks.
    pub(crate) async fn publish_ranges(&self, partitions: impl Iterator<Item = PartitionId>) {
        let mut told = Vec::new();
        for id in partitions {
            let kept = self
                .manifest
                .catalog()
                .read()
                .of_id(id)
                .map(|kept| (kept.meta.name.clone(), kept.meta.start..kept.end()));
            let Some((name, range)) = kept else { continue };
            if let Some(partition) = self.log.partition(&name).ok().filter(|found| found.id() == id) {
                told.push(partition.kept_elsewhere(range, Arc::new(self.reader.clone())));
            }
        }
        for ticket in told {
            ticket.await;
        }
    }

    /// Changes what is known of a partition. One that the history has nothing of is left as it is.
    async fn change(
        &mut self,
        id: PartitionId,
        change: impl FnOnce(&mut TieredPartition),
    ) -> Result<(), TierError> {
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
        self.change(id, |meta| meta.start = meta.start.max(to)).await
    }

    /// Lets the history follow the log: partitions that were deleted, and settings that have changed.
    pub(crate) async fn sync_partitions(&mut self) -> Result<(), TierError> {
        let known: Vec<_> =
            self.manifest.catalog().read().partitions.values().map(|kept| kept.meta.clone()).collect();
        let mut changes = Vec::new();
        for meta in known {
            let found = self.log.partition(&meta.name).ok().filter(|found| found.id() == meta.id);
            let Some(partition) = found else {
                changes.push(Change::Dropped(meta.number));
                continue;
            };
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
