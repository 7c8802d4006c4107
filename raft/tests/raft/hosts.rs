//! Engines for the tests: on a real disk with its own threads, or on a simulated one.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use thalweg::config::CommitSetting;
use thalweg::{Config, Engine, OwnedShard};
use thalweg_io::sim::{SimDisk, SimRandom};
use thalweg_raft::{Entry, GroupLog, RaftStore, Result, StoreConfig, with_shard};

/// Only a test that fails waits this long.
pub(crate) const DEADLINE: Duration = Duration::from_secs(300);

pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < DEADLINE, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Small files, so that a short test seals and removes some.
pub(crate) fn config(dir: impl AsRef<Path>) -> Config {
    let mut config = Config::new(dir.as_ref());
    config.wal.file_bytes = 256 << 10;
    config.group.bytes_max = 16 << 10;
    config.limits.batch_bytes_max = 16 << 10;
    config.limits.queue_requests_max = 1024;
    config.cache.bytes = config.cache_bytes_min();
    config.segment.check_interval_ms = 5;
    config.commit.strategy = CommitSetting::Dsync;
    (config.threads.pin, config.threads.poll_us) = (false, 0);
    config
}

/// A store that caches nothing, so that all reads go to the engine.
pub(crate) fn uncached(log: &thalweg::Log) -> Result<RaftStore> {
    let mut config = StoreConfig::default();
    config.cache_bytes = 0;
    RaftStore::open_with(log, config)
}

/// A group's log in a temporary directory.
pub(crate) struct Real {
    pub log: GroupLog,
    _engine: Engine,
    pub dir: tempfile::TempDir,
}

impl Real {
    pub(crate) fn new(open: fn(&thalweg::Log) -> Result<RaftStore>) -> Real {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(config(dir.path().join("log"))).unwrap();
        Real { log: open(engine.log()).unwrap().group(7).unwrap(), _engine: engine, dir }
    }
}

/// An engine on a simulated disk.
pub(crate) struct Simulated(pub Rc<RefCell<OwnedShard>>);

impl Simulated {
    pub(crate) fn open(disk: &SimDisk, config: Config) -> Simulated {
        Simulated(Rc::new(RefCell::new(OwnedShard::open_on(disk.backend(), config, None).unwrap())))
    }

    pub(crate) fn run<T>(&self, work: impl FnOnce(&thalweg::Log) -> T) -> T {
        let log = self.0.borrow().log().clone();
        with_shard(&self.0, || work(&log))
    }

    /// Makes the engine refuse the open store's writes to a partition, as a full disk would.
    pub(crate) fn refuse_writes(&self, partition: &str) {
        let mut shard = self.0.borrow_mut();
        let opening = shard.log().partition(partition).unwrap().to_replica();
        let replica = shard.block_on(opening).unwrap();
        let epoch = shard.block_on(replica.describe()).unwrap().epoch;
        shard.block_on(replica.write(thalweg::LeaderEpoch(epoch.0 + 1)).submit()).unwrap();
    }

    /// The commit groups so far.
    pub(crate) fn syncs(&self) -> u64 {
        let mut shard = self.0.borrow_mut();
        let stats = shard.log().stats(0);
        shard.block_on(stats).unwrap().groups
    }

    /// Runs the background work for this much simulated time.
    pub(crate) fn pause(&self, ms: u64) {
        let mut shard = self.0.borrow_mut();
        let until = shard.now().plus_us(ms * 1000);
        while shard.now() < until {
            if !shard.turn() {
                shard.park();
            }
        }
    }
}

/// Entries whose data says which they are.
pub(crate) fn entries(term: u64, indexes: RangeInclusive<u64>, len: usize) -> Vec<Entry> {
    indexes.map(|index| Entry::new(term, index, format!("{term}/{index:<len$}"))).collect()
}

/// Each prefix of `valid`, each change of one of its bytes, and noise.
pub(crate) fn hostile(valid: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let mut random = SimRandom::new(valid.len() as u64, "hostile");
    let changed = (0..valid.len()).flat_map(|at| {
        [0x01, 0x80, 0xff].map(|bits| [&valid[..at], &[valid[at] ^ bits], &valid[at + 1..]].concat())
    });
    let noise = (1..100).map(move |len| (0..len).map(|_| random.draw() as u8).collect());
    (0..valid.len()).map(|len| valid[..len].to_vec()).chain(changed).chain(noise)
}

/// A frame with a correct checksum.
pub(crate) fn frame(payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_le_bytes()[..], &crc32c::crc32c(payload).to_le_bytes(), payload].concat()
}
