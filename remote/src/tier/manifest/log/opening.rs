//! Loads the manifest at a start, and checks that the store and the data directory belong together.

use std::sync::Arc;
use std::time::Duration;

use thalweg::Log;
use tokio::time::timeout;

use super::{ManifestLog, fenced};
use crate::store::{
    Failure, ObjectStore, Operation, StoreError, not_conditional, require_conditional_create,
};
use crate::tier::claim::Claim;
use crate::tier::config::TierConfig;
use crate::tier::error::TierError;
use crate::tier::manifest::local_copy::CatalogCopy;
use crate::tier::manifest::repair::load_with_copy;
use crate::tier::manifest::root::SharedCatalog;
use crate::tier::manifest::versions::{Loaded, VERSIONS, load};
use crate::tier::starts::StartGuard;

const EARLY_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest that an opening waits for its store in all. The uploader then goes on trying.
pub(crate) const OPENING_WAIT_MAX: Duration = Duration::from_secs(5);

/// Runs the requests of an opening, for at most `wait`.
pub(crate) async fn within<T>(
    store: &dyn ObjectStore,
    wait: Duration,
    requests: impl Future<Output = Result<T, TierError>>,
) -> Result<T, TierError> {
    timeout(wait, requests).await.unwrap_or_else(|_| {
        let reason = format!(
            "the store is slow or out of reach: the requests of an opening have taken more than {} s in all",
            OPENING_WAIT_MAX.as_secs()
        );
        Err(StoreError::new(store.url(), Operation::List, VERSIONS, Failure::Unreachable, &reason).into())
    })
}

impl ManifestLog {
    /// Loads the root, from the store, or from the copy if the store is out of reach.
    ///
    /// # Errors
    /// [`TierError`]. [`TierError::Fenced`] if the manifest is another directory's, unless `takes_over`.
    pub(crate) async fn open(
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        owner: u128,
        takes_over: bool,
    ) -> Result<ManifestLog, TierError> {
        ManifestLog::open_for(store, Some(copy), owner, takes_over, None, None).await
    }

    async fn new(
        store: Arc<dyn ObjectStore>,
        copy: Option<Arc<dyn ObjectStore>>,
        owner: u128,
        node: Option<Log>,
        guard: Option<StartGuard>,
    ) -> Result<ManifestLog, StoreError> {
        let copy = if let Some(copy) = copy { Some(CatalogCopy::open(copy).await?) } else { None };
        Ok(ManifestLog {
            store,
            copy,
            guard,
            request_seen: None,
            owner,
            takes_over: false,
            met: false,
            is_store_checked: false,
            stale: false,
            catalog: SharedCatalog::new(node),
            pending: None,
            snapshot_bytes: 0,
            delta_bytes: 0,
            snapshot_after: 0,
            obsolete: Vec::new(),
            newest: None,
            lost: None,
            lease: None,
        })
    }

    /// Opens a program's manifest. If the store is in trouble of any kind, it starts from the local copy, and
    /// returns that trouble too.
    ///
    /// # Errors
    /// An error that [denies the ownership](TierError::denies_ownership), or one of the local copy.
    pub(crate) async fn open_claimed(
        store: &Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        claim: &Claim,
        config: &TierConfig,
    ) -> Result<(ManifestLog, Option<TierError>), TierError> {
        let owner = claim.log.identity();
        let guard = StartGuard::of_program(copy.clone(), owner, config.check_interval_ms);
        let mut manifest =
            ManifestLog::new(store.clone(), Some(copy.clone()), owner, None, Some(guard)).await?;
        manifest.is_store_checked = claim.is_tried;
        manifest.request_seen = Some(claim.request_seen.clone());
        let trouble = match within(&**store, claim.wait, manifest.claim_store(claim)).await {
            Err(error) if error.denies_ownership() => return Err(error),
            claimed => claimed.err(),
        };
        if !manifest.met {
            manifest.catalog.replace(load(&*copy).await?);
        }
        Ok((manifest, trouble))
    }

    /// Checks the store, and records the start. If it is cancelled, the first commit does the rest.
    async fn claim_store(&mut self, claim: &Claim) -> Result<(), TierError> {
        self.store.probe().await?;
        let loaded = load_with_copy(&*self.store, self.copy.as_ref(), true).await?;
        self.adopt(loaded).await?;
        self.check_store().await?;
        self.record_start(false).await?;
        let number = self.catalog.read().number;
        if number == 0 {
            // A first version keeps other logs from a new store.
            return self.take_ownership(|_| Vec::new()).await;
        }
        // A recovery may have seen the previous start as released.
        match self.check_last(number).await {
            Ok(true) if claim.is_asked(&*self.store).await? => claim.set_releasing(true),
            // The previous process's last commit has arrived late. The first commit catches up with it.
            Err(TierError::Fenced { owner, .. }) if owner == self.owner => {}
            Err(error) => return Err(error),
            Ok(_) => {}
        }
        Ok(())
    }

    /// As [`open`](Self::open). With `node`, the manifest is shared by a cluster.
    pub(crate) async fn open_for(
        store: Arc<dyn ObjectStore>,
        copy: Option<Arc<dyn ObjectStore>>,
        owner: u128,
        takes_over: bool,
        node: Option<Log>,
        guard: Option<StartGuard>,
    ) -> Result<ManifestLog, TierError> {
        let mut manifest = ManifestLog::new(store, copy, owner, node, guard).await?;
        manifest.takes_over = takes_over;
        let (store, copy) =
            (&*manifest.store, manifest.copy.as_ref().filter(|it| it.last() > 0 && !takes_over));
        let probed = if copy.is_some() { store.probe().await } else { Ok(()) };
        let loaded = match (probed, copy) {
            (Err(error), Some(copy)) if copy.is_of(store.url()).await? => Err(error.into()),
            _ => load_with_copy(store, copy, !manifest.catalog.is_shared()).await,
        };
        let adopted = match loaded {
            Ok(loaded) => manifest.adopt(loaded).await,
            Err(error) => Err(error),
        };
        match (adopted, manifest.copy.as_ref().filter(|_| !takes_over)) {
            (Err(TierError::Store(error)), Some(copy)) if error.is_retryable() => {
                let kept = copy.load(manifest.store.url()).await?.ok_or(error.clone())?;
                tracing::warn!(
                    %error,
                    "the object store is unreachable; starting from the local copy of the remote manifest"
                );
                manifest.catalog.replace(kept);
            }
            (adopted, _) => adopted?,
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

    /// Makes the store refuse the earlier copies of the directory.
    pub(super) async fn record_start(&mut self, forces: bool) -> Result<(), TierError> {
        if let Some(guard) = &mut self.guard { guard.record(&*self.store, forces).await } else { Ok(()) }
    }

    /// Ends a release of the store that no takeover has followed.
    pub(crate) async fn record_new_start(&mut self) -> Result<(), TierError> {
        if let Some(guard) = &mut self.guard { guard.record_again(&*self.store).await } else { Ok(()) }
    }

    /// Tells a recovery that it need not wait for this program.
    pub(crate) async fn mark_released(&self) -> Result<(), TierError> {
        if let Some(guard) = &self.guard { Ok(guard.mark_released(&*self.store).await?) } else { Ok(()) }
    }

    /// Records the start at once, even if nothing is uploaded. A failing store leaves it to the first commit.
    pub(crate) async fn record_start_early(&mut self) -> Result<(), TierError> {
        if !self.met || self.takes_over {
            return Ok(());
        }
        match timeout(EARLY_CHECK_TIMEOUT, self.record_start(false)).await {
            Err(_) | Ok(Err(TierError::Store(_))) => Ok(()),
            Ok(recorded) => recorded,
        }
    }

    /// Adopts the store's manifest, if neither the store nor the directory is an older copy.
    pub(super) async fn adopt(&mut self, loaded: Loaded) -> Result<(), TierError> {
        let (store, found) = (self.store.url().to_owned(), loaded.root.number);
        let copied = self.copy.as_ref().map_or(0, CatalogCopy::last);
        let recorded = match &self.copy {
            Some(copy) if found > copied + 1 => copied.max(copy.last_uncopied().await?),
            _ => copied,
        };
        if self.takes_over {
            self.stale = true;
        } else if found > 0 && loaded.root.owner != self.owner {
            return Err(fenced(&*self.store, &loaded.root));
        } else if copied > found {
            return Err(TierError::Behind { store, found, copied });
        } else if found > recorded + 1 && !self.catalog.is_shared() {
            // The directory records each version before the next is committed, so it lags by at most one.
            return Err(TierError::Older { store, found, copied });
        } else if let Some(guard) = self.guard.as_ref().filter(|_| !self.met) {
            guard.check(&self.store).await?;
        } else if let Some(guard) = &self.guard {
            // The extra version may also be from a copy that has taken the store since this start.
            guard.check_starts(&*self.store).await?;
        }
        if let Some(copy) = self.copy.as_ref().filter(|_| !self.stale) {
            copy.belongs_to(&store).await?;
        }
        self.replace(loaded);
        self.met = true;
        Ok(())
    }
}
