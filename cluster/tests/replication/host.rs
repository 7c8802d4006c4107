//! One simulated machine: a disk, and the engine and replicator that run on it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use thalweg::detail::ReplicaInfo;
use thalweg::internal::replacing;
use thalweg::{BatchView, Config, FetchOptions, OwnedShard, PartitionConfig, Replica};
use thalweg_cluster::image::{NodeId, PartitionKey, Registration};
use thalweg_cluster::replication::{ReplicationConfig, Replicator};
use thalweg_io::sim::{SimDisk, SimOptions, SimRandom};

use crate::history::{Records, Written};

/// The topic that is compacted by key.
pub(crate) const COMPACTED: u128 = 2;
/// A topic whose records are soon sealed.
pub(crate) const SEALED: u128 = 3;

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
    pub compare_timeout: Duration,
    tombstone_age_ms: Arc<AtomicU64>,
    snapshot: Option<SimDisk>,
    /// Whether it has ever gone back to its snapshot.
    pub is_restored: bool,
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

fn compacted() -> PartitionConfig {
    PartitionConfig::default().with_compact(true)
}

impl Host {
    pub(crate) fn new(id: NodeId, random: &mut SimRandom) -> Host {
        let (disk, directory) =
            (SimDisk::with_options(random.draw(), SimOptions::random()), random.draw().into());
        Host {
            id,
            disk,
            directory,
            running: None,
            paused_until: 0,
            stalled_until: 0,
            uninformed_until: 0,
            compare_timeout: Duration::from_millis(500),
            tombstone_age_ms: Arc::default(),
            snapshot: None,
            is_restored: false,
        }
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
        config.checkpoint_interval = Duration::from_millis(10 + random.below(100));
        (config.report_interval, config.compare_timeout) = (Duration::from_millis(300), self.compare_timeout);
        let registration = Registration::new(self.directory, random.draw(), None);
        let tombstone_age_ms = self.tombstone_age_ms.clone();
        let locate = move |key: PartitionKey| {
            let config = PartitionConfig::default()
                .with_compact(key.topic == COMPACTED)
                .with_tombstone_age_ms(tombstone_age_ms.load(Ordering::Relaxed))
                .with_segment_age_max_ms((key.topic == SEALED).then_some(10));
            (key.to_string(), config.into())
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

    /// Shuts down cleanly.
    pub(crate) fn close(&mut self) {
        if let Some(Process { replicator, mut shard, .. }) = self.running.take() {
            shard.block_on(replicator.close());
            self.disk.kill();
        }
    }

    /// Stops tombstones from expiring, as a broker does while a replica is out of sync.
    pub(crate) fn keep_tombstones(&mut self, key: PartitionKey) {
        self.tombstone_age_ms.store(u64::MAX, Ordering::Relaxed);
        self.configure(key, compacted().with_tombstone_age_ms(u64::MAX));
    }

    pub(crate) fn stop_compaction(&mut self, key: PartitionKey) {
        self.configure(key, compacted().with_compact_lag_ms(u64::MAX));
    }

    fn configure(&mut self, key: PartitionKey, config: PartitionConfig) {
        let (replica, _) = self.replica(key).unwrap();
        self.running
            .as_mut()
            .unwrap()
            .shard
            .block_on(replica.partition().configure(replacing(config)))
            .unwrap();
    }

    pub(crate) fn take_snapshot(&mut self) {
        self.snapshot = Some(self.disk.snapshot());
    }

    /// Stops, and replaces the disk by its last snapshot, if it has one.
    pub(crate) fn restore(&mut self) {
        self.stop(true);
        if let Some(snapshot) = &self.snapshot {
            (self.disk, self.is_restored) = (snapshot.snapshot(), true);
            self.disk.crash();
        }
    }

    /// Flips a bit wherever the disk has these bytes.
    pub(crate) fn corrupt(&self, mark: &[u8]) {
        for (path, _) in self.disk.files() {
            let bytes = self.disk.contents(&path).unwrap();
            let found = bytes.windows(mark.len()).enumerate().filter(|(_, window)| *window == mark);
            found.for_each(|(at, _)| self.disk.flip_bit(&path, 8 * at as u64));
        }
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
        let (start, batches) = self.fetch(key, last)?;
        let records = batches.iter().flat_map(BatchView::records).map(Result::unwrap);
        let numbered = records
            .filter(|it| it.offset.0 >= start)
            .filter_map(|it| Some((it.offset.0, u64::from_le_bytes(*it.value()?.first_chunk().unwrap()))));
        Some((start, numbered.collect()))
    }

    /// The keys that have a committed value or tombstone.
    pub(crate) fn keys(&mut self, key: PartitionKey) -> BTreeSet<Vec<u8>> {
        let (_, batches) = self.fetch(key, u64::MAX).unwrap();
        batches.iter().flat_map(BatchView::records).map(|it| it.unwrap().key().unwrap().to_vec()).collect()
    }

    fn fetch(&mut self, key: PartitionKey, last: u64) -> Option<(u64, Vec<BatchView>)> {
        let (replica, info) = self.replica(key)?;
        let (shard, mut batches) = (&mut self.running.as_mut()?.shard, Vec::new());
        let mut next = thalweg::Offset(info.high_watermark.0.saturating_sub(last)).max(info.log_start);
        while next < info.high_watermark {
            let fetched = shard.block_on(replica.partition().fetch(next, FetchOptions::default())).ok()?;
            // Copies, so that they do not pin the tail cache.
            batches.extend(fetched.batches.iter().map(|batch| BatchView::read(batch.bytes()).unwrap()));
            next = Some(fetched.next).filter(|after| *after > next)?;
        }
        Some((info.log_start.0, batches))
    }
}
