//! Batches that are larger than a WAL file and than the whole tail cache.

use thalweg::{AppendError, Config, Engine, PartitionConfig, Record};
use thalweg_io::sim::{SimDisk, SimOptions};
use thalweg_tests::{Directory, simulated};

use crate::simulated::power_cuts::world::{Life, Model, SURVIVALS, check, config, read_all, value};

const LARGE: usize = 300 << 10;

pub(crate) fn with_high_limit() -> Config {
    let mut config = config();
    config.limits.batch_bytes_max = 1 << 30;
    config
}

/// Large batches alone, in a row and among small ones, in files that are promoted and that are copied.
fn work(life: &mut Life<'_>) -> bool {
    ["a", "b"].iter().for_each(|name| life.create(name, PartitionConfig::default()));
    let rounds: [&[(&str, usize)]; 3] = [
        &[("a", LARGE)],
        &[("b", 100), ("a", LARGE), ("a", LARGE), ("b", 100)],
        &[("a", 60 << 10), ("b", 100)],
    ];
    life.pump()
        && rounds.iter().all(|round| {
            round.iter().for_each(|(name, len)| life.append(name, 1, *len));
            life.pump() && life.settle(5000)
        })
}

#[test]
fn a_power_cut_at_any_operation_loses_nothing_acknowledged() {
    let config = with_high_limit();
    for ops in 0.. {
        let disk = SimDisk::with_options(ops, SURVIVALS[ops as usize % SURVIVALS.len()]());
        let (mut model, mut next_id) = (Model::new(), 1);
        let mut life = Life::open(&disk, &config, &mut model, &mut next_id).unwrap();
        disk.crash_after(ops);
        let is_complete = work(&mut life);
        life.forget();
        disk.crash();
        for _ in 0..2 {
            let mut life = Life::open(&disk, &config, &mut model, &mut next_id).unwrap();
            check(&mut life.shard, life.model).unwrap_or_else(|error| panic!("operation {ops}: {error}"));
            life.append("a", 1, LARGE);
            assert!(life.pump());
            disk.crash();
        }
        assert!(simulated::verify(&disk).unwrap().is_clean(), "operation {ops}");
        if is_complete {
            return assert_eq!((model["a"].truth.known.len(), model["b"].truth.known.len()), (6, 3));
        }
    }
}

/// A disk on which a large atomic append has just been acknowledged.
fn killed_after_an_atomic_append() -> SimDisk {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let mut config = with_high_limit();
    config.segment.check_interval_ms = 60_000;
    let mut shard = simulated::open(&disk, &config).unwrap();
    let parts = [("a", 1), ("b", 2)].map(|(name, id)| {
        let partition = shard.block_on(shard.log().start_create(name, PartitionConfig::default())).unwrap();
        (partition, thalweg::Batch::One(Record::new(value(id, LARGE))))
    });
    shard.block_on(shard.log().append_atomic(Vec::from(parts))).unwrap();
    disk.kill();
    disk
}

#[test]
fn a_log_with_a_lower_limit_reads_batches_that_start_in_the_extension() {
    let mut shard = simulated::open(&killed_after_an_atomic_append(), &config()).unwrap();
    let contents = read_all(&mut shard).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(Vec::from_iter(contents.into_values()), [[(0, 1)], [(0, 2)]]);
}

#[test]
fn a_nearly_full_disk_refuses_only_the_batch_that_does_not_fit() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let mut shard = simulated::open(&disk, &with_high_limit()).unwrap();
    let partition = shard.block_on(shard.log().start_create("a", PartitionConfig::default())).unwrap();
    let append = |len| partition.append(Record::new(value(1, len)));
    disk.set_capacity(4 << 20);
    // The batch itself would fit, but not the copy that sealing may make.
    let [large, small] = [2 << 20, 100].map(append).map(|ticket| shard.block_on(ticket));
    assert!(matches!(large, Err(AppendError::OutOfSpace { .. })), "{large:?}");
    assert_eq!(small.unwrap().base_offset.0, 0);
    disk.set_capacity(1 << 30);
    assert_eq!(shard.block_on(append(4 << 20)).unwrap().base_offset.0, 1);
}

#[test]
fn an_extended_file_is_sealed_right_after_recovery() {
    let disk = killed_after_an_atomic_append();
    let is_extended = |(path, len): &(std::path::PathBuf, u64)| {
        *len > 2 * LARGE as u64 && disk.contents(path).unwrap().starts_with(b"TLWWAL")
    };
    assert!(disk.files().iter().any(is_extended));
    // With short runs, a file otherwise waits to be sealed together with later ones.
    let mut config = config();
    config.segment.dedicated_bytes_min = 1 << 20;
    let (mut model, mut next_id) = (Model::new(), 3);
    let mut life = Life::open(&disk, &config, &mut model, &mut next_id).unwrap();
    assert!(life.settle(1_000_000));
    assert!(!disk.files().iter().any(is_extended));
}

#[test]
fn an_atomic_append_across_shards_must_fit_their_files() {
    let directory = Directory::new();
    let config = with_high_limit().with_data_dir(directory.path()).with_shards(2);
    let engine = Engine::open(config).unwrap();
    let log = engine.log();
    let [a, b] = ["a", "b"].map(|name| log.open_or_create(name, PartitionConfig::default()).unwrap());
    assert_ne!(a.shard(), b.shard());
    let append = |len| {
        let parts = [&a, &b].map(|it| (it.clone(), thalweg::Batch::One(Record::new(value(1, len)))));
        log.append_atomic(Vec::from(parts)).wait()
    };
    let Err(AppendError::BatchTooLarge { size, limit, .. }) = append(LARGE) else { panic!("not refused") };
    assert_eq!(append(LARGE + limit as usize - size as usize).unwrap()[0].base_offset.0, 0);
}
