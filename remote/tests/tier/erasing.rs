//! `Log::erase` leaves no byte of what was removed in the directory, the shared tail or the store.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::detail::{EraseError, EraseOptions, Remains};
use thalweg::{Config, Engine, Offset, Partition, PartitionConfig, ReadFrom, Record, SharedReader};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::{Failure, Folder, Operation, StoreError, StoreFuture};
use thalweg_remote::subscriptions::Cursors;
use thalweg_remote::tier::TierConfig;
use thalweg_remote::{maintain, open_with, upload};

use crate::tier::kills::{self, Deadly};
use crate::tier::world::{asked, new_folder};

const COMPACT: EraseOptions = EraseOptions { compact: true, keep_tombstones: false };
const MARKER_BYTES: usize = 16;

fn marker(number: u64) -> String {
    format!("#secret{number:08}#")
}

fn markers_in(bytes: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes);
    let found = text.match_indices("#secret").filter_map(|(at, _)| text.get(at..at + MARKER_BYTES));
    found.filter(|it| it.ends_with('#')).map(str::to_owned).collect()
}

/// The markers below `path` and in the shared tails that it names, each with one of its files.
fn stored(path: &Path) -> BTreeMap<String, PathBuf> {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| stored(&entry.path())).collect();
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    if path.file_name().unwrap().to_string_lossy().starts_with("SHARED-") {
        return stored(&Path::new("/dev/shm").join(String::from_utf8(bytes).unwrap().trim_end()));
    }
    markers_in(&crate::unpacked::unpacked(&bytes)).into_iter().map(|it| (it, path.to_owned())).collect()
}

fn config(root: &Path) -> Config {
    let mut config = Config::small(root.join("data")).with_shards(2);
    config.wal.file_bytes = 512 << 10;
    (config.group.bytes_max, config.limits.batch_bytes_max) = (32 << 10, 32 << 10);
    config
}

fn url(root: &Path) -> String {
    format!("file://{}/store", root.display())
}

/// Nothing becomes due by itself.
fn patient() -> TierConfig {
    TierConfig { gc_grace_ms: 3_600_000, ..asked() }
}

fn opened(root: &Path) -> Engine {
    open_with(config(root), &url(root), patient()).unwrap()
}

fn hooked(root: &Path, hook: impl Hook) -> Engine {
    let mut engine = Engine::open(config(root)).unwrap();
    let store = Arc::new(Folder::open(&root.join("store")).unwrap());
    let attachment = Attachment::new(&root.join("data"), &url(root), patient()).unwrap();
    Attachment { store: Hooked::new(store, hook), ..attachment }.attach(&mut engine).unwrap();
    engine
}

fn tiered() -> PartitionConfig {
    PartitionConfig::default().with_tiered(true)
}

type Records = BTreeMap<u64, Record>;

fn read(partition: &Partition) -> Records {
    let records = partition.read(ReadFrom::Earliest).to_end().records().map(Result::unwrap);
    records.map(|(at, record)| (at.0, record)).collect()
}

/// The last value of each key.
fn latest(records: &Records) -> Records {
    let by_key = BTreeMap::from_iter(records.iter().map(|(at, it)| (it.key.clone(), (*at, it.clone()))));
    by_key.into_values().filter(|(_, it)| it.value.is_some()).collect()
}

struct Model {
    random: fastrand::Rng,
    /// Whether each partition is compacted, and its records that are not trimmed.
    partitions: BTreeMap<String, (bool, Records)>,
    markers: std::ops::RangeFrom<u64>,
}

impl Model {
    fn new(seed: u64) -> Model {
        Model { random: fastrand::Rng::with_seed(seed), partitions: BTreeMap::new(), markers: 0.. }
    }

    fn marker(&mut self) -> String {
        marker(self.markers.next().unwrap())
    }

    fn create(&mut self, engine: &Engine) {
        let (name, compact) = (self.marker(), self.random.bool());
        let config = tiered().with_compact(compact).with_compact_lag_ms(3_600_000);
        let config = config.with_retention_bytes_max(self.random.bool().then_some(1 << 30));
        engine.create(&name, config).unwrap();
        self.partitions.insert(name, (compact, Records::new()));
    }

    fn append(&mut self, partition: &Partition) {
        let records = Vec::from_iter((0..self.random.u64(1..9)).map(|_| {
            let key = marker(90_000_000 + u64::from(partition.id().0) * 100 + self.random.u64(..6));
            let record = Record::new(self.marker()).with_key(key.clone());
            let record = if self.random.u8(..5) == 0 { Record::tombstone(key) } else { record };
            record.at_ms(self.random.i64(0..1 << 40))
        }));
        let base = partition.append_blocking(records.clone()).unwrap().base_offset.0;
        self.partitions.get_mut(partition.name()).unwrap().1.extend((base..).zip(records));
    }

    fn step(&mut self, engine: &Engine) {
        let name = self.partitions.keys().nth(self.random.usize(..=self.partitions.len()));
        let Some(partition) = name.map(|name| engine.partition(name).unwrap()) else {
            return self.create(engine);
        };
        let (name, end) = (partition.name(), partition.flush().wait().unwrap());
        let offset = self.random.u64(..=end.0);
        match self.random.u8(..20) {
            0 | 1 => {
                engine.delete(name).unwrap();
                self.partitions.remove(name);
            }
            2..=4 => {
                partition.trim(Offset(offset)).wait().unwrap();
                self.partitions.get_mut(name).unwrap().1.retain(|at, _| *at >= offset);
            }
            5 | 6 => {
                upload(engine).unwrap();
                partition.trim_local(Offset(offset)).wait().unwrap();
            }
            7 => maintain(engine).unwrap(),
            8 | 9 => _ = Cursors::in_log(engine).unwrap().subscription("s", &partition).seek(end).wait(),
            _ => self.append(&partition),
        }
    }

    /// Checks all records, and returns the markers that a reader can find.
    fn readable(&self, engine: &Engine, is_compacted: bool) -> BTreeSet<String> {
        let mut markers = BTreeSet::from_iter(self.partitions.keys().cloned());
        for (name, (compact, records)) in &self.partitions {
            let found = read(&engine.partition(name).unwrap());
            match (compact, is_compacted) {
                (false, _) => assert_eq!(found, *records, "{name}"),
                (true, false) => assert_eq!(latest(&found), latest(records), "{name}"),
                (true, true) => assert_eq!(found, latest(records), "{name}"),
            }
            let fields = found.values().flat_map(|it| it.key.iter().chain(&it.value));
            markers.extend(fields.flat_map(|bytes| markers_in(bytes)));
        }
        markers
    }

    fn erase(&self, root: &Path, engine: &Engine, options: EraseOptions) {
        Cursors::in_log(engine).unwrap();
        let erased = engine.erase(options).unwrap();
        let (stored, live) = (stored(root), self.readable(engine, options.compact));
        assert_eq!(stored.iter().find(|(it, _)| !live.contains(*it)), None);
        assert!(live.iter().all(|it| stored.contains_key(it)), "the search finds live records");
        let usual = [Remains::Backups, Remains::Readers, Remains::FreedBlocks, Remains::StoreVersions];
        let is_unusual =
            |it: &&Remains| !usual.contains(it) && (options.compact || **it != Remains::Uncompacted);
        assert_eq!(erased.remains.iter().find(is_unusual), None);
    }
}

#[test]
fn only_live_records_remain_on_disk_in_shared_memory_and_in_the_store() {
    let seeds = std::env::var("THALWEG_ERASE_SEEDS").map_or(2, |it| it.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let (dir, mut model) = (new_folder(), Model::new(seed));
        for compact in [seed % 2 == 0, seed % 2 == 1] {
            let engine = opened(dir.path());
            engine.share_tail(0).unwrap();
            (0..60).for_each(|_| model.step(&engine));
            model.erase(dir.path(), &engine, EraseOptions { compact, keep_tombstones: false });
            (0..20).for_each(|_| model.step(&engine));
            engine.close().unwrap();
        }
    }
}

#[test]
fn a_kill_during_an_erasure_loses_nothing_and_the_next_one_completes() {
    if let Some(root) = kills::folder() {
        hooked(&root, Deadly::of_this_process()).erase(COMPACT).unwrap();
        return;
    }
    let (dir, mut model) = (new_folder(), Model::new(100));
    let engine = opened(dir.path());
    (0..100).for_each(|_| model.step(&engine));
    engine.close().unwrap();
    for half_requests in [4, 7, 10, 13] {
        let test = "tier::erasing::a_kill_during_an_erasure_loses_nothing_and_the_next_one_completes";
        let child = kills::start(test, dir.path(), half_requests).wait_with_output().unwrap();
        assert_eq!(child.status.code(), None, "it is killed");
        model.readable(&opened(dir.path()), false);
    }
    model.erase(dir.path(), &opened(dir.path()), COMPACT);
}

#[test]
fn appenders_uploads_and_readers_go_on_meanwhile() {
    let dir = new_folder();
    let eager = TierConfig { upload_age_max_ms: 1, ..patient() };
    let engine = open_with(config(dir.path()), &url(dir.path()), eager).unwrap();
    engine.share_tail(0).unwrap();
    let p = engine.create("p", tiered().with_compact(true)).unwrap();
    p.append_blocking([Record::new(marker(1)).with_key(marker(2)), Record::tombstone(marker(2))]).unwrap();
    let (q, is_erased) = (engine.create("q", tiered()).unwrap(), AtomicBool::new(false));
    q.append_blocking([Record::new(marker(3)), Record::new("1")]).unwrap();
    q.trim(Offset(1)).wait().unwrap();
    let mut reader = SharedReader::attach(dir.path().join("data"), "q", ReadFrom::Offset(Offset(1))).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut appender, mut next) = (q.appender().unwrap(), 1);
            while !is_erased.load(Ordering::SeqCst) {
                p.append_blocking(Record::new("busy").with_key("bob")).unwrap();
                let offset = appender.append(appender.end().to_string().as_bytes()).unwrap();
                while next <= offset.0 {
                    for record in reader.next().unwrap().unwrap().records() {
                        assert_eq!(record.unwrap().value(), Some(next.to_string().as_bytes()));
                        next += 1;
                    }
                }
            }
        });
        let erased = engine.erase(COMPACT);
        is_erased.store(true, Ordering::SeqCst);
        erased.unwrap();
    });
    assert_eq!(stored(dir.path()), BTreeMap::new());
}

/// A store that can go down, and lose the responses to uploads.
#[derive(Clone, Default)]
struct Faulty {
    is_down: Arc<AtomicBool>,
    loses_responses: Arc<AtomicBool>,
}

impl Hook for Faulty {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if self.is_down.load(Ordering::SeqCst) {
            return Err(it.error(Failure::Unreachable));
        }
        let (response, is_upload) = (send.await, it.operation == Operation::Create);
        self.is_down.fetch_or(is_upload && self.loses_responses.load(Ordering::SeqCst), Ordering::SeqCst);
        if self.is_down.load(Ordering::SeqCst) { Err(it.error(Failure::Unreachable)) } else { response }
    }
}

#[test]
fn it_fails_during_an_outage_or_without_the_tier_and_later_finds_an_orphan() {
    let (dir, store) = (new_folder(), Faulty::default());
    let engine = hooked(dir.path(), store.clone());
    let p = engine.create(&marker(1), tiered()).unwrap();
    upload(&engine).unwrap();
    p.append_blocking(marker(2)).unwrap();
    store.loses_responses.store(true, Ordering::SeqCst);
    upload(&engine).unwrap_err();
    assert!(stored(&dir.path().join("store")).contains_key(&marker(2)));
    engine.delete(&marker(1)).unwrap();
    assert!(matches!(engine.erase(COMPACT), Err(EraseError::Store(_))));
    drop(engine);
    assert_eq!(Engine::open(config(dir.path())).unwrap().erase(COMPACT), Err(EraseError::NoTieredStorage));
    opened(dir.path()).erase(EraseOptions::default()).unwrap();
    assert_eq!(stored(dir.path()), BTreeMap::new());
}

#[test]
fn cursors_are_reported_until_they_are_opened_and_live_ones_stay() {
    let dir = new_folder();
    let engine = Engine::open(config(dir.path())).unwrap();
    for name in ["p", &marker(1)] {
        let partition = engine.create(name, PartitionConfig::default()).unwrap();
        partition.append_blocking("event").unwrap();
        Cursors::in_log(&engine).unwrap().subscription("a/b", &partition).seek(Offset(1)).wait().unwrap();
    }
    engine.delete(&marker(1)).unwrap();
    engine.close().unwrap();
    let engine = Engine::open(config(dir.path())).unwrap();
    assert!(engine.erase(EraseOptions::default()).unwrap().remains.contains(&Remains::Cursors));
    drop(Cursors::in_log(&engine).unwrap());
    assert_eq!(engine.erase(EraseOptions::default()).unwrap().remains.len(), 3);
    assert_eq!(stored(dir.path()), BTreeMap::new());
    let subscription = Cursors::in_log(&engine).unwrap().subscription("a/b", &engine.partition("p").unwrap());
    assert_eq!(subscription.position().wait().unwrap(), Some(Offset(1)));
    subscription.seek(Offset(0)).wait().unwrap();
}
