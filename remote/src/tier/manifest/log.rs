//! Commits to the sequence of manifest versions, and fencing.
//!
//! A commit is the conditional create of the next version's object. A writer that finds another writer's
//! object there has been fenced, whatever its clock or lease says.

mod opening;

use std::sync::Arc;

use tokio::sync::Notify;

pub(crate) use self::opening::{OPENING_WAIT_MAX, within};
use super::catalog::{Catalog, Conflict};
use super::edit::{Change, edit_name};
use super::lease::{UploadLease, head};
use super::local_copy::CatalogCopy;
use super::op::Op;
use super::proposal::{Draft, Proposal};
use super::repair::load_with_copy;
use super::root::SharedCatalog;
use super::snapshot;
use super::version::{Body, Header, Version};
use super::versions::{Loaded, Stored, VERSIONS, last_number, load, load_with_versions, number_of};
use crate::store::{Failure, OBJECT_BYTES_MAX, ObjectStore, PutOutcome, put_if_absent};
use crate::tier::error::TierError;
use crate::tier::requests::REQUESTS;
use crate::tier::starts::StartGuard;

/// Most versions between two snapshots, for each `ROOT_BYTES_USUAL` of the root.
const DELTAS_MAX: u64 = 256;
/// An opening reads each version since the last snapshot, so a small root gets snapshots this often.
const DELTAS_MIN: u64 = 16;
/// A larger root gets them less often, so that they cost at most this many bytes per version.
const SNAPSHOT_BYTES_PER_VERSION: usize = 8 << 10;
/// Only a root that has not moved to pages yet is larger.
const ROOT_BYTES_USUAL: usize = 16 << 20;
/// A snapshot is also written once the versions since the last one reach a quarter of the root, or this if
/// larger.
const DELTA_BYTES_MIN: usize = 1 << 20;
/// How often a new owner catches up with unknown versions, from its own last process or the previous owner.
/// It races with every node of a cluster that still runs.
const CATCH_UPS_MAX: u32 = 100;

/// A commit whose outcome is unknown. It must be resolved before the next one.
pub(super) struct PendingCommit {
    pub version: Version,
    pub stored: Stored,
}

/// The owner's handle for committing to the manifest.
pub(crate) struct ManifestLog {
    pub(super) store: Arc<dyn ObjectStore>,
    /// None for a log without a disk.
    pub(super) copy: Option<CatalogCopy>,
    /// For the tier of an exclusive owner.
    guard: Option<StartGuard>,
    /// For a program: notified when a check finds a recovery's request.
    request_seen: Option<Arc<Notify>>,
    pub(crate) owner: u128,
    /// Whether another directory's manifest may be taken over.
    takes_over: bool,
    /// Whether the manifest has been loaded from the store. Until then the state is that of the local copy.
    met: bool,
    is_store_checked: bool,
    /// Whether the local copy belongs to another manifest. It is kept until the first commit succeeds.
    stale: bool,
    pub(super) catalog: SharedCatalog,
    pub(super) pending: Option<PendingCommit>,
    /// Bytes of the last snapshot, and of the versions since.
    snapshot_bytes: usize,
    delta_bytes: usize,
    /// A snapshot is due until there is one after this version.
    pub(crate) snapshot_after: u64,
    /// The stores that have obsolete versions, each with the first version that is still needed.
    pub(super) obsolete: Vec<(Arc<dyn ObjectStore>, u64)>,
    /// The current version, and the last one that the store has [lost](super::repair).
    pub(super) newest: Option<Stored>,
    pub(super) lost: Option<u64>,
    /// Checked before each commit, and updated after it.
    pub(crate) lease: Option<UploadLease>,
}

impl ManifestLog {
    pub(super) fn replace(&mut self, Loaded { root, versions, lost }: Loaded) {
        self.lost = lost;
        self.catalog.replace(root);
        versions.into_iter().for_each(|stored| self.note(stored));
        self.copy.iter_mut().filter(|_| !self.stale).for_each(CatalogCopy::forget_copied);
    }

    pub(crate) fn catalog(&self) -> &SharedCatalog {
        &self.catalog
    }

    /// The bytes that a start reads.
    pub(crate) fn root_bytes(&self) -> u64 {
        (self.snapshot_bytes + self.delta_bytes) as u64
    }

    /// Commits a new epoch with this directory as the owner, which fences all earlier writers. `changes`
    /// computes further changes for the same version.
    pub(crate) async fn take_ownership(
        &mut self,
        changes: impl Fn(&Catalog) -> Vec<Change>,
    ) -> Result<(), TierError> {
        if !self.met {
            let copy = self.copy.as_ref().filter(|_| !self.takes_over);
            let loaded = load_with_copy(&*self.store, copy, true).await?;
            self.adopt(loaded).await?;
        }
        // A takeover that fails must leave the directory fit for its previous store.
        let takes_over = self.takes_over;
        if !takes_over {
            self.record_start(false).await?;
        }
        for _ in 0..CATCH_UPS_MAX {
            match self.commit_with(&changes, true).await {
                // The versions are from our previous process, which ended before copying them, or from the
                // previous owner, which writes until it is fenced.
                Err(TierError::Fenced { owner, .. }) if owner == self.owner || self.takes_over => {
                    self.pending = None;
                    self.catch_up().await?;
                }
                done => {
                    done?;
                    self.takes_over = false;
                    return self.record_start(takes_over).await;
                }
            }
        }
        Err(fenced(&*self.store, &self.catalog.read()))
    }

    /// Adopts the versions that another process has committed. A successor reads only the new ones: a busy
    /// owner commits again in the time that a whole load takes.
    async fn catch_up(&mut self) -> Result<(), TierError> {
        let loaded = if self.takes_over
            && let Ok(Some(versions)) = self.new_versions(None).await
        {
            let mut root = self.catalog.read().clone();
            for stored in &versions {
                root.advance(stored.decode(&*self.store)?, stored.crc)?;
            }
            Loaded { root, versions, lost: None }
        } else {
            load_with_versions(&*self.store).await?
        };
        self.adopt(loaded).await
    }

    /// Checks that this owner has not been fenced. Call it before deleting objects.
    ///
    /// # Errors
    /// [`TierError::Fenced`], and others.
    pub(crate) async fn check_owner(&self) -> Result<(), TierError> {
        let number = self.catalog.read().number;
        self.check_last(number).await.map(drop)
    }

    /// Checks that there is no version after `number`. Testing only the next number is not enough: a new
    /// owner eventually deletes its old versions. Returns whether the store has a recovery's request.
    async fn check_last(&self, number: u64) -> Result<bool, TierError> {
        let Some(first) = self.store.list(VERSIONS, &edit_name(number), 1).await?.pop() else {
            return Ok(false);
        };
        let Some(next) = number_of(&first.name) else {
            if let Some(request_seen) = &self.request_seen {
                request_seen.notify_one();
            }
            return Ok(first.name.starts_with(REQUESTS));
        };
        match Stored::read(&*self.store, next).await {
            Ok(theirs) => Err(self.lost_to(&theirs)),
            // The new owner has just deleted that version.
            Err(TierError::Store(error)) if error.failure == Failure::NotFound => {
                let newer = load(&*self.store).await?;
                Err(if newer.number > number { fenced(&*self.store, &newer) } else { error.into() })
            }
            Err(error) => Err(error),
        }
    }

    fn lost_to(&self, theirs: &Stored) -> TierError {
        let Header { owner, epoch, number, .. } = theirs.header;
        TierError::Fenced { store: self.store.url().to_owned(), owner, epoch, number }
    }

    /// Fences all earlier writers for a takeover, and leaves the local copy as it is. The version's owner is
    /// the inverse of this directory's identity: as the owner, it would drop the partitions that it lacks.
    pub(crate) async fn fence(&mut self) -> Result<(), TierError> {
        let (copy, owner) = (self.copy.take(), self.owner);
        self.owner = !owner;
        let fenced = self.take_ownership(|_| Vec::new()).await;
        (self.copy, self.owner, self.takes_over) = (copy, owner, true);
        fenced
    }

    /// Commits the changes that `plan` makes for the current state, as an owner that has no other task.
    pub(crate) async fn commit_with<T: Into<Op>>(
        &mut self,
        plan: impl FnOnce(&Catalog) -> Vec<T>,
        takes_epoch: bool,
    ) -> Result<(), TierError> {
        self.prepare().await?;
        let proposal = {
            let catalog = self.catalog.read();
            Proposal::new(&catalog, plan(&catalog).into_iter().map(T::into).collect())?
        };
        let verdict = self.write(&[Proposal { takes_epoch, ..proposal }]).await?.pop().flatten();
        verdict.map(drop).ok_or_else(|| outdated(&self.catalog.read()))
    }

    /// Commits the proposals that fit, as an exclusive owner, and returns a verdict for each proposal.
    ///
    /// # Errors
    /// [`TierError`]. If the outcome is unknown, the commit is retried before the next one.
    pub(crate) async fn commit(&mut self, proposals: &[Proposal]) -> Result<Vec<Option<u32>>, TierError> {
        self.prepare().await?;
        self.write(proposals).await
    }

    /// Confirms or takes the upload lease, if the log uses a lease.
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

    async fn prepare(&mut self) -> Result<(), TierError> {
        self.check_store().await?;
        self.hold().await?;
        self.settle().await?;
        if self.stale && self.takes_over {
            return Ok(());
        }
        // An opening refuses a store that is two versions ahead of what the directory has recorded.
        match self.update_copy().await {
            // Only commits allow the log to free the space that the copy needs.
            Err(TierError::Store(error)) if error.is_disk_full() && !self.stale => {
                let number = self.catalog.read().number;
                if let Some(copy) = &self.copy
                    && let Err(error) = copy.mark_uncopied(number).await
                {
                    tracing::warn!(%error, "cannot record the last commit; free space before the next start");
                }
                Ok(())
            }
            updated => updated,
        }
    }

    async fn write(&mut self, proposals: &[Proposal]) -> Result<Vec<Option<u32>>, TierError> {
        let verdicts = self.begin(proposals, true)?;
        self.settle().await?;
        if let Err(error) = self.update_copy().await {
            // Do not fail the commit: on a full disk, the commit allows the log to free space.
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
        Ok(verdicts)
    }

    /// Other nodes leave a snapshot to the committer for longer, because the committer may be writing a
    /// snapshot already.
    fn is_snapshot_due(&self, catalog: &Catalog, is_committer: bool) -> bool {
        let root_bytes = snapshot::estimate(catalog);
        let factor = if is_committer { 1 } else { 2 };
        // A cluster commits often, and a node that lags by two snapshots has to load the whole root.
        let deltas = match self.catalog.is_shared() {
            true => DELTAS_MAX,
            false => ((root_bytes / SNAPSHOT_BYTES_PER_VERSION) as u64).clamp(DELTAS_MIN, DELTAS_MAX),
        };
        let deltas_max = deltas * (factor * (1 + root_bytes / ROOT_BYTES_USUAL)) as u64;
        let has_shrunk =
            self.snapshot_bytes >= DELTA_BYTES_MIN + 4 * root_bytes && root_bytes < ROOT_BYTES_USUAL;
        let is_due = catalog.number + 1 - catalog.snapshot >= deltas_max
            || self.delta_bytes >= factor * DELTA_BYTES_MIN.max(root_bytes / 4)
            || has_shrunk && is_committer
            || catalog.snapshot <= self.snapshot_after
            || self.lost >= Some(catalog.snapshot);
        catalog.number == 0 || is_due && (root_bytes as u64) < OBJECT_BYTES_MAX / 2
    }

    /// Makes the next version pending, unless no proposal fits. Returns the verdicts.
    pub(super) fn begin(
        &mut self,
        proposals: &[Proposal],
        is_committer: bool,
    ) -> Result<Vec<Option<u32>>, Conflict> {
        let catalog = self.catalog.read();
        let Draft { ops, epoch, first_epoch, verdicts } =
            Draft::new(&catalog, proposals, self.catalog.is_shared());
        if verdicts.iter().all(Option::is_none) {
            return Ok(verdicts);
        }
        let (number, is_snapshot) = (catalog.number + 1, self.is_snapshot_due(&catalog, is_committer));
        let header = Header {
            number,
            snapshot: if is_snapshot { number } else { catalog.snapshot },
            previous: catalog.crc,
            epoch,
            owner: self.owner,
            attempt: uuid::Uuid::new_v4().as_u128(),
            first_epoch,
        };
        let mut next = if is_snapshot { catalog.clone() } else { catalog.excerpt(&ops) };
        drop(catalog);
        // An invalid version cannot be withdrawn, and would make the manifest unloadable.
        next.enter_format(first_epoch);
        next.apply_all(&ops)?;
        let version = Version {
            header,
            body: if is_snapshot { Body::Snapshot(Box::new(next)) } else { Body::Changes(ops) },
        };
        let (bytes, crc) = version.encode();
        self.pending = Some(PendingCommit { version, stored: Stored { header, crc, bytes: bytes.into() } });
        Ok(verdicts)
    }

    /// Resolves a pending commit, retrying it if necessary.
    ///
    /// # Errors
    /// [`TierError`]: the outcome is still unknown.
    pub(crate) async fn settle(&mut self) -> Result<(), TierError> {
        let Some(Stored { header, bytes, .. }) = self.pending.as_ref().map(|it| &it.stored) else {
            return Ok(());
        };
        if let PutOutcome::Theirs(theirs) =
            put_if_absent(&*self.store, &edit_name(header.number), bytes.clone()).await?
        {
            return Err(self.lost_to(&Stored::check(&*self.store, header.number, theirs)?));
        }
        self.check_last(header.number).await?;
        Ok(self.apply_pending()?)
    }

    /// Applies the pending version, which has been committed.
    pub(super) fn apply_pending(&mut self) -> Result<(), Conflict> {
        let Some(PendingCommit { version, stored }) = self.pending.take() else { return Ok(()) };
        if stored.header.snapshot == stored.header.number {
            // The store keeps the versions since the previous snapshot, because a reader may be loading them.
            self.obsolete.push((self.store.clone(), self.catalog.read().snapshot));
        }
        self.advance(version, stored)
    }

    /// Applies a version that is in the store.
    pub(super) fn advance(&mut self, version: Version, stored: Stored) -> Result<(), Conflict> {
        self.catalog.advance(version, stored.crc)?;
        self.note(stored);
        Ok(())
    }

    fn note(&mut self, stored: Stored) {
        if stored.header.snapshot == stored.header.number {
            (self.delta_bytes, self.snapshot_bytes) = (0, stored.bytes.len());
        } else {
            self.delta_bytes += stored.bytes.len();
        }
        self.catalog.remember((stored.header.number, stored.crc));
        self.newest = Some(stored.clone());
        if let Some(copy) = &mut self.copy {
            copy.note(stored);
        }
    }

    pub(crate) async fn update_copy(&mut self) -> Result<(), TierError> {
        let Some(copy) = &mut self.copy else { return Ok(()) };
        if self.stale {
            copy.clear().await?;
            copy.belongs_to(self.store.url()).await?;
            self.stale = false;
        }
        let (number, snapshot) = {
            let catalog = self.catalog.read();
            (catalog.number, catalog.snapshot)
        };
        if copy.follow(&*self.store, (number, snapshot)).await? {
            self.obsolete.push((copy.folder.clone(), snapshot));
        }
        Ok(())
    }
}

pub(crate) fn fenced(store: &dyn ObjectStore, catalog: &Catalog) -> TierError {
    let Catalog { owner, epoch, number, .. } = *catalog;
    TierError::Fenced { store: store.url().to_owned(), owner, epoch, number }
}

/// The error for work that another commit has made obsolete.
pub(crate) fn outdated(catalog: &Catalog) -> TierError {
    Conflict::Order { last: catalog.number, found: catalog.number }.into()
}

/// Whether another commit has made the work obsolete. That is no failure.
pub(crate) fn is_outdated(error: &TierError) -> bool {
    matches!(error, TierError::Conflict(Conflict::Order { last, found }) if last == found)
}

#[cfg(test)]
mod tests;
