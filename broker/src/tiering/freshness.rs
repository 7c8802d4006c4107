//! Keeps an older copy of the data directory or of the store from being used. A start checks three things
//! before its first write to the store:
//!
//! 1. The store's last [start](Starts) is the directory's. A copy from before that start fails here.
//! 2. The store has the [`Positions`] that the directory has committed. An older store fails here.
//! 3. No broker answers a [roll call](roll_call). A snapshot of a running broker fails here. The call takes
//!    seconds, so it is made only if the last run did not stop cleanly, and may still go on somewhere else.
//!
//! During an outage, a broker serves its local topics, and makes the checks when the store responds.
//!
//! An older copy of the store goes unnoticed by a process without a data directory. So does a copy that lacks
//! only the last 30 s before a power cut, or only the commits of a node that is down.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::Log;
use thalweg_remote::internal::modes::Positions;
use thalweg_remote::internal::tier::{StartCheck, Starts};
use thalweg_remote::store::{ObjectStore, StoreError};
use thalweg_remote::tier::TierError;
use tokio::time::{sleep, timeout};

use crate::config::BrokerConfig;
use crate::tiering::roll_call::{self, PROBE_EVERY};

/// An object in the local copy of the manifest, from a start to its clean stop. It holds the run's [`place`].
const RUNNING: &str = "running";
/// A listing costs more than a probe.
const PROBES_PER_LISTING: u32 = 30;

/// Equal for two runs only if the directory's lock keeps them apart: they have one kernel and one directory.
fn place(config: &BrokerConfig) -> String {
    if thalweg_io::sim::Process::current().is_some() {
        return format!("{:?}", config.listeners.first().map(|it| it.address));
    }
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let (device, inode) = config.engine.data_dir.metadata().map_or((0, 0), |it| (it.dev(), it.ino()));
    format!("{} {device} {inode}", boot.trim())
}

pub(crate) struct Freshness {
    pub starts: Starts,
    data_dir: PathBuf,
    copy: Arc<dyn ObjectStore>,
    place: String,
    /// Whether this run has passed the checks.
    is_running: AtomicBool,
}

impl Freshness {
    pub(crate) fn new(log: &Log, config: &BrokerConfig, copy: Arc<dyn ObjectStore>) -> Arc<Freshness> {
        Arc::new(Freshness {
            starts: Starts::new(copy.clone(), log.identity()),
            data_dir: config.engine.data_dir.clone(),
            copy,
            place: place(config),
            is_running: AtomicBool::new(false),
        })
    }

    /// What a single broker adds to its tier's own check of the starts.
    pub(super) fn start_check(self: Arc<Self>) -> StartCheck {
        Arc::new(move |store| {
            let own = self.clone();
            Box::pin(async move {
                own.check(&store).await?;
                own.set_running().await;
                Ok(())
            })
        })
    }

    pub(super) async fn check(&self, store: &Arc<dyn ObjectStore>) -> Result<(), TierError> {
        self.positions().await.check(store).await?;
        if self.may_run_elsewhere().await? { self.call_roll(&**store).await } else { Ok(()) }
    }

    pub(crate) async fn positions(&self) -> Positions {
        Positions::read(&self.data_dir).await
    }

    async fn last_place(&self) -> Result<Option<bytes::Bytes>, StoreError> {
        if self.copy.info(RUNNING).await?.is_some() {
            self.copy.get(RUNNING).await.map(Some)
        } else {
            Ok(None)
        }
    }

    pub(crate) async fn may_run_elsewhere(&self) -> Result<bool, StoreError> {
        Ok(self.last_place().await?.is_some_and(|last| last != self.place))
    }

    /// A directory that is refused here stays refused, or it would take over when its original restarts.
    pub(crate) async fn call_roll(&self, store: &dyn ObjectStore) -> Result<(), TierError> {
        tracing::info!("the last run did not stop cleanly; checking that no broker still uses the store");
        if !roll_call::is_in_use_at_start(store).await? {
            return Ok(());
        }
        self.starts.forget().await?;
        Err(TierError::InUse { store: store.url().to_owned() })
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Acquire)
    }

    /// A full disk must not keep the broker from its store, so a failure is only logged.
    pub(crate) async fn set_running(&self) {
        let noting = async {
            if self.last_place().await?.is_none_or(|last| last != self.place) {
                self.copy.delete(RUNNING).await?;
                self.copy.create(RUNNING, self.place.clone().into()).await?;
            }
            Ok::<_, StoreError>(())
        };
        if let Err(error) = noting.await {
            tracing::warn!(%error, "cannot record in the data directory that the broker runs");
        }
        self.is_running.store(true, Ordering::Release);
    }

    /// After a failure here, the next start may make a needless roll call.
    pub(crate) async fn set_stopped(&self) {
        if self.is_running() {
            let _ = forget_run(&*self.copy).await;
        }
    }

    /// Answers a single broker's roll calls. Resolves if a copy has taken over, as during a pause.
    pub(super) async fn watch(&self, store: &dyn ObjectStore) -> TierError {
        let mut probes = 0_u32;
        loop {
            sleep(PROBE_EVERY).await;
            if !self.is_running() {
                continue;
            }
            probes = probes.wrapping_add(1);
            let _ = timeout(2 * PROBE_EVERY, roll_call::probe(store, true)).await;
            if probes.is_multiple_of(PROBES_PER_LISTING)
                && let Ok(Err(error @ TierError::Superseded { .. })) =
                    timeout(PROBE_EVERY, self.starts.check(store)).await
            {
                return error;
            }
        }
    }
}

/// Records that the directory's last run has ended.
pub(crate) async fn forget_run(copy: &dyn ObjectStore) -> Result<(), StoreError> {
    copy.delete(RUNNING).await
}
