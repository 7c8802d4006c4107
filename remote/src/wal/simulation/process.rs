//! A process with an object WAL, and producers that note what it acknowledges.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use futures_util::future::BoxFuture;
use thalweg::{Config, LeaderEpoch, Log, Offset, OwnedShard, PartitionConfig, Retention};
use thalweg_io::MemoryBackend;
use tokio::sync::{OnceCell, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::link::{Link, ms};
use crate::store::{Hooked, Memory, RetryConfig, RetryingStore};
use crate::tier::{Roles, Tier, TierConfig};
use crate::wal::{BatchingWithRing, Ownership, Wal, WalError, WalLimits, WalPartition};

/// A record's partition, offset and value.
type Acknowledged = (&'static str, Offset, String);

/// What all processes of a run share.
#[derive(Clone)]
pub(super) struct World {
    pub bucket: Memory,
    pub ownership: Ownership,
    pub fault_percent: Arc<AtomicU32>,
    pub acknowledged: Rc<RefCell<Vec<Acknowledged>>>,
}

/// An engine that outlives its processes, as a disk does.
pub(super) struct Disk {
    log: Log,
    _turning: JoinSet<()>,
}

impl Disk {
    pub(super) fn new() -> Disk {
        let mut config = Config::default();
        (config.limits.batch_bytes_max, config.group.bytes_max) = (16 << 10, 16 << 10);
        (config.wal.file_bytes, config.cache.bytes, config.threads.poll_us) = (1 << 20, 1 << 20, 0);
        let mut shard = OwnedShard::open_on(MemoryBackend::new().unwrap(), config, None).unwrap();
        let (log, mut turning) = (shard.log().clone(), JoinSet::new());
        turning.spawn_local(async move {
            loop {
                while shard.turn() {}
                sleep(Duration::from_millis(3)).await;
            }
        });
        Disk { log, _turning: turning }
    }
}

/// Every process uploads what it has committed, and nothing is ever deleted.
struct AllRoles;

impl Roles for AllRoles {
    fn leads(&self, _: &str) -> bool {
        true
    }

    fn maintains(&self) -> bool {
        true
    }

    fn retentions(&self, _: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async { BTreeMap::new() })
    }

    fn deleted(&self, _: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
}

pub(super) struct Node {
    world: World,
    log: Log,
    pub link: Arc<Hooked<Link>>,
    wal: OnceCell<Wal>,
}

impl Node {
    async fn start(&self) -> Result<Wal, WalError> {
        let requests = RetryConfig {
            timeout_ms: 1000,
            deadline_ms: 3000,
            visibility_delay_ms: 200,
            ..RetryConfig::default()
        };
        let store = Arc::new(RetryingStore::new(self.link.clone(), requests).unwrap());
        let config = TierConfig { upload_age_max_ms: 2000, ..TierConfig::default() };
        let tier = Tier::start_shared_within(&self.log, store.clone(), config, Arc::new(AllRoles)).await;
        let tier = Arc::new(tier.map_err(|error| WalError::Invalid(error.to_string()))?);
        let limits = WalLimits { unmerged_objects_max: 64, ..WalLimits::default() };
        Wal::open(store, tier, Arc::new(AllRoles), self.world.ownership, None, limits, async { Ok(()) }).await
    }

    pub(super) async fn attach(&self, name: &str, epoch: LeaderEpoch) -> Result<WalPartition, WalError> {
        let wal = self.wal.get_or_try_init(|| self.start()).await?;
        let partition = match self.log.partition(name) {
            Ok(partition) => partition,
            Err(_) => self.log.start_create(name, PartitionConfig::default().with_tiered(true)).await?,
        };
        let mut strategy = BatchingWithRing { ring_bytes: 2000, ..BatchingWithRing::default() };
        strategy.batching.timeout = ms(5..60);
        let epoch = if self.world.ownership == Ownership::Exclusive { wal.generation() } else { epoch };
        wal.attach(partition.to_replica().await?, epoch, Arc::new(strategy), true).await
    }

    /// Writes until the WAL refuses: nobody tells a deposed leader.
    async fn lead(self: Rc<Self>, name: &'static str, epoch: LeaderEpoch) {
        let partition = loop {
            match self.attach(name, epoch).await {
                Ok(partition) => break partition,
                Err(WalError::Fenced) => return,
                Err(_) => sleep(ms(50..200)).await,
            }
        };
        let mut waiting = JoinSet::new();
        loop {
            let value = format!("{:016x}", fastrand::u64(..));
            let Ok(ticket) = partition.append(value.clone().into(), None) else { return };
            let (partition, acknowledged) = (partition.clone(), self.world.acknowledged.clone());
            waiting.spawn_local(async move {
                let Ok(offsets) = ticket.await else { return };
                if partition.committed(offsets[0].end).await.is_ok() {
                    acknowledged.borrow_mut().push((name, offsets[0].start, value));
                }
            });
            while waiting.try_join_next().is_some() {}
            sleep(ms(5..60)).await;
        }
    }
}

/// Dropping it kills it.
pub(super) struct Process {
    pub node: Rc<Node>,
    leading: BTreeMap<&'static str, JoinSet<()>>,
}

impl Process {
    pub(super) fn new(world: &World, disk: &Disk) -> Process {
        let (bucket, fault_percent) = (world.bucket.clone(), world.fault_percent.clone());
        let store = Arc::new(bucket.clone());
        let link = Hooked::new(store, Link { bucket, fault_percent, is_paused: watch::Sender::new(false) });
        let node = Node { world: world.clone(), log: disk.log.clone(), link, wal: OnceCell::new() };
        Process { node: Rc::new(node), leading: BTreeMap::new() }
    }

    pub(super) fn lead(&mut self, name: &'static str, epoch: LeaderEpoch) {
        let mut task = JoinSet::new();
        task.spawn_local(self.node.clone().lead(name, epoch));
        self.leading.insert(name, task);
    }
}
