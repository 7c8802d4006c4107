//! One simulated machine: a disk, and the engine and replicator that run on it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use thalweg::{Config, FetchOptions, OwnedShard, PartitionConfig, Replica, ReplicaInfo};
use thalweg_cluster::image::{NodeId, PartitionKey, Registration};
use thalweg_cluster::replication::{ReplicationConfig, Replicator};
use thalweg_io::sim::{SimDisk, SimOptions, SimRandom};

use crate::history::{Records, Written};

/// The topic that is compacted by key.
pub(crate) const COMPACTED: u128 = 2;

pub(crate) struct Process {
    pub replicator: Replicator,
    /// Appends that wait for their acknowledgement.
    pub producers: Vec<LocalBoxFuture<'static, Option<Written>>>,
    /// The decisions of the controller that it has applied.
    pub applied: usize,
    pub deadline: Option<Duration>,
    pub shard: OwnedShard,
}

pub(crate) struct Host {
    pub id: NodeId,
    pub disk: SimDisk,
    pub directory: u128,
    pub running: Option<Process>,
    /// The ticks until which its process is stopped, its disk is stalled, and it gets no metadata.
    pub paused_until: u64,
    pub stalled_until: u64,
    pub uninformed_until: u64,
}

/// Small files and caches, so that a short run seals, compacts and reads from disk.
fn engine_config() -> Config {
    let mut config = Config::new("simulated");
    (config.limits.batch_bytes_max, config.group.bytes_max) = (12 << 10, 16 << 10);
    config.limits.queue_requests_max = 1024;
    config.wal.file_bytes = 256 << 10;
    config.cache.bytes = config.cache_bytes_min();
    config.segment.check_interval_ms = 10;
    config
}

impl Host {
    pub(crate) fn new(id: NodeId, random: &mut SimRandom) -> Host {
        let (disk, directory) =
            (SimDisk::with_options(random.draw(), SimOptions::random()), random.draw().into());
        Host { id, disk, directory, running: None, paused_until: 0, stalled_until: 0, uninformed_until: 0 }
    }

    /// Does nothing if it is running.
    pub(crate) fn start(&mut self, random: &mut SimRandom) {
        if self.running.is_some() {
            return;
        }
        let shard = OwnedShard::open_on(self.disk.backend(), engine_config(), None).unwrap();
        let mut config = ReplicationConfig::default();
        (config.lag_max, config.retry_after) = (Duration::from_millis(200), Duration::from_millis(120));
        (config.window_bytes, config.read_bytes) = (4 << (10 + random.below(6)), 1 << (10 + random.below(6)));
        config.feed_bytes = 1 << (10 + random.below(8));
        config.move_bytes_per_s = random.chance(0.5).then_some(1 << 20);
        let registration = Registration::new(self.directory, random.draw(), None);
        let locate = |key: PartitionKey| {
            (
                key.to_string(),
                PartitionConfig { compact: key.topic == COMPACTED, ..PartitionConfig::default() },
            )
        };
        let replicator = Replicator::new(config, self.id, registration, shard.log().clone(), locate);
        self.running = Some(Process { replicator, producers: Vec::new(), applied: 0, deadline: None, shard });
    }

    pub(crate) fn stop(&mut self, loses_power: bool) {
        if loses_power {
            self.disk.crash()
        } else {
            self.disk.kill()
        }
        self.running = None;
    }

    /// The node's replica, if it is running and has one.
    pub(crate) fn replica(&mut self, key: PartitionKey) -> Option<(Replica, ReplicaInfo)> {
        let shard = &mut self.running.as_mut()?.shard;
        let replica = shard.block_on(shard.log().partition(&key.to_string()).ok()?.to_replica()).ok()?;
        let info = shard.block_on(replica.describe())?;
        Some((replica, info))
    }

    /// The log start, and the records that consumers would see there.
    pub(crate) fn read(&mut self, key: PartitionKey, last: u64) -> Option<(u64, Records)> {
        let (replica, info) = self.replica(key)?;
        let (shard, mut records) = (&mut self.running.as_mut()?.shard, BTreeMap::new());
        let mut next = thalweg::Offset(info.high_watermark.0.saturating_sub(last)).max(info.log_start);
        while next < info.high_watermark {
            let fetched = shard.block_on(replica.partition().fetch(next, FetchOptions::default())).ok()?;
            for record in fetched.batches.iter().flat_map(|batch| batch.records()).map(Result::unwrap) {
                let number = u64::from_le_bytes(*record.value().unwrap().first_chunk().unwrap());
                records.insert(record.offset.0, number);
            }
            next = Some(fetched.next).filter(|after| *after > next)?;
        }
        Some((info.log_start.0, records))
    }
}
