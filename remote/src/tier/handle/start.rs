//! Starts tiered storage: loads the manifest, and spawns the tasks.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use thalweg::Log;
use thalweg::internal::LogExt;
use thalweg_io::fork::ProcessLocal;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;

use super::Tier;
use super::release::answer_recoveries;
use crate::reservation::Reservation;
use crate::store::{CONCURRENT_REQUESTS, Deleter, ObjectStore};
use crate::threads::{Threads, block_on};
use crate::tier::claim::Claim;
use crate::tier::commands::{Commands, Job, Submitter};
use crate::tier::committer::Manifest;
use crate::tier::config::{TierConfig, TierConfigError};
use crate::tier::context::{Context, Standing};
use crate::tier::error::TierError;
use crate::tier::maintenance::erase::serve_erasures;
use crate::tier::maintenance::holds::keep_finding_holds;
use crate::tier::maintenance::task::{self as maintenance, Maintainer};
use crate::tier::manifest::index::Index;
use crate::tier::manifest::lease::{LeaseTerms, UploadLease};
use crate::tier::manifest::log::ManifestLog;
use crate::tier::names::Names;
use crate::tier::panics::catch_panic;
use crate::tier::ranges::{Publisher, Ranges};
use crate::tier::read::limit::ReadLimit;
use crate::tier::read::reader::Reader;
use crate::tier::restored::check_restored;
use crate::tier::roles::Roles;
use crate::tier::starts::{StartCheck, StartGuard};
use crate::tier::state::Archive;
use crate::tier::status::Shared;
use crate::tier::upload::backlog::keep_measuring;
use crate::tier::upload::task::Uploader;

/// Threads for uploads and remote reads. That work never runs on a shard's thread.
const THREADS: usize = 2;

/// Why tiered storage did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] TierConfigError),
    /// The remote manifest cannot be loaded or owned.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// Its threads cannot be started. The kind is `AlreadyExists` if the log has a [`Tier`] already.
    #[error("cannot start the tiered storage threads: {0}")]
    Threads(std::io::Error),
}

/// On whose behalf a log commits to the remote manifest.
pub enum Ownership {
    /// Its own, as with [`Tier::start`].
    Exclusive {
        /// Whether it takes the store from another data directory.
        takes_over: bool,
    },
    /// Its own, as with [`open`](crate::open).
    Claimed(Arc<Claim>),
    /// Its own while it has a lease. Until that is granted, records wait on disk. Reads need no lease.
    Leased(LeaseTerms),
    /// That of several logs that replicate partitions and share the store. All give the same owner, and
    /// [attach](super::TierExt::attach) each replica that they open.
    Shared(u128, Arc<dyn Roles>),
}

async fn reserve(log: &Log) -> Result<Reservation, StartError> {
    Reservation::acquire(log, "tiered storage").await.map_err(StartError::Threads)
}

/// Loads the manifest, and refuses a store that this log must not use.
async fn open_manifest(
    log: &Log,
    store: &Arc<dyn ObjectStore>,
    copy: Option<Arc<dyn ObjectStore>>,
    (owner, takes_over, is_shared): (u128, bool, bool),
    check: Option<StartCheck>,
) -> Result<ManifestLog, TierError> {
    check_restored(log, &**store, takes_over).await?;
    let guard = match copy.clone().filter(|_| !is_shared) {
        Some(copy) => Some(StartGuard::new(copy, owner, check).await?),
        None => None,
    };
    let node = is_shared.then(|| log.clone());
    let mut manifest = ManifestLog::open_for(store.clone(), copy, owner, takes_over, node, guard).await?;
    manifest.check_store_early().await?;
    manifest.record_start_early().await?;
    Ok(manifest)
}

async fn keep_deleting(deleter: Arc<Deleter>, shared: Arc<Shared>) {
    if let Err(panic) = catch_panic(deleter.run().map(Ok)).await {
        shared.stop(&panic);
    }
}

fn spawn_tasks(
    cx: &Arc<Context>,
    uploads: Commands<Job>,
    passes: Commands<maintenance::Job>,
    maintainer: Submitter<maintenance::Job>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(keep_deleting(cx.deleter.clone(), cx.shared.clone()));
    tasks.spawn(keep_measuring(cx.log.clone(), cx.shared.clone()));
    tasks.spawn(keep_finding_holds(cx.clone()));
    tasks.spawn(cx.shared.pace.progress.watch(Uploader::new(cx.clone()).run(uploads)));
    tasks.spawn(serve_erasures(cx.clone(), maintainer));
    tasks.spawn(Maintainer::new(cx.clone()).run(passes));
    if let Some(claim) = &cx.shared.claim {
        tasks.spawn(answer_recoveries(cx.clone(), claim.clone()));
    }
    tasks
}

/// As [`Tier::start`], for any kind of ownership, and without blocking. Any executor can await it. A log
/// without a disk needs no copy. Only an exclusive owner runs `check`.
///
/// # Errors
/// [`StartError`].
pub async fn open_tier(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Option<Arc<dyn ObjectStore>>,
    config: TierConfig,
    ownership: Ownership,
    check: Option<StartCheck>,
) -> Result<Tier, StartError> {
    let (log, shards) = (log.clone(), log.clone());
    let (runtime, threads) = Threads::start(
        Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("thalweg-tier")
            .on_thread_start(move || shards.yield_to_shards()),
    )
    .map_err(StartError::Threads)?;
    let starting = runtime.spawn(async move {
        let reservation = reserve(&log).await?;
        Tier::begin(log, store, copy, config, ownership, check).await.map(|tier| (tier, reservation))
    });
    let (tier, reservation) = starting.await.map_err(|_| TierError::Stopped)??;
    Ok(Tier { _threads: Some(threads), _reservation: Some(reservation), ..tier })
}

impl Tier {
    /// Loads the remote manifest, tells the log which offsets are remote, and starts uploading.
    ///
    /// `copy` holds a copy of the manifest, so that the log opens while the store is unreachable: use a
    /// [directory on the log's disk](crate::store::Folder::open_journaled). With `takes_over`, the store is
    /// taken over even if another data directory owns it. Otherwise an older copy of the directory or of the
    /// store is refused, until you [accept](crate::tier::Acceptance) it.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        takes_over: bool,
    ) -> Result<Tier, StartError> {
        block_on(open_tier(log, store, Some(copy), config, Ownership::Exclusive { takes_over }, None))
    }

    /// With [`Ownership::Shared`], on the caller's runtime and clock.
    #[cfg(test)]
    pub(crate) async fn start_shared_within(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        config: TierConfig,
        roles: Arc<dyn Roles>,
    ) -> Result<Tier, StartError> {
        Tier::begin(log.clone(), store, None, config, Ownership::Shared(0, roles), None).await
    }

    /// As [`start`](Self::start), but on the caller's tokio runtime and clock. Remote reads work until that
    /// runtime ends.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start_within(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        takes_over: bool,
    ) -> Result<Tier, StartError> {
        let reservation = reserve(log).await?;
        let tier =
            Tier::begin(log.clone(), store, Some(copy), config, Ownership::Exclusive { takes_over }, None)
                .await?;
        Ok(Tier { _reservation: Some(reservation), ..tier })
    }

    fn begin(
        log: Log,
        store: Arc<dyn ObjectStore>,
        copy: Option<Arc<dyn ObjectStore>>,
        config: TierConfig,
        ownership: Ownership,
        check: Option<StartCheck>,
    ) -> BoxFuture<'static, Result<Tier, StartError>> {
        Box::pin(Tier::start_tasks(log, store, copy, config, ownership, check))
    }

    async fn start_tasks(
        log: Log,
        store: Arc<dyn ObjectStore>,
        copy: Option<Arc<dyn ObjectStore>>,
        mut config: TierConfig,
        ownership: Ownership,
        check: Option<StartCheck>,
    ) -> Result<Tier, StartError> {
        config.validate()?;
        config = config.resolved();
        let claim = if let Ownership::Claimed(claim) = &ownership { Some(claim.clone()) } else { None };
        let (owner, takes_over, terms, roles) = match ownership {
            Ownership::Claimed(_) => (log.identity(), false, None, None),
            Ownership::Exclusive { takes_over } => (log.identity(), takes_over, None, None),
            Ownership::Leased(terms) => (log.identity(), false, Some(terms), None),
            Ownership::Shared(owner, roles) => (owner, false, None, Some(roles)),
        };
        let as_whom = (owner, takes_over, roles.is_some());
        let (mut manifest, trouble) = match (&claim, copy) {
            (Some(claim), Some(copy)) => ManifestLog::open_claimed(&store, copy, claim, &config).await?,
            (_, copy) => (open_manifest(&log, &store, copy, as_whom, check).await?, None),
        };
        let started_offline = !manifest.has_met_store();
        manifest.lease =
            terms.map(|terms| UploadLease::new(terms, store.url(), log.identity(), log.shards()));
        let (catalog, shared) =
            (manifest.catalog().clone(), Arc::new(Shared::new(store.url(), roles, claim)));
        let deleter = Deleter::new(store.clone(), CONCURRENT_REQUESTS);
        let (manifest, committer) = Manifest::new(manifest, shared.clone(), deleter.clone());
        let index = Arc::new(Index::new(store.clone(), catalog.clone(), config.cache_bytes / 2));
        let limit = ReadLimit::new(config.read_bytes_per_core_s.saturating_mul(log.spare_cores() as u64));
        let ((uploader, uploads), (maintainer, passes)) = (Commands::channel(), Commands::channel());
        let reader =
            Reader::new(store.clone(), index.clone(), config.cache_bytes, limit, shared.is_embedded());
        let cx = Arc::new(Context {
            uploader: uploader.clone(),
            ranges: Ranges::new(log.clone(), Arc::new(Publisher::new(catalog.clone(), reader))),
            archive: Arc::new(Archive::new(store.clone())),
            names: Names::new(log.clock()),
            log,
            store,
            deleter,
            config,
            shared,
            manifest,
            index,
            standing: Standing::default(),
        });
        cx.begin(takes_over, trouble).await?;
        let mut tasks = spawn_tasks(&cx, uploads, passes, maintainer.clone());
        tasks.spawn(cx.shared.pace.progress.watch(committer));
        Ok(Tier {
            store: cx.store.clone(),
            deleter: cx.deleter.clone(),
            catalog,
            owner,
            config: cx.config.clone(),
            shared: cx.shared.clone(),
            runtime: Handle::current(),
            index: cx.index.clone(),
            publisher: cx.ranges.publisher.clone(),
            archive: cx.archive.clone(),
            manifest: Arc::downgrade(&cx.manifest),
            commands: ProcessLocal::new((uploader, maintainer)),
            started_offline,
            _tasks: ProcessLocal::new(tasks),
            _threads: None,
            _reservation: None,
        })
    }
}
