use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use thalweg::{Config, Engine, Offset, ReadFrom};
use thalweg_remote::modes::{
    Batching, BatchingWithRing, BufferStrategy, Components, Durability, PartitionOptions, Storage,
    StorageConfig, StorageMode, WriteThrough,
};
use thalweg_remote::store::Memory;

/// What outlives a process.
struct Machine {
    mode: StorageMode,
    bucket: Memory,
    dir: tempfile::TempDir,
}

impl Machine {
    /// Runs one process, which ends without closing anything but its engine.
    async fn run(&self, work: impl AsyncFnOnce(&Components)) {
        let engine =
            Engine::open(Config { data_dir: self.dir.path().into(), ..crate::modes::small_engine() })
                .unwrap();
        let mut config = StorageConfig::new(Arc::new(self.bucket.clone()));
        config.disk = Some(engine.log().clone());
        let (storage, options) = (Storage::new(config), PartitionOptions::new(self.mode));
        storage.register("p", &options);
        storage.set_complete();
        work(&storage.open("p", &options).await.unwrap()).await;
    }
}

async fn offsets(parts: &Components) -> Vec<(u64, String)> {
    let (mut found, mut reader) = (Vec::new(), parts.wal.partition().read(ReadFrom::Earliest).to_end());
    while let Some(batch) = reader.next_batch().await {
        for record in batch.unwrap().records().map(Result::unwrap) {
            found.push((record.offset.0, String::from_utf8(record.value().unwrap().into()).unwrap()));
        }
    }
    found
}

fn numbered(range: std::ops::Range<u64>) -> Vec<(u64, String)> {
    range.map(|at| (at, at.to_string())).collect()
}

async fn append(parts: &Components, range: std::ops::Range<u64>, until: Durability) {
    parts.wal.ready().await;
    let appends = Vec::from_iter(range.clone().map(|at| parts.wal.append(at.to_string().into(), until)));
    let starts = try_join_all(appends).await.unwrap().into_iter().map(|offsets| offsets.start.0);
    assert!(starts.eq(range), "offsets follow the order of the calls");
}

async fn wal_backend(machine: Machine) {
    machine
        .run(async |parts| {
            append(parts, 0..100, Durability::Committed).await;
            assert_eq!(offsets(parts).await, numbered(0..100), "an acknowledged record can be read");
            assert!(
                parts.wal.append(Vec::<thalweg::Record>::new().into(), Durability::Committed).await.is_err()
            );
            let unawaited = parts.wal.append("100".into(), Durability::Committed);
            parts.wal.flush().await.unwrap();
            assert_eq!(offsets(parts).await, numbered(0..101), "a flush commits the appends before it");
            assert_eq!(unawaited.await.unwrap(), Offset(100)..Offset(101));
            append(parts, 101..110, Durability::Local).await;
        })
        .await;
    machine
        .run(async |parts| {
            append(parts, 110..120, Durability::Committed).await;
            assert_eq!(offsets(parts).await, numbered(0..120), "acknowledged records survive the process");
        })
        .await;
}

async fn segment_backend(machine: Machine) {
    machine
        .run(async |parts| {
            append(parts, 0..50, Durability::Committed).await;
            let trim = |to| parts.segments.trim(parts.wal.partition(), Offset(to));
            assert!(trim(51).await.is_err());
            trim(20).await.unwrap();
            trim(10).await.unwrap();
            assert_eq!(offsets(parts).await, numbered(20..50));
        })
        .await;
    machine
        .run(async |parts| {
            assert_eq!(offsets(parts).await, numbered(20..50), "a trim survives the process");
            parts.segments.trim(parts.wal.partition(), Offset(50)).await.unwrap();
        })
        .await;
    machine
        .run(async |parts| {
            append(parts, 50..51, Durability::Committed).await;
            assert_eq!(offsets(parts).await, numbered(50..51), "offsets are not used again");
        })
        .await;
}

macro_rules! in_each_mode {
    ($($suite:ident),+) => {$(
        mod $suite {
            in_each_mode!(@ $suite local Local, $suite hybrid Hybrid, $suite diskless Diskless);
        }
    )+};
    (@ $($suite:ident $name:ident $mode:ident),+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
        async fn $name() {
            let (mode, dir) = (super::StorageMode::$mode, tempfile::tempdir().unwrap());
            super::$suite(super::Machine { mode, bucket: Default::default(), dir }).await;
        }
    )+};
}

in_each_mode!(wal_backend, segment_backend);

#[test]
fn buffer_strategy() {
    let mut extreme = BatchingWithRing::default();
    let batching = &mut extreme.batching;
    (batching.batch_bytes, batching.timeout, batching.uploads_max) = (0, Duration::MAX, 0);
    let all: [&dyn BufferStrategy; 5] = [
        &WriteThrough::default(),
        &Batching::default(),
        &BatchingWithRing::default(),
        &extreme.batching,
        &extreme,
    ];
    for strategy in all {
        assert!(strategy.batch_bytes() > 0 && strategy.uploads_max() > 0, "{strategy:?} can flush");
        assert!(std::time::Instant::now().checked_add(strategy.timeout()).is_some(), "{strategy:?}");
        assert_eq!(strategy.ring_bytes().is_some(), strategy.name().contains("ring"), "{strategy:?}");
    }
}
