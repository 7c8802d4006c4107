//! Commits to the sequence of manifest versions, and fencing.
//!
//! A commit is the conditional create of the next version's object. A writer that finds another writer's
//! object there has been fenced, whatever its clock or lease says.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use thalweg::Log;
use tokio::time::timeout;

use super::catalog::{Catalog, Conflict};
use super::edit::{Change, Edit, ObjectMeta, edit_name};
use super::lease::{UploadLease, head};
use super::local_copy::{CatalogCopy, delete_versions};
use super::versions::{VERSIONS, decode_version, last_number, load};
use crate::store::{
    Failure, ObjectStore, PutOutcome, StoreError, not_conditional, put_if_absent, require_conditional_create,
};
use crate::tier::error::TierError;

/// Most versions between two snapshots.
const DELTAS_MAX: u64 = 256;
/// A snapshot is also written once the versions since the last one reach its size, or this if larger.
const DELTA_BYTES_MIN: usize = 1 << 20;
/// How often a new owner catches up with unknown versions, from its own last process or the previous owner.
/// It races with every node of a cluster that still runs.
const CATCH_UPS_MAX: u32 = 100;
const EARLY_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The manifest's state, shared with readers.
#[derive(Clone, Default)]
pub(crate) struct SharedCatalog {
    state: Arc<RwLock<Catalog>>,
    /// In a cluster, the log whose partition ids the entries get.
    node: Option<Log>,
}

impl SharedCatalog {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Catalog> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn apply(&self, edit: &Edit, crc: u32) -> Result<(), Conflict> {
        self.update(|catalog| catalog.apply(edit, crc))
    }

    pub(super) fn replace(&self, catalog: Catalog) {
        self.update(|before| *before = catalog);
    }

    /// Changes the state. In a cluster, the entries then get the ids of this node's partitions.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Catalog) -> T) -> T {
        let mut catalog = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let outcome = change(&mut catalog);
        if let Some(log) = &self.node {
            catalog.localize(|name| log.partition(name).ok().map(|partition| partition.id()));
        }
        outcome
    }
}

/// A commit whose outcome is unknown. It must be resolved before the next one.
pub(super) struct PendingCommit {
    pub edit: Edit,
    pub bytes: Bytes,
    pub crc: u32,
}

/// The owner's handle for committing to the manifest.
pub(crate) struct ManifestLog {
    pub(super) store: Arc<dyn ObjectStore>,
    copy: CatalogCopy,
    pub(super) owner: u128,
    /// In a cluster, the epoch in which the present work was planned.
    pub(crate) planned_epoch: Option<u32>,
    /// Whether another directory's manifest may be taken over.
    takes_over: bool,
    /// Whether the manifest has been loaded from the store. Until then the state is that of the local copy.
    met: bool,
    is_store_checked: bool,
    /// Whether the local copy belongs to another manifest. It is kept until the first commit succeeds.
    stale: bool,
    pub(super) catalog: SharedCatalog,
    pub(super) pending: Option<PendingCommit>,
    /// Bytes of the versions since the last snapshot.
    delta_bytes: usize,
    /// Bytes of that snapshot.
    snapshot_bytes: usize,
    /// The last committed version and its bytes.
    last: (u64, Bytes),
    /// Objects that this process has removed from the manifest, until garbage collection takes them.
    removed: Vec<ObjectMeta>,
    /// Checked before each commit, and updated after it.
    pub(crate) lease: Option<UploadLease>,
}

impl ManifestLog {
    /// Loads the catalog, from the store, or from the copy if the store is out of reach.
    ///
    /// # Errors
    /// [`TierError`]. [`TierError::Fenced`] if the history is another directory's, unless `takes_over`.
    pub(crate) async fn open(
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        owner: u128,
        takes_over: bool,
    ) -> Result<ManifestLog, TierError> {
        ManifestLog::open_for(store, copy, owner, takes_over, None).await
    }

    /// As [`open`](Self::open). With `node`, the manifest is [shared](super::shared) by a cluster.
    pub(crate) async fn open_for(
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        owner: u128,
        takes_over: bool,
        node: Option<Log>,
    ) -> Result<ManifestLog, TierError> {
        let copy = CatalogCopy::open(copy).await?;
        let mut manifest = ManifestLog {
            store,
            copy,
            owner,
            takes_over,
            met: false,
            is_store_checked: false,
            stale: false,
            planned_epoch: None,
            catalog: SharedCatalog { node, ..SharedCatalog::default() },
            pending: None,
            delta_bytes: usize::MAX,
            snapshot_bytes: 0,
            last: (0, Bytes::new()),
            removed: Vec::new(),
            lease: None,
        };
        let probed =
            if manifest.copy.last() > 0 && !takes_over { manifest.store.probe().await } else { Ok(()) };
        let loaded = match probed {
            Err(error) if manifest.copy.is_of(manifest.store.url()).await? => Err(error.into()),
            _ => load(&*manifest.store).await,
        };
        match loaded {
            Err(TierError::Store(error)) if error.is_retryable() && !takes_over => {
                let kept = manifest.copy.load(manifest.store.url()).await?.ok_or(error.clone())?;
                tracing::warn!(
                    %error,
                    "the object store is unreachable; starting from the local copy of the remote manifest"
                );
                manifest.catalog.replace(kept);
            }
            loaded => manifest.adopt(loaded?).await?,
        }
        Ok(manifest)
    }

    /// Whether the state is that of the store, and not of the local copy.
    pub(crate) fn has_met_store(&self) -> bool {
        self.met
    }

    /// A store that ignores the condition of a commit would let a fenced owner overwrite its successor's.
    pub(crate) async fn check_store(&mut self) -> Result<(), StoreError> {
        if !self.is_store_checked {
            require_conditional_create(&*self.store).await?;
            self.is_store_checked = true;
        }
        Ok(())
    }

    /// Refuses an unsuitable store at the start. Any other failure is left to the first commit.
    pub(crate) async fn check_store_early(&mut self) -> Result<(), StoreError> {
        let trial = timeout(EARLY_CHECK_TIMEOUT, self.store.enforces_conditional_create());
        if self.met
            && let Ok(Ok(enforces)) = trial.await
        {
            self.is_store_checked = enforces;
            return if enforces { Ok(()) } else { Err(not_conditional(&*self.store)) };
        }
        Ok(())
    }

    /// Adopts the store's manifest, if it is consistent with the local copy.
    async fn adopt(&mut self, loaded: Catalog) -> Result<(), TierError> {
        let (store, found, copied) = (self.store.url().to_owned(), loaded.number, self.copy.last());
        if self.takes_over {
            self.stale = copied > found || loaded.owner != self.owner;
        } else if found > 0 && loaded.owner != self.owner {
            return Err(fenced(&*self.store, &loaded));
        } else if copied > found {
            return Err(TierError::Behind { store, found, copied });
        } else if found > copied + 1 && self.catalog.node.is_none() {
            // The copy gets each version before the next is committed, so it lags by at most one.
            return Err(TierError::Older { store, found, copied });
        }
        if !self.stale {
            self.copy.belongs_to(&store).await?;
        }
        self.catalog.replace(loaded);
        self.met = true;
        Ok(())
    }

    pub(crate) fn catalog(&self) -> &SharedCatalog {
        &self.catalog
    }

    /// Commits a new epoch with this directory as the owner, which fences all earlier writers. `changes`
    /// computes further changes for the same version.
    ///
    /// # Errors
    /// [`TierError`].
    pub(crate) async fn take_ownership(
        &mut self,
        changes: impl Fn(&Catalog) -> Vec<Change>,
    ) -> Result<(), TierError> {
        if !self.met {
            let loaded = load(&*self.store).await?;
            self.adopt(loaded).await?;
        }
        for _ in 0..CATCH_UPS_MAX {
            let (epoch, changes) = {
                let catalog = self.catalog.read();
                (catalog.epoch + 1, changes(&catalog))
            };
            match self.step(epoch, changes).await {
                // The versions are from our previous process, which ended before copying them, or from the
                // previous owner, which writes until it is fenced.
                Err(TierError::Fenced { owner, .. }) if owner == self.owner || self.takes_over => {
                    self.pending = None;
                    self.catch_up().await?;
                }
                done => {
                    self.takes_over &= done.is_err();
                    return done;
                }
            }
        }
        Err(fenced(&*self.store, &self.catalog.read()))
    }

    /// Adopts the versions that another process has committed. A successor reads only the new ones: a busy
    /// owner commits again in the time that a whole load takes.
    async fn catch_up(&mut self) -> Result<(), TierError> {
        let mut catalog = self.catalog.read().clone();
        if self.takes_over
            && let Ok(Some(versions)) = self.new_versions(None).await
        {
            versions.iter().try_for_each(|(edit, crc, _)| catalog.apply(edit, *crc))?;
        } else {
            catalog = load(&*self.store).await?;
        }
        self.adopt(catalog).await
    }

    /// Checks that this owner has not been fenced. Call it before deleting objects.
    ///
    /// # Errors
    /// [`TierError::Fenced`], and others.
    pub(crate) async fn check_owner(&self) -> Result<(), TierError> {
        let number = self.catalog.read().number;
        self.check_last(number).await
    }

    /// Checks that there is no version after `number`. Testing only the next number is not enough: a new
    /// owner eventually deletes its old versions.
    async fn check_last(&self, number: u64) -> Result<(), TierError> {
        let behind = self.store.list(VERSIONS, &edit_name(number), 1).await?;
        let Some(step) = behind.first() else { return Ok(()) };
        match self.store.get(&step.name).await {
            Ok(theirs) => Err(self.lost_to(&step.name, &theirs)),
            // The new owner has just deleted that version.
            Err(error) if error.failure == Failure::NotFound => {
                let newer = load(&*self.store).await?;
                Err(if newer.number > number { fenced(&*self.store, &newer) } else { error.into() })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The error for finding another writer's version: fenced, or corrupt.
    fn lost_to(&self, name: &str, theirs: &[u8]) -> TierError {
        match decode_version(&*self.store, name, theirs) {
            Ok((Edit { owner, epoch, number, .. }, _)) => {
                TierError::Fenced { store: self.store.url().to_owned(), owner, epoch, number }
            }
            Err(damaged) => damaged,
        }
    }

    /// Commits a version that makes `owner` the owner.
    ///
    /// # Errors
    /// [`TierError`].
    pub(crate) async fn transfer_to(&mut self, owner: u128, changes: Vec<Change>) -> Result<(), TierError> {
        self.owner = owner;
        self.commit(changes).await
    }

    /// Commits the next version.
    ///
    /// # Errors
    /// [`TierError`]. If the outcome is unknown, the commit is retried before the next one.
    pub(crate) async fn commit(&mut self, changes: Vec<Change>) -> Result<(), TierError> {
        let removed = Vec::from_iter(changes.iter().filter_map(|change| match change {
            Change::Removed(file) => self.catalog.read().objects.get(file).map(|object| object.meta),
            _ => None,
        }));
        if self.catalog.node.is_some() {
            self.commit_shared(changes, false).await?;
        } else {
            let epoch = self.catalog.read().epoch;
            self.step(epoch, changes).await?;
        }
        self.removed.extend(removed);
        Ok(())
    }

    pub(crate) fn take_removed(&mut self) -> Vec<ObjectMeta> {
        std::mem::take(&mut self.removed)
    }

    /// Makes sure of the lease, if one is needed.
    ///
    /// # Errors
    /// As [`UploadLease::take`], and [`TierError::Fenced`].
    pub(crate) async fn hold(&mut self) -> Result<(), TierError> {
        let Some(lease) = &mut self.lease else { return Ok(()) };
        if lease.is_held().await? {
            return Ok(());
        }
        // A fenced owner must not take the lease: that would stop the current owner permanently.
        let known = self.catalog.read().number;
        if last_number(&*self.store).await? > Some(known) {
            let newer = load(&*self.store).await?;
            if newer.owner != self.owner {
                return Err(fenced(&*self.store, &newer));
            }
        }
        lease.take().await
    }

    /// Publishes the current version to the metadata store, if there is one.
    async fn publish(&mut self) -> Result<(), TierError> {
        let Some(lease) = &mut self.lease else { return Ok(()) };
        let head = head(&self.catalog.read());
        lease.publish(head).await
    }

    async fn step(&mut self, epoch: u32, changes: Vec<Change>) -> Result<(), TierError> {
        self.check_store().await?;
        self.hold().await?;
        self.settle().await?;
        // A log that opens during an outage sees only the copy, so it must lag by at most one version.
        if self.last.0 > 0 || !self.stale {
            self.update_copy().await?;
        }
        let edit = self.next_edit(epoch, changes)?;
        let (bytes, crc) = edit.encode();
        self.pending = Some(PendingCommit { edit, bytes: bytes.into(), crc });
        self.settle().await?;
        if let Err(error) = self.update_copy().await {
            // The commit stands. On a full disk, it is what allows space to be freed.
            tracing::warn!(
                %error,
                "cannot update the local copy of the remote manifest; retrying before the next commit"
            );
        }
        if let Err(error) = self.publish().await {
            tracing::warn!(
                %error,
                "cannot publish the manifest version to the metadata store; retrying at the next commit"
            );
        }
        Ok(())
    }

    /// The next version, as a snapshot if one is due.
    pub(super) fn next_edit(&self, epoch: u32, changes: Vec<Change>) -> Result<Edit, TierError> {
        let catalog = self.catalog.read();
        let number = catalog.number + 1;
        let attempt = u128::from_le_bytes(*uuid::Uuid::new_v4().as_bytes());
        let edit = Edit {
            number,
            snapshot: catalog.snapshot,
            previous: catalog.crc,
            epoch,
            owner: self.owner,
            attempt,
            changes,
        };
        let delta_bytes_max = self.snapshot_bytes.max(DELTA_BYTES_MIN);
        if number > 1 && self.delta_bytes < delta_bytes_max && number - catalog.snapshot < DELTAS_MAX {
            // Validate first: an invalid version cannot be withdrawn, and would make the manifest unloadable.
            catalog.check(&edit.changes)?;
            return Ok(edit);
        }
        let mut next = catalog.clone();
        drop(catalog);
        let edit = Edit { snapshot: if number == 1 { 1 } else { edit.snapshot }, ..edit };
        next.apply(&edit, 0)?;
        Ok(Edit { snapshot: number, changes: next.as_changes(), ..edit })
    }

    /// Resolves a pending commit, retrying it if necessary.
    ///
    /// # Errors
    /// [`TierError`]: it is still not known.
    pub(crate) async fn settle(&mut self) -> Result<(), TierError> {
        if let Some(PendingCommit { edit, bytes, crc }) = &self.pending {
            let name = edit_name(edit.number);
            if let PutOutcome::Theirs(theirs) = put_if_absent(&*self.store, &name, bytes.clone()).await? {
                return Err(self.lost_to(&name, &theirs));
            }
            self.check_last(edit.number).await?;
            let (edit, crc, bytes) = (edit.clone(), *crc, bytes.clone());
            self.advance(&edit, crc, bytes)?;
            self.pending = None;
        }
        Ok(())
    }

    /// Applies a version that is in the store.
    pub(super) fn advance(&mut self, edit: &Edit, crc: u32, bytes: Bytes) -> Result<(), Conflict> {
        self.catalog.apply(edit, crc)?;
        if edit.snapshot == edit.number {
            (self.delta_bytes, self.snapshot_bytes) = (0, bytes.len());
        } else {
            self.delta_bytes = self.delta_bytes.saturating_add(bytes.len());
        }
        self.last = (edit.number, bytes);
        Ok(())
    }

    /// Updates the local copy and deletes obsolete versions. The store keeps those since the previous
    /// snapshot, because a reader may be loading them.
    pub(super) async fn update_copy(&mut self) -> Result<(), TierError> {
        if self.stale {
            self.copy.clear().await?;
            self.copy.belongs_to(self.store.url()).await?;
            self.stale = false;
        }
        let (number, snapshot) = {
            let catalog = self.catalog.read();
            (catalog.number, catalog.snapshot)
        };
        if !self.copy.follow(&*self.store, (number, snapshot), &self.last).await? {
            return Ok(());
        }
        let before = edit_name(snapshot.saturating_sub(1));
        let first = match self.store.get(&before).await {
            Ok(bytes) => decode_version(&*self.store, &before, &bytes)?.0.snapshot,
            Err(_) => snapshot,
        };
        Ok(delete_versions(&*self.store, first).await?)
    }
}

pub(super) fn fenced(store: &dyn ObjectStore, catalog: &Catalog) -> TierError {
    let Catalog { owner, epoch, number, .. } = *catalog;
    TierError::Fenced { store: store.url().to_owned(), owner, epoch, number }
}

#[cfg(test)]
mod tests;
