//! A small partition without retention beside busy ones that have one, on a real file system.

use std::time::{Duration, Instant};

use thalweg::{Config, Engine, MaintenanceConfig, PartitionConfig, ReadFrom, SharedReader};
use thalweg_io::isolation::ran_in_child;
use thalweg_tests::Directory;

const FILE_BYTES: u64 = 4 << 20;
const RECORD_BYTES: usize = 64_000;

fn bytes_read() -> u64 {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")).unwrap().parse().unwrap()
}

#[test]
fn saving_a_small_partition_reads_little_and_its_readers_follow_it_out_of_recycled_files() {
    if ran_in_child() {
        return;
    }
    let directory = Directory::new();
    let mut config = Config::new(directory.path());
    (config.wal.file_bytes, config.limits.batch_bytes_max) = (FILE_BYTES, 1 << 20);
    config.group.bytes_max = config.group.bytes_max.min(1 << 20);
    let engine = Engine::open(config).unwrap();
    let brief = PartitionConfig::default().with_retention_bytes_max(Some(1));
    let mut limits = MaintenanceConfig::default();
    // The load leaves no room to sort it, so shared WAL files are promoted.
    limits.disk_bytes_per_s = 16_000_000;
    engine.configure_maintenance(limits).unwrap();
    let audit = engine.create("audit", PartitionConfig::default()).unwrap();
    let sensors = Vec::from_iter((0..50).map(|n| engine.create(&format!("sensor-{n}"), brief).unwrap()));
    let timeout = Instant::now() + Duration::from_secs(120);
    let append_round = || {
        assert!(Instant::now() < timeout, "{:?}", engine.stats(0).wait());
        for (n, sensor) in sensors.iter().enumerate() {
            drop((n % 10 == 0).then(|| audit.append(vec![7; 100])));
            drop(sensor.append(vec![7; RECORD_BYTES]));
            std::thread::sleep(Duration::from_millis(2));
        }
        audit.append(vec![7; 100]).wait().unwrap().base_offset.0 + 1
    };
    let recycled = || engine.stats(0).wait().unwrap().files_recycled;
    // A machine that stalls may sort some files, so one good stretch suffices.
    loop {
        let (read_before, recycled_before) = (bytes_read(), recycled());
        (0..6).for_each(|_| _ = append_round());
        if recycled() >= recycled_before + 3 && bytes_read() - read_before < FILE_BYTES {
            break;
        }
    }
    let open = || SharedReader::open(directory.path(), "audit", ReadFrom::Earliest).unwrap().to_end();
    let (mut readers, recycled_before) = (Vec::new(), recycled());
    while recycled() < recycled_before + 4 {
        readers.push((append_round(), open()));
        readers.truncate(4);
    }
    for (end, reader) in readers {
        let batches = reader.map(Result::unwrap);
        let offsets = Vec::from_iter(batches.flat_map(|batch| batch.base_offset().0..batch.end_offset().0));
        // A reader may not see the last round yet.
        assert!(offsets.len() as u64 + 6 >= end, "{} of {end} records", offsets.len());
        assert_eq!(offsets, Vec::from_iter(0..offsets.len() as u64));
    }
}
