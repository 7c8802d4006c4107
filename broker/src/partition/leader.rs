//! One epoch of this broker as a partition's leader.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;

use kafka_protocol::ResponseError;
use thalweg::detail::Watermarks;
use thalweg::{Offset, Partition};
use thalweg_io::mutex::lock;
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::modes::{Components, WalBackend, WalError, WriteGuarantee};
use tokio::sync::Notify;

use crate::errors;
use crate::metrics::StoreWaits;
use crate::partition::handover::HandoverState;
use crate::partition::redirects::Redirects;
use crate::partition::state::{LoadError, ReplicaState, Role};
use crate::partition::{Deployment, ProducerStates, TierLink};
use crate::producers::{Producers, ProducersSnapshot};

/// What the engine's partition holds.
pub(crate) enum Contents {
    /// Producers' batches. `seed` is the snapshot that an earlier release has left in the metadata log.
    Batches { seed: Option<ProducersSnapshot> },
    /// The records of groups, which clients see translated, as `__consumer_offsets`.
    Groups,
}

/// The interface for produce, fetch, offsets, DeleteRecords and markers.
pub(crate) struct Leader {
    pub index: i32,
    pub clock: thalweg::detail::Clock,
    pub(super) storage: Components,
    pub(super) deployment: Deployment,
    pub(super) marks: Watermarks,
    pub(super) tier: TierLink,
    /// None unless the object store commits its records.
    pub(super) store_waits: Option<Arc<StoreWaits>>,
    /// None for the records of groups, which have no producers.
    pub(super) state: Option<Arc<ReplicaState>>,
    /// Continues the replica's state with the appends of this epoch, including those in flight.
    producers: OnceLock<Arc<Mutex<Producers>>>,
    /// An append has ended.
    pub(super) ended: Notify,
    pub(super) redirects: Mutex<Redirects>,
    pub(super) handover: Mutex<HandoverState>,
    /// See [`ProducerStates::is_leaving`].
    pub(super) is_leaving: Arc<AtomicBool>,
    published_at: OnceLock<Instant>,
    has_seed: AtomicBool,
}

impl std::fmt::Debug for Leader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Leader").field(&self.log().name()).finish()
    }
}

impl Leader {
    pub(crate) fn new(
        index: i32,
        storage: Components,
        marks: Watermarks,
        deployment: Deployment,
        contents: Contents,
        states: &ProducerStates,
    ) -> Leader {
        let tier = storage.object_wal().map_or_else(|| states.tier.clone(), |wal| TierLink::to(wal.tier()));
        let store_waits = storage.object_wal().map(|_| states.store_waits.clone());
        let has_seed = matches!(contents, Contents::Batches { seed: Some(_) }).into();
        let (state, producers) = match contents {
            Contents::Groups => (None, OnceLock::from(Arc::default())),
            Contents::Batches { seed } => {
                let state = states.of(
                    storage.wal.partition(),
                    &marks,
                    storage.wal.guarantee() != WriteGuarantee::Memory,
                );
                state.assign(Role::Leader(tier.clone()), seed);
                (Some(state), OnceLock::new())
            }
        };
        let (ended, redirects, published_at) = Default::default();
        Leader {
            index,
            clock: states.clock.clone(),
            storage,
            deployment,
            marks,
            tier,
            store_waits,
            state,
            producers,
            ended,
            redirects,
            handover: Mutex::default(),
            is_leaving: states.is_leaving.clone(),
            published_at,
            has_seed,
        }
    }

    pub(super) fn wal(&self) -> &dyn WalBackend {
        &*self.storage.wal
    }

    /// The engine's partition.
    pub(crate) fn log(&self) -> &Partition {
        self.wal().partition()
    }

    pub(super) fn is_on_disk(&self) -> bool {
        self.wal().guarantee() != WriteGuarantee::Memory
    }

    /// Whether a record is committed when the engine has flushed it.
    pub(super) fn commits_locally(&self) -> bool {
        self.wal().guarantee() == WriteGuarantee::Committed
    }

    /// It becomes true before anything of a later epoch reaches the log.
    pub(super) fn has_ended(&self) -> bool {
        self.wal().has_ended() || self.state.as_ref().is_some_and(|state| state.is_retired.load(SeqCst))
    }

    pub(super) fn holds_groups(&self) -> bool {
        self.state.is_none()
    }

    pub(super) fn publish(&self) {
        self.published_at.get_or_init(Instant::now);
    }

    pub(crate) fn was_published_before(&self, time: Instant) -> bool {
        self.published_at.get().is_some_and(|published_at| *published_at < time)
    }

    /// Whatever was read from the log before this succeeds belongs to this epoch.
    pub(crate) fn check_leadership(&self) -> Result<(), ResponseError> {
        match self.has_ended() || self.deployment.is_isolated() {
            true => Err(ResponseError::NotLeaderOrFollower),
            false => Ok(()),
        }
    }

    /// Resolves when the records before `end` are committed. It has no timeout.
    pub(super) async fn committed(&self, end: u64) -> Result<(), ResponseError> {
        // The engine's high watermark proves nothing for a replica, which may be following by now.
        if end == 0 || (self.commits_locally() && end <= self.marks.high_watermark().0) {
            return Ok(());
        }
        tokio::select! {
            biased;
            committed = self.wal().committed(Offset(end)) => committed.map_err(|error| match error {
                WalError::Read(error) if self.commits_locally() && !self.has_ended() => {
                    errors::of_fetch(&error)
                }
                _ => ResponseError::NotLeaderOrFollower,
            }),
            () = self.deployment.isolated() => Err(ResponseError::NotLeaderOrFollower),
        }
    }

    fn loaded(&self) -> Option<&Arc<Mutex<Producers>>> {
        self.producers.get().or_else(|| {
            let fork = self.state.as_ref()?.fork()?;
            Some(self.producers.get_or_init(|| fork))
        })
    }

    /// Whether the producers and transactions of the whole log are known.
    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded().is_some()
    }

    pub(super) fn producers(&self) -> Result<MutexGuard<'_, Producers>, ResponseError> {
        self.loaded().map(|producers| lock(producers)).ok_or(ResponseError::NotLeaderOrFollower)
    }

    /// Waits until it [is loaded](Self::is_loaded). It has no timeout, and clients retry its errors.
    pub(crate) async fn load(&self) -> Result<(), ResponseError> {
        let Some(state) = self.state.as_ref().filter(|_| !self.is_loaded()) else { return Ok(()) };
        let loaded = Box::pin(state.load()).await;
        self.check_leadership()?;
        let Err(error) = loaded else { return self.producers().map(drop) };
        tracing::warn!(partition = self.log().name(), %error, "cannot load the producer state");
        Err(match error {
            LoadError::Read(error) if self.read_failed(&error) == ResponseError::NotLeaderOrFollower => {
                ResponseError::NotLeaderOrFollower
            }
            _ => ResponseError::KafkaStorageError,
        })
    }

    /// Whether a corrupt batch keeps it from being loaded.
    pub(crate) fn has_met_corruption(&self) -> bool {
        self.producers.get().is_none() && self.state.as_ref().is_some_and(|state| state.has_met_corruption())
    }

    /// Whether the metadata log has a seed that no later leader will need.
    pub(crate) fn has_obsolete_seed(&self) -> bool {
        let log = self.log();
        self.has_seed.load(Relaxed)
            && self.state.as_ref().is_some_and(|state| state.is_self_contained())
            && self
                .tier
                .get()
                .is_none_or(|it| it.remote_range(log.id()).is_none() || it.has_state_snapshot(log))
            && self.deployment.keeps_state_in_replicas()
    }

    pub(crate) fn seed_deleted(&self) {
        self.has_seed.store(false, Relaxed);
    }
}
