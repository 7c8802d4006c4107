//! The work that a close finishes, and its bounds.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};

use super::config;
use crate::api::owned::OwnedShard;
use crate::mailbox::closing::{CLOSE_WORK_TIME, Phase};
use crate::{AppendError, Offset, Partition, PartitionConfig, ReadFrom, Record, Retention};

const HOUR_US: u64 = 3_600_000_000;
const KEYS: u64 = 200;
const EIO: i32 = 5;

fn new_disk(seed: u64) -> SimDisk {
    SimDisk::with_options(seed, SimOptions::kind())
}

fn compacted() -> PartitionConfig {
    PartitionConfig::default().with_compact(true)
}

/// Opens the log an hour after its last run.
fn start(disk: &SimDisk, settings: PartitionConfig) -> (OwnedShard, Partition) {
    disk.advance_us(HOUR_US);
    let mut shard = OwnedShard::open_on(disk.backend(), config(), None).unwrap();
    let found = shard.log().partition("p");
    let p = found.unwrap_or_else(|_| shard.block_on(shard.log().start_create("p", settings)).unwrap());
    (shard, p)
}

/// Sets every key to `hour`, and leaves the commit to the close.
fn import(p: &Partition, hour: u8) {
    let record = |key: u64| Record { key: Some(key.to_string().into()), ..Record::new(vec![hour; 100]) };
    drop(p.append(Vec::from_iter((0..KEYS).map(record))));
}

/// Returns the number of records, and checks that each key has the value of `hour`.
#[track_caller]
fn count(disk: &SimDisk, hour: u8) -> u64 {
    let mut shard = OwnedShard::open_on(disk.snapshot().backend(), config(), None).unwrap();
    let mut reader = shard.log().partition("p").unwrap().read(ReadFrom::Earliest).to_end();
    let mut values = BTreeMap::new();
    let mut records = 0;
    while let Some(batch) = shard.block_on(reader.next_batch()) {
        for record in batch.unwrap().records().map(Result::unwrap) {
            values.insert(record.key().unwrap().to_vec(), record.value().unwrap()[0]);
            records += 1;
        }
    }
    assert!(values.len() as u64 == KEYS && values.values().all(|value| *value == hour), "{values:?}");
    records
}

fn step(shard: &mut OwnedShard) {
    if !shard.turn() {
        shard.park();
    }
}

fn files(disk: &SimDisk) -> usize {
    disk.files().iter().filter(|(name, _)| name.extension().is_some_and(|end| end == "log")).count()
}

/// A log with four hours of imports, whose compaction becomes due in its next run.
fn uncompacted(seed: u64) -> SimDisk {
    let disk = new_disk(seed);
    let (mut shard, p) = start(&disk, compacted());
    (0..4).for_each(|hour| import(&p, hour));
    shard.block_on(p.flush()).unwrap();
    shard.close().unwrap();
    assert_eq!(count(&disk, 3), 4 * KEYS);
    disk
}

/// Returns how long `close` takes.
fn time(disk: &SimDisk, close: impl FnOnce() -> Result<(), AppendError>) -> Duration {
    let began = disk.now();
    close().unwrap();
    Duration::from_nanos(disk.now().since(began))
}

#[test]
fn hourly_runs_get_their_partition_compacted() {
    let disk = new_disk(1);
    for hour in 0..36 {
        let (shard, p) = start(&disk, compacted());
        import(&p, hour);
        shard.close().unwrap();
        assert!(count(&disk, hour) <= 3 * KEYS, "hour {hour}");
    }
}

#[test]
fn hourly_runs_get_their_files_merged() {
    let disk = new_disk(2);
    for hour in 0..100 {
        let (shard, p) = start(&disk, PartitionConfig::default());
        import(&p, hour);
        shard.close().unwrap();
    }
    assert_eq!(count(&disk, 99), 100 * KEYS);
    assert!(files(&disk) < 40, "{} files", files(&disk));
}

#[test]
fn a_close_applies_the_retention() {
    let disk = new_disk(3);
    let retention = Retention { bytes_max: Some(50_000), age_max_ms: None };
    for hour in 0..10 {
        let (shard, p) = start(&disk, PartitionConfig::default().with_retention(retention));
        import(&p, hour);
        shard.close().unwrap();
    }
    assert!(count(&disk, 9) <= 4 * KEYS);
}

#[test]
fn a_close_with_nothing_due_costs_no_more_than_one_without_time() {
    let cost = |timeout| {
        let disk = uncompacted(4);
        start(&disk, compacted()).0.close().unwrap();
        let (mut shard, p) = start(&disk, compacted());
        let until = disk.now().plus_us(5_000_000);
        while disk.now() < until {
            step(&mut shard);
        }
        shard.block_on(p.append(Record { key: Some("0".into()), ..Record::new("x") })).unwrap();
        let operations = disk.op_count();
        let took = time(&disk, || shard.close_timeout(timeout));
        (disk.op_count() - operations, took)
    };
    let ((operations, took), (least_operations, least)) = (cost(CLOSE_WORK_TIME), cost(Duration::ZERO));
    assert!(operations <= least_operations, "{operations} against {least_operations}");
    assert!(took < least + Duration::from_millis(5), "{took:?} against {least:?}");
}

/// Starts a run in which the compaction is in progress, and takes longer than a close may.
fn start_slow_compaction(disk: &SimDisk) -> OwnedShard {
    let (mut shard, _) = start(disk, compacted());
    while shard.block_on(shard.log().stats(0)).unwrap().files_sealed == 0 {
        step(&mut shard);
    }
    disk.plan(FaultRule::new(OpKind::Read, Effect::Delay(6_000_000_000)).on(".log").times(2));
    shard
}

#[test]
fn a_timeout_abandons_a_long_rewrite_and_a_plain_close_completes_it() {
    let disk = uncompacted(5);
    let shard = start_slow_compaction(&disk);
    assert!(time(&disk, || shard.close_timeout(Duration::from_secs(1))) < CLOSE_WORK_TIME * 2);
    disk.clear_faults();
    assert_eq!(count(&disk, 3), 4 * KEYS);

    let disk = uncompacted(5);
    let shard = start_slow_compaction(&disk);
    assert!(time(&disk, || shard.close()) > CLOSE_WORK_TIME);
    disk.clear_faults();
    assert_eq!(count(&disk, 3), KEYS);
}

#[test]
fn a_rewrite_that_fails_or_lacks_space_does_not_hold_up_a_close() {
    let faults: [fn(&SimDisk); 3] = [
        |disk| disk.plan(FaultRule::new(OpKind::Read, Effect::Error(EIO)).on(".log").always()),
        |disk| disk.plan(FaultRule::new(OpKind::Rename, Effect::Error(EIO)).always()),
        |disk| disk.set_capacity(disk.files().iter().map(|(_, len)| len).sum()),
    ];
    for (seed, fault) in (6..).zip(faults) {
        let disk = uncompacted(seed);
        let (mut shard, p) = start(&disk, compacted());
        import(&p, 4);
        shard.block_on(p.flush()).unwrap();
        fault(&disk);
        let began = disk.now();
        let closed = shard.close();
        assert!(matches!(closed, Ok(()) | Err(AppendError::BackgroundFailed { .. })), "{closed:?}");
        let took = Duration::from_nanos(disk.now().since(began));
        assert!(took < Duration::from_secs(1), "seed {seed}: {took:?}");
        disk.clear_faults();
        disk.set_capacity(1 << 40);
        count(&disk, 4);
    }
}

#[test]
fn a_power_cut_at_any_operation_of_a_close_loses_nothing() {
    let before = uncompacted(9);
    for operations in 0.. {
        let disk = before.snapshot();
        disk.reseed(operations);
        let (mut shard, p) = start(&disk, compacted());
        import(&p, 4);
        shard.block_on(p.flush()).unwrap();
        disk.crash_after(operations);
        let closed = shard.close();
        let was_cut = disk.is_off();
        disk.crash();
        let records = count(&disk, 4);
        if !was_cut {
            assert_eq!(closed, Ok(()));
            assert!(operations > 10 && records <= 2 * KEYS, "{operations} operations, {records} records");
            return;
        }
    }
}

#[test]
fn a_shard_that_waits_for_the_last_upload_serves_reads_and_refuses_appends() {
    let disk = new_disk(10);
    let (mut shard, p) = start(&disk, PartitionConfig::default());
    let mut appender = shard.block_on(p.start_appender(None)).unwrap();
    appender.append("buffered").unwrap();
    let log = shard.log().clone();
    log.advance_to(Phase::Uploading);
    while !log.links()[0].mailbox.closing.is_drained() {
        assert!(!shard.shard.wind_down());
        step(&mut shard);
    }
    assert_eq!(appender.durable_end(), Offset(1));
    assert_eq!(appender.append("late"), Err(AppendError::Closed));
    drop(appender);
    assert_eq!(shard.block_on(p.append("late")), Err(AppendError::Closed));
    assert!(shard.block_on(p.get(Offset(0))).unwrap().is_some());
    shard.close().unwrap();
}
