//! A disk that hangs while no commit is in flight.

use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};

use crate::api::owned::OwnedShard;
use crate::{AppendError, PartitionConfig, ReadFrom};

const SECOND: u64 = 1_000_000_000;

/// Appends `count` records of `bytes` while every operation of `kind` takes `delay_ns`. Returns the first
/// error, once a restart has found all that was acknowledged.
fn first_error(kind: OpKind, delay_ns: u64, count: usize, bytes: usize) -> Option<AppendError> {
    let (disk, mut config) = (SimDisk::with_options(1, SimOptions::kind()), super::config());
    (config.commit.io_timeout_ms, config.limits.batch_bytes_max) = (10_000, 1 << 20);
    let mut shard = OwnedShard::open_on(disk.backend(), config.clone(), None).unwrap();
    let p = shard.block_on(shard.log().start_create("p", PartitionConfig::default())).unwrap();
    disk.plan(FaultRule::new(kind, Effect::Delay(delay_ns)).always());
    let mut acknowledged = 0;
    let error = (0..count).find_map(|_| {
        let start = disk.now();
        let error = shard.block_on(p.append(vec![7; bytes])).err();
        assert!(error.is_none() || (10 * SECOND..12 * SECOND).contains(&disk.now().since(start)));
        acknowledged += usize::from(error.is_none());
        error
    });
    drop(shard);
    disk.clear_faults();
    disk.crash();
    let mut shard = OwnedShard::open_on(disk.backend(), config, None).unwrap();
    let mut reader = shard.log().partition("p").unwrap().read(ReadFrom::Earliest).to_end();
    let mut stored = 0;
    while let Some(batch) = shard.block_on(reader.next_batch()) {
        batch.unwrap();
        stored += 1;
    }
    assert!((acknowledged..=acknowledged + 1).contains(&stored), "{stored} of {acknowledged}");
    error
}

#[test]
fn appends_that_wait_for_hung_background_work_time_out() {
    // For the next WAL file, and for the extension of a file and the manifest's record of it.
    for (kind, bytes) in [(OpKind::Sync, 30_000), (OpKind::Allocate, 800_000), (OpKind::Sync, 800_000)] {
        let error = first_error(kind, 3600 * SECOND, 200, bytes).expect("an append fails");
        assert!(matches!(error, AppendError::Halted { .. }), "{error}");
        assert!(error.to_string().contains("I/O timed out after 10000 ms"), "{error}");
    }
}

#[test]
fn background_work_that_is_slow_but_goes_on_stops_nothing() {
    assert_eq!(first_error(OpKind::Sync, 8 * SECOND, 200, 30_000), None);
}
