//! The producer states of all replicas of a broker, and the task that loads, stores and bounds them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::detail::{Clock, Watermarks};
use thalweg::internal::RetentionHold;
use thalweg::{ControlError, Log, Partition};
use thalweg_io::mutex::lock;
use thalweg_remote::tier::Tier;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

use crate::metrics::StoreWaits;
use crate::partition::TierLink;
use crate::partition::state::LoadError;
use crate::partition::state::forgetting::Forgetting;
use crate::partition::state::replica::{ReplicaState, Role};
use crate::partition::state::snapshots::Snapshots;
use crate::producers::{ActiveProducer, ProducersSnapshot, Room};
use crate::settings::of_replica;

/// The pause between two passes over the replicas. It is the shorter one while retention waits.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often producers expire, and slow partitions get a snapshot.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// Loads in the background, and how long one may keep the others waiting.
const LOADS_MAX: usize = 16;
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Indexes of aborted transactions that are extended at once. They take turns as the loads do.
const BACKFILLS_MAX: usize = 2;
/// Replicas that a pass handles before it lets clients have the thread.
const REPLICAS_PER_STEP: usize = 256;

pub(crate) struct ProducerStates {
    /// By name, because the engines on disk and in memory use the same ids.
    replicas: Mutex<BTreeMap<String, Arc<ReplicaState>>>,
    snapshots: Arc<Snapshots>,
    /// The tiered storage of the engine on disk.
    pub tier: TierLink,
    /// Shared by the leaders of all hybrid and diskless partitions.
    pub store_waits: Arc<StoreWaits>,
    /// Whether the node is handing over for a shutdown. It stops the writes of all leaders, also of new ones.
    pub is_leaving: Arc<AtomicBool>,
    pub(in crate::partition) clock: Clock,
    pub room: Room,
    /// The producers that could not make room, as of the last search.
    pub(super) active: AtomicU64,
    pub(super) evicted: AtomicU64,
    /// Bounds the followers that read their logs at once. They never wait for the object store.
    pub(super) follower_reads: Semaphore,
}

impl ProducerStates {
    /// Gives each replica its stored snapshot. It must precede tiered storage, which may trim replicas.
    pub(crate) async fn open(log: &Log) -> Arc<ProducerStates> {
        let (snapshots, stored) = Snapshots::open(log).await;
        let (snapshots, mut replicas, mut all) = (Arc::new(snapshots), BTreeMap::new(), log.partitions());
        all.retain(|partition| of_replica(partition.name()).is_some());
        let marks = join_all(all.iter().map(Partition::watermarks)).await;
        for (partition, marks) in all.iter().zip(marks) {
            let stored = stored.get(&partition.id()).map(|(_, snapshot)| snapshot);
            let state = marks
                .map(|it| ReplicaState::attach(partition, &it, Some(snapshots.clone()), stored, log.clock()));
            replicas.extend(state.map(|state| (partition.name().to_owned(), state)));
        }
        let (tier, store_waits, room, active, evicted) = Default::default();
        Arc::new(ProducerStates {
            replicas: Mutex::new(replicas),
            snapshots,
            tier,
            store_waits,
            is_leaving: Arc::default(),
            clock: log.clock(),
            room,
            active,
            evicted,
            follower_reads: Semaphore::new(LOADS_MAX),
        })
    }

    pub(in crate::partition) fn find(&self, name: &str) -> Option<Arc<ReplicaState>> {
        lock(&self.replicas).get(name).cloned()
    }

    /// The state of a replica, which is empty if the replica is new.
    pub(in crate::partition) fn of(
        &self,
        log: &Partition,
        marks: &Watermarks,
        is_on_disk: bool,
    ) -> Arc<ReplicaState> {
        let mut replicas = lock(&self.replicas);
        if let Some(known) = replicas.get(log.name()).filter(|known| known.log.id() == log.id()) {
            return known.clone();
        }
        let state = ReplicaState::attach(
            log,
            marks,
            is_on_disk.then(|| self.snapshots.clone()),
            None,
            self.clock.clone(),
        );
        replicas.insert(log.name().to_owned(), state.clone());
        state
    }

    /// Ends a replica's role, before replication truncates or resets it for the next one.
    pub(crate) fn prepare(&self, log: &Partition, marks: &Watermarks) {
        self.of(log, marks, true).assign(Role::Unassigned, None);
    }

    /// Loads the state of a partition that was rebuilt from `tier`, and returns its producers.
    pub(crate) async fn recover(
        &self,
        (log, marks): (&Partition, &Watermarks),
        is_on_disk: bool,
        tier: &Arc<Tier>,
        seed: Option<ProducersSnapshot>,
    ) -> Result<Vec<ActiveProducer>, LoadError> {
        let state = self.of(log, marks, is_on_disk);
        state.assign(Role::Leader(TierLink::to(tier)), seed);
        state.load().await?;
        state.fork().map(|table| lock(&table).active()).ok_or(LoadError::Missing)
    }

    pub(super) fn all(&self) -> Vec<Arc<ReplicaState>> {
        let mut replicas = lock(&self.replicas);
        replicas.retain(|_, state| !state.is_deleted.load(Relaxed));
        replicas.values().cloned().collect()
    }

    /// The replicas whose retention on disk is held back.
    pub(crate) fn retention_holds(&self) -> Vec<(Partition, RetentionHold)> {
        let hold_of = |state: &Arc<ReplicaState>| {
            thalweg::internal::retention_hold(&state.marks).map(|it| (state.log.clone(), it))
        };
        self.all().iter().filter_map(hold_of).collect()
    }

    /// The producers in all replicas.
    pub(crate) fn count(&self) -> usize {
        self.all().iter().map(|state| state.committed().table.count()).sum()
    }

    /// The producers that may still retry, and so count against the bound.
    pub(crate) fn active(&self) -> u64 {
        self.active.load(Relaxed)
    }

    /// The producers that were forgotten before they expired.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Relaxed)
    }

    /// Stores the snapshots that are due, or with `is_eager` all that have changed.
    pub(crate) async fn save(&self, is_eager: bool) -> Result<(), ControlError> {
        let (all, mut due, mut outcome) = (self.all(), Vec::new(), Ok(()));
        for some in all.chunks(REPLICAS_PER_STEP) {
            due.extend(some.iter().map(Arc::as_ref).filter(|state| state.is_due(is_eager)));
            yield_now().await;
        }
        for some in due.chunks(REPLICAS_PER_STEP) {
            outcome = outcome.and(ReplicaState::save_all(some).await);
        }
        outcome
    }

    /// Runs until it is dropped.
    pub(crate) async fn maintain(&self) {
        let (mut loads, slots) = (JoinSet::new(), Arc::new(Semaphore::new(LOADS_MAX)));
        let backfill_slots = Arc::new(Semaphore::new(BACKFILLS_MAX));
        let (mut swept_at, mut is_failing) = (Instant::now(), false);
        let mut forgetting = Forgetting::new();
        // The time was not known yet when the stored snapshots were loaded.
        forgetting.run(self, true).await;
        loop {
            while loads.try_join_next().is_some() {}
            for state in self.all() {
                if state.needs_load() && !state.is_loading.swap(true, Relaxed) {
                    loads.spawn(load(state, slots.clone()));
                } else if state.needs_backfill() && !state.is_backfilling.swap(true, Relaxed) {
                    loads.spawn(backfill(state, backfill_slots.clone()));
                }
            }
            let sweeps = swept_at.elapsed() >= SWEEP_EVERY;
            forgetting.run(self, sweeps).await;
            if sweeps {
                for state in self.all() {
                    yield_now().await;
                    state.committed().outgoing = None;
                    state.expire_aborts(&self.tier).await;
                }
                swept_at = Instant::now();
            }
            let saved = self.save(sweeps).await;
            if let (false, Err(error)) = (std::mem::replace(&mut is_failing, saved.is_err()), saved) {
                tracing::warn!(%error, "cannot store producer snapshots; retrying");
            }
            sleep(PAUSE_MIN).await;
            let _ = timeout(PAUSE_MAX - PAUSE_MIN, self.snapshots.wanted.notified()).await;
        }
    }
}

/// A request that needs the state reports a failure.
async fn load(state: Arc<ReplicaState>, slots: Arc<Semaphore>) {
    let _slot = slots.acquire().await;
    let _ = timeout(LOAD_TIMEOUT, state.load()).await;
    state.is_loading.store(false, Relaxed);
}

async fn backfill(state: Arc<ReplicaState>, slots: Arc<Semaphore>) {
    let _slot = slots.acquire().await;
    let _ = timeout(LOAD_TIMEOUT, state.backfill()).await;
    state.is_backfilling.store(false, Relaxed);
}
