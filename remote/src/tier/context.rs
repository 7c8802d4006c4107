//! What uploads and maintenance share: the log, the store, and this process's right to the manifest.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::config::PartitionSettings;
use thalweg::internal::wire::NEWEST_VERSION;
use thalweg::internal::{AgeExt, LogExt};
use thalweg::{Log, Offset, Partition, PartitionId};

use super::claim::Verdict;
use super::commands::{Command, Job, Submitter};
use super::committer::Manifest;
use super::config::TierConfig;
use super::error::TierError;
use super::manifest::catalog::Catalog;
use super::manifest::edit::{Change, TieredPartition};
use super::manifest::index::Index;
use super::manifest::log::is_outdated;
use super::manifest::op::Op;
use super::manifest::proposal::Proposal;
use super::names::{Names, ObjectNames};
use super::panics::catch_panic;
use super::ranges::{Ranges, find_partition};
use super::state::Archive;
use super::status::Shared;
use crate::store::{Deleter, Failure, ObjectStore};

/// How often a job is planned again because another commit came first.
pub(crate) const RETRIES_MAX: u32 = 8;

#[derive(Default)]
pub(crate) struct Standing {
    /// Whether this process has fenced all earlier ones. The nodes of a cluster do not.
    owns: AtomicBool,
    /// Set after a failure: a commit may have succeeded without the shards knowing.
    in_doubt: AtomicBool,
    /// Held while `owns` or `in_doubt` changes.
    changing: tokio::sync::Mutex<()>,
}

/// A guard of [`catalog`](Self::catalog) must be dropped before the next is taken, because a commit may be
/// waiting between the two.
pub(crate) struct Context {
    pub log: Log,
    pub store: Arc<dyn ObjectStore>,
    pub deleter: Arc<Deleter>,
    pub config: TierConfig,
    pub shared: Arc<Shared>,
    pub manifest: Arc<Manifest>,
    pub index: Arc<Index>,
    pub archive: Arc<Archive>,
    pub ranges: Ranges,
    pub names: Names,
    pub uploader: Submitter<Job>,
    pub standing: Standing,
}

impl Context {
    pub(crate) fn catalog(&self) -> std::sync::RwLockReadGuard<'_, Catalog> {
        self.manifest.catalog.read()
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.shared.roles.is_some()
    }

    /// Whether this log applies retention and finds garbage for all partitions.
    pub(crate) fn maintains(&self) -> bool {
        self.shared.roles.as_ref().is_none_or(|roles| roles.maintains())
    }

    /// Whether new objects are compressed. A node's log has the newest format once all nodes can read it.
    pub(crate) fn compresses(&self) -> bool {
        self.config.compress && self.log.format_version() >= NEWEST_VERSION
    }

    pub(crate) fn partition(&self, name: &str, id: PartitionId) -> Option<Partition> {
        find_partition(&self.log, name, id)
    }

    /// The settings that a stored partition has now, or had before its deletion. None if its shard has ended.
    pub(crate) async fn settings(&self, meta: &TieredPartition) -> Option<PartitionSettings> {
        let Some(partition) = self.partition(&meta.name, meta.id) else { return Some(meta.config) };
        partition.describe().await.map(|info| info.config)
    }

    /// The offset up to which records may leave the store.
    pub(crate) fn removable_to(&self, meta: &TieredPartition) -> Offset {
        match meta.config.tiered && self.log.has_derived_state(&meta.name) {
            true => self.archive.end(&meta.name),
            false => Offset(u64::MAX),
        }
    }

    /// Tells the log which offsets are remote, before any read. With `takes_over`, the previous owner's
    /// partitions are dropped. `trouble` is why the opening could not use the store.
    pub(crate) async fn begin(&self, takes_over: bool, trouble: Option<TierError>) -> Result<(), TierError> {
        if let Some(error @ (TierError::Behind { .. } | TierError::StaleStore { .. })) = &trouble {
            // An older store lacks records that the local copy lists, so they must not leave the disk.
            self.shared.failed(error);
            return Ok(());
        }
        if takes_over {
            self.ranges.clear().await;
            self.take_ownership().await?;
        } else if self.trusts_store() {
            self.ranges.publish_all(self.store.url()).await?;
        }
        self.serve_reads().await;
        trouble.map_or_else(|| self.confirm_claim(), |error| self.shared.failed(&error));
        Ok(())
    }

    async fn serve_reads(&self) {
        self.log.set_remote_log(Arc::new(self.ranges.publisher.reader.clone())).await;
    }

    pub(crate) fn trusts_store(&self) -> bool {
        self.shared.roles.as_ref().is_none_or(|roles| roles.trusts_store())
    }

    /// Whether this process may commit.
    pub(crate) fn owns(&self) -> bool {
        self.is_shared() || self.standing.owns.load(Ordering::Acquire)
    }

    /// Takes ownership of the manifest once, then publishes its ranges, which may be ahead of the local copy.
    pub(crate) async fn take_ownership(&self) -> Result<(), TierError> {
        if self.owns() {
            return Ok(());
        }
        let _changing = self.standing.changing.lock().await;
        if self.owns() {
            return Ok(());
        }
        let identity = self.log.identity();
        // Another directory's partitions are not ours, even if their names and ids match.
        let foreign = |catalog: &Catalog| match catalog.owner == identity {
            true => Vec::new(),
            false => catalog.partitions.keys().copied().map(Change::Dropped).collect(),
        };
        self.manifest.take_ownership(foreign).await?;
        self.names.set_epoch(self.catalog().epoch);
        let published = self.ranges.publish_all(self.store.url()).await;
        self.standing.in_doubt.store(published.is_err(), Ordering::Release);
        self.standing.owns.store(true, Ordering::Release);
        published?;
        if self.shared.claim.is_some() {
            // A log that has started on an older store has not done this yet.
            self.serve_reads().await;
        }
        self.confirm_claim();
        Ok(())
    }

    /// Tells a program's directory that the store has accepted it.
    pub(crate) fn confirm_claim(&self) {
        if let Some(claim) = self.shared.claim.as_ref().filter(|_| !self.shared.fatal.initialized()) {
            claim.record(Verdict::Accepted);
        }
    }

    /// Names for a job's objects. The process takes a new epoch if the manifest accepts no more numbers of
    /// its present epoch.
    pub(crate) async fn object_names(&self) -> Result<ObjectNames, TierError> {
        self.take_ownership().await?;
        let is_usable = || self.names.peek().is_some_and(|next| self.catalog().accepts(next));
        if !is_usable() {
            let _changing = self.standing.changing.lock().await;
            if !is_usable() {
                self.names.set_epoch(self.manifest.commit(Proposal::for_epoch()).await?);
            }
        }
        Ok(self.names.begin(self.log.identity()))
    }

    /// Resolves a failed commit before planning from the manifest. During an outage this costs one small
    /// request, instead of building objects that cannot be uploaded. With `is_fresh`, a node of a cluster
    /// reads the others' commits in any case.
    pub(crate) async fn catch_up(&self, is_fresh: bool) -> Result<(), TierError> {
        // The other task must not plan while an exclusive owner's doubt is being resolved.
        let _changing = if self.is_shared() { None } else { Some(self.standing.changing.lock().await) };
        let was_in_doubt = self.standing.in_doubt.swap(false, Ordering::AcqRel);
        let resolved = match self.is_shared() {
            true if was_in_doubt || is_fresh => self.manifest.refresh().await,
            false if was_in_doubt && self.owns() => self.resolve().await,
            _ => Ok(()),
        };
        self.standing.in_doubt.fetch_or(resolved.is_err(), Ordering::AcqRel);
        if self.is_shared() && self.trusts_store() {
            self.ranges.publish_changed().await;
        }
        if was_in_doubt && resolved.is_ok() && self.owns() {
            self.shared.health.resolved();
        }
        resolved
    }

    /// Call it before taking an object for lost: another node or a new owner may have replaced it.
    pub(crate) async fn confirm_manifest(&self) -> Result<(), TierError> {
        if self.is_shared() { self.manifest.refresh().await } else { self.manifest.check_owner().await }
    }

    async fn resolve(&self) -> Result<(), TierError> {
        let mut log = self.manifest.lock().await;
        log.hold().await?;
        log.settle().await?;
        log.check_owner().await?;
        drop(log);
        self.ranges.publish_all(self.store.url()).await
    }

    /// Commits the changes that `plan` makes for the current state, and returns whether there were any.
    /// Keep the [`ObjectNames`] of new objects until it returns.
    pub(crate) async fn commit<T: Into<Op>>(
        &self,
        plan: impl FnOnce(&Catalog) -> Vec<T>,
    ) -> Result<bool, TierError> {
        self.take_ownership().await?;
        let proposal = {
            let catalog = self.catalog();
            let ops = Vec::from_iter(plan(&catalog).into_iter().map(T::into));
            if ops.is_empty() {
                return Ok(false);
            }
            Proposal::new(&catalog, ops)?
        };
        self.manifest.commit(proposal).await.map(|_| true)
    }

    /// Reports a job's failure, and gives the commands their result.
    pub(crate) async fn respond<J>(&self, mut done: Result<(), TierError>, commands: Vec<Command<J>>) {
        if let Err(error) = done {
            done = Err(self.report(error).await);
        }
        commands.into_iter().for_each(|command| drop(command.reply.send(done.clone())));
    }

    /// Records a job's failure, and returns it with its cause. A fatal error stops all tasks.
    pub(crate) async fn report(&self, error: TierError) -> TierError {
        let error = self.explain(error).await;
        if !is_outdated(&error) {
            self.standing.in_doubt.store(true, Ordering::Release);
            self.shared.failed(&error);
        }
        if error.is_fatal() || self.shared.claim.is_some() && error.denies_ownership() {
            self.shared.stop(&error);
        } else if matches!(
            error,
            TierError::Older { .. } | TierError::Superseded { .. } | TierError::InUse { .. }
        ) {
            _ = self.shared.outdated.set(error.clone());
        }
        error
    }

    /// Reports fencing as the cause if an object is missing because a new owner deleted it.
    async fn explain(&self, error: TierError) -> TierError {
        if matches!(&error, TierError::Store(error) if error.failure == Failure::NotFound)
            && self.standing.owns.load(Ordering::Acquire)
            && let Err(fatal) = catch_panic(self.manifest.check_owner()).await
        {
            return if fatal.is_fatal() { fatal } else { error };
        }
        error
    }
}
