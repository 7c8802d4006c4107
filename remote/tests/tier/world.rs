//! A log whose partitions leave the disk early, and a store that they go to.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use thalweg::{
    Config, Engine, Offset, Partition, PartitionConfig, PartitionInfo, ReadFrom, Record, Retention,
};
use thalweg_remote::internal::tier::catalog::Catalog;
use thalweg_remote::internal::tier::{TierExt, expand};
use thalweg_remote::store::{Folder, Memory, ObjectStore};
use thalweg_remote::tier::{StartError, Tier, TierConfig, TierError};

/// How long something in the background may take on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// A log with its tier.
pub(crate) struct World {
    root: PathBuf,
    _dir: Option<TempDir>,
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) config: TierConfig,
    /// What is different about the log itself.
    pub(crate) adjust: fn(&mut Config),
    engine: Option<Engine>,
    pub(crate) tier: Option<Tier>,
}

/// A folder for a log, in memory if it can be: nobody cuts the power here.
pub(crate) fn new_folder() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Small objects that go soon.
pub(crate) fn small() -> TierConfig {
    TierConfig {
        object_bytes_max: 256 << 10,
        upload_bytes_min: 200 << 10,
        upload_age_max_ms: 100,
        cache_bytes: 4 << 20,
        gc_grace_ms: 0,
        merge_fan_in: 4,
        recovery_wait_ms: 0,
        ..TierConfig::default()
    }
}

/// The same, but nothing goes by itself.
pub(crate) fn asked() -> TierConfig {
    TierConfig { upload_bytes_min: u64::MAX, upload_age_max_ms: 1 << 40, ..small() }
}

/// The value at an offset, different everywhere. It shrinks by a sixth, so objects are compressed but large.
pub(crate) fn value(name: &str, offset: u64) -> String {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let mut random = fastrand::Rng::with_seed(1);
        (0..256_000).map(|_| random.char('!'..='~')).collect()
    });
    let mut value = format!("{name}@{offset};");
    value += &TEXT[offset as usize % 256 * 1000..][value.len()..1000];
    value
}

/// Up to 2 MiB that do not shrink, not even together with those of the last calls.
pub(crate) fn noise(len: usize) -> Vec<u8> {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut bytes = vec![0; 2 << 20];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        bytes
    });
    thread_local!(static END: Cell<usize> = const { Cell::new(0) });
    let start = if END.get() + len <= NOISE.len() { END.get() } else { 0 };
    END.set(start + len);
    NOISE[start..start + len].to_vec()
}

impl World {
    /// An open log with an empty store in memory.
    pub(crate) fn new() -> World {
        World::on(Arc::new(Memory::default()))
    }

    pub(crate) fn on(store: Arc<dyn ObjectStore>) -> World {
        let dir = new_folder();
        let mut world = World::closed(dir.path(), store);
        world._dir = Some(dir);
        world.open();
        world
    }

    /// A log in a folder that somebody else takes care of, to be opened.
    pub(crate) fn closed(root: &Path, store: Arc<dyn ObjectStore>) -> World {
        let (root, config) = (root.to_owned(), small());
        World { root, _dir: None, store, config, adjust: |_| {}, engine: None, tier: None }
    }

    pub(crate) fn copy(&self) -> Arc<dyn ObjectStore> {
        Arc::new(Folder::open_journaled(&self.folder().join("tier")).unwrap())
    }

    pub(crate) fn folder(&self) -> PathBuf {
        self.root.join("data")
    }

    /// Opens the log, without its tier.
    pub(crate) fn open_log(&mut self) {
        let mut config = Config::new(self.folder());
        (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
        config.shards = Some(2);
        config.wal.file_bytes = 1 << 20;
        config.cache.bytes = 4 << 20;
        config.group.bytes_max = 64 << 10;
        config.limits.batch_bytes_max = 64 << 10;
        config.segment.check_interval_ms = 10;
        config.segment.dedicated_bytes_min = 64 << 10;
        (self.adjust)(&mut config);
        self.engine = Some(Engine::open(config).unwrap());
    }

    pub(crate) fn start(&mut self, takes_over: bool) -> Result<(), StartError> {
        let (store, copy) = (self.store.clone(), self.copy());
        self.tier = Some(Tier::start(self.log(), store, copy, self.config.clone(), takes_over)?);
        Ok(())
    }

    pub(crate) fn open(&mut self) {
        self.open_log();
        self.start(false).unwrap();
    }

    pub(crate) fn close(&mut self) {
        self.tier = None;
        if let Some(engine) = self.engine.take() {
            engine.close().unwrap();
        }
    }

    /// The manifest that the tier has in memory, with every run if the index pages can be read.
    pub(crate) fn catalog(&self) -> Catalog {
        let root = self.tier().catalog_root();
        let mut whole = root.clone();
        wait(expand(&*self.store, &mut whole)).map_or(root, |()| whole)
    }

    /// Ends the tier's threads; the log goes on.
    pub(crate) fn leave(&mut self) {
        self.tier = None;
    }

    pub(crate) fn reopen(&mut self) {
        self.close();
        self.open();
    }

    pub(crate) fn log(&self) -> &thalweg::Log {
        self.engine.as_ref().unwrap().log()
    }

    pub(crate) fn tier(&self) -> &Tier {
        self.tier.as_ref().unwrap()
    }

    /// Makes a partition that keeps about so many bytes on disk.
    pub(crate) fn create(&self, name: &str, disk_bytes: u64) -> Partition {
        let retention = Retention { bytes_max: Some(disk_bytes), age_max_ms: None };
        let config = PartitionConfig::default().with_retention(retention).with_tiered(true);
        self.log().create(name, config).unwrap()
    }

    pub(crate) fn partition(&self, name: &str) -> Partition {
        self.log().partition(name).unwrap()
    }

    /// Appends records up to `to`, ten in a batch.
    pub(crate) fn fill(&self, name: &str, from: u64, to: u64) {
        let partition = self.partition(name);
        let batch = |base: u64| {
            let records = (base..base + 10).map(|at| Record::new(value(name, at)).at_ms(1000 + at as i64));
            partition.append(records.collect::<Vec<_>>())
        };
        let tickets: Vec<_> = (from..to).step_by(10).map(|base| (base, batch(base))).collect();
        for (base, ticket) in tickets {
            assert_eq!(ticket.wait().unwrap().base_offset, Offset(base));
        }
    }

    /// The partition holds exactly what [`fill`](Self::fill) put there.
    #[track_caller]
    pub(crate) fn check(&self, name: &str, from: u64, to: u64) {
        let reader = self.partition(name).read(ReadFrom::Offset(Offset(from))).to_end();
        let mut next = from;
        for record in reader.records() {
            let (offset, record) = record.unwrap();
            assert_eq!(offset, Offset(next), "{name}: no gap and no duplicate");
            assert_eq!(record.value.as_deref(), Some(value(name, next).as_bytes()), "{name}@{next}");
            next += 1;
        }
        assert_eq!(next, to, "{name}: all of it");
    }

    pub(crate) fn info(&self, name: &str) -> PartitionInfo {
        self.partition(name).describe().wait().unwrap()
    }

    /// Uploads everything.
    pub(crate) fn flush(&self) {
        wait(self.tier().flush()).unwrap();
    }

    pub(crate) fn run_maintenance(&self) {
        wait(self.tier().run_maintenance()).unwrap();
    }

    #[track_caller]
    pub(crate) fn until(&self, what: &str, holds: impl Fn(&World) -> bool) {
        let end = Instant::now() + PATIENCE;
        while !holds(self) {
            assert!(Instant::now() < end, "waited in vain: {what}; {:?}", self.tier().status());
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.tier = None;
    }
}

/// Waits for something of the tier's.
pub(crate) fn wait<T>(future: impl Future<Output = Result<T, TierError>>) -> Result<T, TierError> {
    block_on(future)
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}
