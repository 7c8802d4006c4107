//! A manifest that all nodes of a cluster commit to.
//!
//! They share one owner identity, so a node that loses the race for a version is not fenced: it reads the
//! winner's version, and tries again unless that touches the same partitions. A new epoch fails every commit
//! that was planned before it. Garbage collection relies on that to delete unreferenced objects.

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::catalog::{Conflict, PartitionEntry, partitions_of};
use super::edit::{Change, Edit, edit_name};
use super::log::{ManifestLog, PendingCommit, fenced};
use super::versions::{VERSIONS, decode_version, load};
use crate::store::{CONCURRENT_REQUESTS, PutOutcome, put_if_absent};
use crate::tier::error::TierError;

/// How often a commit may lose the race before its work is planned again.
const ATTEMPTS_MAX: u32 = 16;

/// A version with its checksum and its bytes.
type Version = (Edit, u32, Bytes);

/// Whether another node's commit has made the work obsolete. That is no failure.
pub(crate) fn is_outdated(error: &TierError) -> bool {
    matches!(error, TierError::Conflict(Conflict::Order { .. }))
}

impl ManifestLog {
    fn outdated(&self) -> TierError {
        let last = self.catalog.read().number;
        Conflict::Order { last, found: last }.into()
    }

    /// Fails if the epoch has changed since the present work was planned.
    pub(crate) fn check_planned_epoch(&self) -> Result<(), TierError> {
        if self.planned_epoch == Some(self.catalog.read().epoch) { Ok(()) } else { Err(self.outdated()) }
    }

    /// Resolves a pending commit and reads what other nodes have committed. Returns whether there was a
    /// pending commit that has succeeded.
    pub(crate) async fn refresh(&mut self) -> Result<bool, TierError> {
        let mut own = None;
        if let Some(PendingCommit { edit, bytes, .. }) = &self.pending {
            let outcome = put_if_absent(&*self.store, &edit_name(edit.number), bytes.clone()).await?;
            own = (!matches!(outcome, PutOutcome::Theirs(_))).then(|| bytes.clone());
        }
        let is_own = own.is_some();
        let versions = self.new_versions(own).await?;
        let is_continuous = versions.is_some();
        for (edit, crc, bytes) in versions.into_iter().flatten() {
            self.advance(&edit, crc, bytes)?;
        }
        if !is_continuous {
            // The versions that follow were deleted, so a commit may have filled their gap and does not
            // count.
            let (loaded, copied) = (load(&*self.store).await?, self.catalog.read().number);
            if loaded.number < copied {
                return Err(TierError::Behind {
                    store: self.store.url().to_owned(),
                    found: loaded.number,
                    copied,
                });
            }
            self.catalog.replace(loaded);
        }
        self.pending = None;
        if self.catalog.read().number > 0 && self.catalog.read().owner != self.owner {
            return Err(fenced(&*self.store, &self.catalog.read()));
        }
        if let Err(error) = self.update_copy().await {
            tracing::warn!(%error, "cannot update the local copy of the remote manifest; retrying later");
        }
        Ok(is_own && is_continuous)
    }

    /// The versions after the known one, if they continue it. `own` saves reading the first.
    pub(super) async fn new_versions(&self, own: Option<Bytes>) -> Result<Option<Vec<Version>>, TierError> {
        let (known, mut previous) = (self.catalog.read().number, self.catalog.read().crc);
        let listed = self.store.list(VERSIONS, &edit_name(known), usize::MAX).await?;
        let is_dense = (known + 1..).zip(&listed).all(|(number, info)| info.name == edit_name(number));
        if !is_dense || (own.is_some() && listed.is_empty()) {
            return Ok(None);
        }
        let (store, own, mut versions) = (&*self.store, &own, Vec::new());
        let read = |number: u64| async move {
            let name = edit_name(number);
            let bytes = match own.clone().filter(|_| number == known + 1) {
                Some(bytes) => bytes,
                None => store.get(&name).await?,
            };
            decode_version(store, &name, &bytes).map(|(edit, crc)| (edit, crc, bytes))
        };
        let numbers = known + 1..known + 1 + listed.len() as u64;
        for first in numbers.clone().step_by(CONCURRENT_REQUESTS) {
            versions.extend(try_join_all((first..numbers.end).take(CONCURRENT_REQUESTS).map(read)).await?);
        }
        let continues = |(edit, crc, _): &Version| edit.previous == std::mem::replace(&mut previous, *crc);
        Ok(versions.iter().all(continues).then_some(versions))
    }

    /// Commits the next version, with a new epoch on request. Returns its epoch.
    pub(crate) async fn commit_shared(
        &mut self,
        changes: Vec<Change>,
        is_new_epoch: bool,
    ) -> Result<u32, TierError> {
        let touched = |manifest: &ManifestLog| -> Vec<Option<PartitionEntry>> {
            let catalog = manifest.catalog.read();
            partitions_of(&changes).iter().map(|number| catalog.partitions.get(number).cloned()).collect()
        };
        let before = touched(self);
        self.check_store().await?;
        for _ in 0..ATTEMPTS_MAX {
            self.check_planned_epoch()?;
            if self.pending.is_some() || touched(self) != before || self.repeats_a_name(&changes) {
                break;
            }
            let epoch = self.catalog.read().epoch + u32::from(is_new_epoch);
            let edit = self.next_edit(epoch, changes.clone())?;
            let (bytes, crc) = edit.encode();
            self.pending = Some(PendingCommit { edit, bytes: bytes.into(), crc });
            if self.refresh().await? {
                self.planned_epoch = Some(epoch);
                return Ok(epoch);
            }
        }
        Err(self.outdated())
    }

    /// Whether another node has added one of these partitions under another number.
    fn repeats_a_name(&self, changes: &[Change]) -> bool {
        let catalog = self.catalog.read();
        changes.iter().any(|change| match change {
            Change::Partition(meta) => catalog.of_id(meta.id).is_some_and(|it| it.meta.number != meta.number),
            _ => false,
        })
    }
}
