//! How a new log measures its device.

use thalweg::Config;
use thalweg::internal::superblock::{SUPERBLOCK_NAME, Superblock};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};
use thalweg_tests::simulated;

/// Creates a log on a fast disk whose first reads of the WAL stall. Returns the replay speed that it stores,
/// and the bytes that it has read.
fn create(stalls: u64) -> (u64, u64) {
    let options = SimOptions { latency_ns_min: 200_000, latency_ns_max: 200_000, ..SimOptions::strict() };
    let disk = SimDisk::with_options(1, options);
    if stalls > 0 {
        disk.plan(FaultRule::new(OpKind::Read, Effect::Delay(15_000_000)).on(".log").times(stalls));
    }
    drop(simulated::open(&disk, &Config::new("data")).unwrap());
    let superblock = Superblock::decode(&disk.contents(SUPERBLOCK_NAME).unwrap()).unwrap();
    (superblock.replay_speed, disk.bytes_read())
}

#[test]
fn a_short_read_measures_the_device_and_is_repeated_only_if_it_was_slow() {
    let (speed, bytes_read) = create(0);
    assert!(bytes_read < 1 << 20, "{bytes_read} B");
    assert_eq!(create(2).0, speed, "a stall is not the device's speed");
    assert!(create(100).0 < speed / 10, "a slow device stays slow");
}
