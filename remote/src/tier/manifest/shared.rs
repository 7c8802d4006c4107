//! A manifest that all nodes of a cluster may commit to.
//!
//! They share one owner identity, so a node that loses the race for a version is not fenced: it reads the
//! winner's version, and fits its proposals to that. Races are rare, because nodes
//! [forward](super::forward) their proposals to one of them. Readers in other processes follow the
//! versions as the nodes do.

use super::edit::edit_name;
use super::forward::Head;
use super::log::{ManifestLog, fenced};
use super::proposal::Proposal;
use super::repair::is_lost;
use super::root::SharedCatalog;
use super::versions::{Stored, VERSIONS, load_with_versions, numbers_after, read_all};
use crate::store::{Failure, ObjectStore, PutOutcome, put_if_absent};
use crate::tier::error::TierError;
use crate::tier::roles::Roles;

/// How often a commit may lose the race before its work is planned again.
const ATTEMPTS_MAX: u32 = 16;
/// A node that lacks more versions lists them, because they may have been deleted.
const UNLISTED_MAX: u64 = 32;

/// Whether each version follows the one before, from the checksum `previous` on.
fn continues(mut previous: u32, versions: &[Stored]) -> bool {
    versions.iter().all(|it| it.header.previous == std::mem::replace(&mut previous, it.crc))
}

/// The versions after a known one, if they continue it. `own` saves reading the first.
async fn versions_after(
    store: &dyn ObjectStore,
    (known, crc): Head,
    own: Option<Stored>,
) -> Result<Option<Vec<Stored>>, TierError> {
    let listed = numbers_after(store, known, usize::MAX).await?;
    let numbers = known + 1..known + 1 + listed.len() as u64;
    if !numbers.clone().eq(listed) || (own.is_some() && numbers.is_empty()) {
        return Ok(None);
    }
    let mut versions = Vec::from_iter(own);
    versions.extend(read_all(store, numbers.start + versions.len() as u64..numbers.end).await?);
    Ok(continues(crc, &versions).then_some(versions))
}

/// Reads what others have committed, for a process that commits nothing. It reads only the new versions,
/// unless some of them are deleted already.
pub(crate) async fn follow_commits(
    store: &dyn ObjectStore,
    catalog: &SharedCatalog,
) -> Result<(), TierError> {
    let (number, crc, epoch, owner) = {
        let known = catalog.read();
        (known.number, known.crc, known.epoch, known.owner)
    };
    let versions = if number == 0 { Ok(None) } else { versions_after(store, (number, crc), None).await };
    match versions {
        Ok(Some(versions)) => {
            return versions.iter().try_for_each(|it| Ok(catalog.advance(it.decode(store)?, it.crc)?));
        }
        Err(error) if !is_lost(&error) => return Err(error),
        Ok(None) | Err(_) => {}
    }
    let root = load_with_versions(store).await?.root;
    // Another manifest would give other objects the names of those that are cached.
    if number > 0 && (root.number < number || root.epoch < epoch + u32::from(root.owner != owner)) {
        let reason =
            "the store was replaced or rolled back while it was being read; open it again".to_owned();
        return Err(TierError::Damaged { store: store.url().to_owned(), name: VERSIONS.into(), reason });
    }
    catalog.replace(root);
    Ok(())
}

impl ManifestLog {
    pub(crate) fn head(&self) -> Head {
        let catalog = self.catalog.read();
        (catalog.number, catalog.crc)
    }

    /// Resolves a pending commit and reads what other nodes have committed. Returns whether there was a
    /// pending commit that has succeeded.
    pub(crate) async fn refresh(&mut self) -> Result<bool, TierError> {
        let mut own = self.pending.as_ref().map(|it| it.stored.clone());
        if let Some(Stored { header, bytes, .. }) = &own {
            let outcome = put_if_absent(&*self.store, &edit_name(header.number), bytes.clone()).await;
            if outcome.as_ref().is_err_and(|it| it.failure == Failure::Archived) {
                return self.reload().await;
            } else if let PutOutcome::Theirs(_) = outcome? {
                (own, self.pending) = (None, None);
            }
        }
        let is_own = own.is_some();
        let versions = match self.new_versions(own).await {
            // A later snapshot may have replaced that version.
            Err(error) if is_lost(&error) => None,
            versions => versions?,
        };
        let Some(versions) = versions else { return self.reload().await };
        self.apply_pending()?;
        self.apply_versions(versions.into_iter().skip(is_own.into()).collect()).await.map(|()| is_own)
    }

    /// Reloads the root, because the versions that follow are deleted or unreadable. A pending commit may
    /// have filled a gap, so it counts only if the loaded versions include or follow it.
    async fn reload(&mut self) -> Result<bool, TierError> {
        let (loaded, copied) = (load_with_versions(&*self.store).await?, self.head().0);
        if loaded.root.number < copied {
            let (store, found) = (self.store.url().to_owned(), loaded.root.number);
            return Err(TierError::Behind { store, found, copied });
        }
        let is_own = self.pending.take().is_some_and(|pending| {
            let (number, crc) = (pending.stored.header.number, pending.stored.crc);
            (loaded.root.number, loaded.root.crc) == (number, crc)
                || loaded
                    .versions
                    .iter()
                    .any(|it| (it.header.number, it.header.previous) == (number + 1, crc))
        });
        self.replace(loaded);
        self.apply_versions(Vec::new()).await.map(|()| is_own)
    }

    async fn apply_versions(&mut self, versions: Vec<Stored>) -> Result<(), TierError> {
        for stored in versions {
            self.advance(stored.decode(&*self.store)?, stored)?;
        }
        if self.head().0 > 0 && self.catalog.read().owner != self.owner {
            return Err(fenced(&*self.store, &self.catalog.read()));
        }
        if let Err(error) = self.update_copy().await {
            tracing::warn!(%error, "cannot update the local copy of the remote manifest; retrying later");
        }
        Ok(())
    }

    /// The versions after the known one, if they continue it. `own` saves reading the first.
    pub(super) async fn new_versions(&self, own: Option<Stored>) -> Result<Option<Vec<Stored>>, TierError> {
        versions_after(&*self.store, self.head(), own).await
    }

    /// Reads the versions up to the version that another node has reported, usually without a listing.
    pub(crate) async fn reach(&mut self, (number, crc): Head) -> Result<(), TierError> {
        let (known, previous) = self.head();
        if known >= number {
            return Ok(());
        } else if self.pending.is_none()
            && number - known <= UNLISTED_MAX
            && let Ok(versions) = read_all(&*self.store, known + 1..number + 1).await
            && continues(previous, &versions)
            && versions.last().is_some_and(|last| last.crc == crc)
        {
            return self.apply_versions(versions).await;
        }
        self.refresh().await.map(drop)
    }

    /// Commits the proposals that fit, and returns a verdict for each proposal.
    pub(crate) async fn commit_shared(
        &mut self,
        proposals: &[Proposal],
        roles: &dyn Roles,
    ) -> Result<Vec<Option<u32>>, TierError> {
        let was_forwardable = self.catalog.is_forwardable();
        self.check_store().await?;
        if self.pending.is_some() {
            self.refresh().await?;
        }
        for _ in 0..ATTEMPTS_MAX {
            if self.head().0 > 0 && self.catalog.read().owner != self.owner {
                return Err(fenced(&*self.store, &self.catalog.read()));
            }
            let verdicts = self.begin(proposals, roles.maintains())?;
            if self.pending.is_none() || self.refresh().await? {
                return Ok(verdicts);
            }
            // The caller can forward its proposals now, which is quicker than racing on.
            if !was_forwardable && self.catalog.is_forwardable() && !roles.maintains() {
                break;
            }
        }
        Ok(vec![None; proposals.len()])
    }
}
