use std::sync::Arc;
use std::time::Duration;

use thalweg::Engine;
use thalweg_remote::internal::modes::{Storage, StorageConfig};
use thalweg_remote::modes::conformance::{self, check_buffer_strategy};
use thalweg_remote::modes::{
    Batching, BatchingWithRing, BufferStrategy, Components, PartitionOptions, StorageMode, WriteThrough,
};
use thalweg_remote::store::Memory;

#[allow(unreachable_pub)]
#[path = "../../examples/mirrored.rs"]
mod mirrored;

/// What outlives a process.
struct Machine {
    mode: StorageMode,
    is_mirrored: bool,
    bucket: Memory,
    dir: tempfile::TempDir,
}

impl conformance::Machine for Machine {
    /// The process ends without closing anything but its engines.
    async fn run(&self, work: impl AsyncFnOnce(&Components)) {
        let open = |name| {
            Engine::open(crate::modes::small_engine().with_data_dir(self.dir.path().join(name))).unwrap()
        };
        let (engine, mirror) = (open("first"), self.is_mirrored.then(|| open("second")));
        let mut config = StorageConfig::new(Arc::new(self.bucket.clone()));
        config.disk = Some(engine.log().clone());
        config.components = mirror.as_ref().map(|it| Arc::new(mirrored::Mirror(it.log().clone())) as _);
        let (storage, options) = (Storage::new(config), PartitionOptions::new(self.mode));
        storage.register("p", &options);
        storage.set_complete();
        work(&storage.open("p", &options).await.unwrap()).await;
    }
}

macro_rules! in_each_mode {
    ($($suite:ident),+) => {$(
        mod $suite {
            in_each_mode!(@ $suite local Local false, $suite hybrid Hybrid false);
            in_each_mode!(@ $suite diskless Diskless false, $suite mirrored Local true);
        }
    )+};
    (@ $($suite:ident $name:ident $mode:ident $is_mirrored:literal),+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
        async fn $name() {
            let (mode, dir) = (super::StorageMode::$mode, tempfile::tempdir().unwrap());
            let machine = super::Machine { mode, is_mirrored: $is_mirrored, bucket: Default::default(), dir };
            super::conformance::$suite(&machine).await;
        }
    )+};
}

in_each_mode!(check_wal_backend, check_segment_backend);

#[test]
fn the_example_survives_the_loss_of_a_disk() {
    mirrored::main().unwrap();
}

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
        check_buffer_strategy(strategy);
        assert_eq!(strategy.ring_bytes().is_some(), strategy.name().contains("ring"), "{strategy:?}");
    }
}
