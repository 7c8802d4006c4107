//! From a caller's thread to a shard and back.

use criterion::Criterion;
use std::hint::black_box;
use thalweg::internal::stages::{Letter, Letterbox};
use thalweg::{Config, Engine, PartitionConfig};

use crate::record_of_1_kib;

/// The cost of sending and receiving an append on one thread, without any wake-up.
pub(crate) fn queue(criterion: &mut Criterion) {
    let letterbox = Letterbox::new(64, 1 << 20).expect("an eventfd");
    let mut letter = Some(Letter::new(record_of_1_kib()));
    criterion.bench_function("mailbox: send and receive", |bench| {
        bench.iter(|| {
            let sent = letter.take().map(|letter| letterbox.send(black_box(letter)).is_ok());
            letter = letterbox.receive();
            sent
        });
    });
}

/// A request that the shard's thread answers from memory. The caller spins in `spin`, and sleeps in `wait`.
pub(crate) fn hop(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().expect("a folder for the log");
    let mut config = Config::new(dir.path());
    config.wal.file_bytes = 4 << 20;
    config.cache.bytes = 16 << 20;
    let engine = Engine::open(config).expect("an engine");
    let partition = engine.create("p", PartitionConfig::default()).expect("a partition");
    let mut group = criterion.benchmark_group("hop to a shard and back");
    group.bench_function("spin", |bench| bench.iter(|| partition.describe().spin()));
    group.bench_function("wait", |bench| bench.iter(|| partition.describe().wait()));
    group.finish();
    engine.close().expect("nothing was appended");
}
