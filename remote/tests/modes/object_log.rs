use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use thalweg::{Offset, ReadFrom, Retention};
use thalweg_remote::internal::modes::{Storage, StorageConfig, Table};
use thalweg_remote::modes::{
    ObjectLog, ObjectLogConfig, ObjectPartition, PartitionOptions, StorageMode, WalError,
};
use thalweg_remote::store::{Memory, ObjectInfo, ObjectStore, Operation};
use thalweg_remote::subscriptions::DurableLog;

use crate::faulty::{Fate, Faulty};

const STREAMS: &str = "embedded/diskless/wal/stream/";
/// More requests than a test makes: the store hangs until its plan is cleared.
const HANGS: usize = 500;

fn config() -> ObjectLogConfig {
    let mut config = ObjectLogConfig::default();
    config.engine = crate::modes::small_engine();
    config.timeout = Duration::from_secs(120);
    config
}

fn diskless() -> PartitionOptions {
    PartitionOptions::new(StorageMode::Diskless)
}

fn open(bucket: &Memory) -> ObjectLog {
    ObjectLog::open(Arc::new(bucket.clone()), config()).unwrap()
}

fn values(partition: &ObjectPartition) -> Vec<Bytes> {
    partition.read(ReadFrom::Earliest).to_end().records().map(|it| it.unwrap().1.value.unwrap()).collect()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn list(bucket: &Memory, prefix: &str) -> Vec<ObjectInfo> {
    block_on(bucket.list(prefix, "", usize::MAX)).unwrap()
}

pub(super) fn eventually(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn requests_that_never_time_out_do_not_hold_a_commit() {
    let faulty = Faulty::new(0);
    let mut config = config();
    config.requests.timeout_ms = 3_600_000;
    config.requests.deadline_ms = 3_600_000;
    let log = ObjectLog::open(faulty.clone(), config).unwrap();
    let partition = log.partition("p", diskless()).wait().unwrap();
    faulty.plan(&[(Operation::Create, STREAMS, Fate::Hangs); 4]);
    partition.append("a").wait().unwrap();
    assert_eq!(faulty.still_planned(), 0);
}

#[test]
fn an_omitted_option_stays_and_a_stated_default_resets_it() {
    let (bucket, config) = (Memory::default(), config());
    let run = |options: PartitionOptions| {
        let log = ObjectLog::open(Arc::new(bucket.clone()), config.clone()).unwrap();
        log.partition("p", options).wait().unwrap();
        log.close().unwrap();
        block_on(async {
            let mut storage = StorageConfig::new(Arc::new(bucket.clone()));
            storage.folders[1] = "embedded/diskless".to_owned();
            storage.engine = config.engine.clone();
            let table = Table::open(&Storage::new(storage), "partitions").await.unwrap();
            let entry = String::from_utf8(table.values()["partition/p"].to_vec()).unwrap();
            entry.split_once(r#""retention":"#).unwrap().1.to_owned()
        })
    };
    let options = diskless().with_compaction(Some(Default::default())).with_expire_by_timestamp(true);
    let stored = run(options.with_retention(Retention { bytes_max: Some(7), age_max_ms: None }));
    let want = concat!(
        r#"{"bytes_max":7,"age_max_ms":null},"expire_by_timestamp":true,"#,
        r#""compaction":{"tombstone_age_ms":86400000,"lag_ms":0,"dirty_percent_min":50,"#,
        r#""dirty_age_min_ms":3600000,"dirty_age_max_ms":18446744073709551615}}"#
    );
    assert_eq!(stored, want);
    assert_eq!(run(diskless()), stored);
    let reset = diskless().with_retention(Default::default()).with_expire_by_timestamp(false);
    assert_eq!(run(reset.with_compaction(None)), r#"{"bytes_max":null,"age_max_ms":null}}"#);
}

#[test]
fn a_second_process_fences_the_first() {
    let bucket = Memory::default();
    let first = open(&bucket);
    let stale = first.partition("p", diskless()).wait().unwrap();
    stale.append("one").wait().unwrap();
    let second = open(&bucket);
    assert!(matches!(stale.append("stale").wait(), Err(WalError::Fenced)));
    assert!(matches!(first.partition("q", diskless()).wait(), Err(WalError::Fenced)));
    let current = second.partition("p", diskless()).wait().unwrap();
    assert_eq!(current.append("two").wait().unwrap().start, Offset(1));
    assert_eq!(values(&current), ["one", "two"]);
}

#[test]
fn partitions_share_one_object_and_get_the_strictest_timeout() {
    let (log, mut patient) = (open(&Memory::default()), diskless());
    patient.buffering.batching.timeout = Duration::from_secs(3600);
    let all = Vec::from_iter((0..50).map(|at| log.partition(&format!("p{at}"), patient).wait().unwrap()));
    let (hasty, flushes) =
        (log.partition("hasty", diskless()).wait().unwrap(), || log.stats()[0].wal.flushes);
    let (before, waiting) = (flushes(), Vec::from_iter(all.iter().map(|partition| partition.append("x"))));
    hasty.append("y").wait().unwrap();
    waiting.into_iter().for_each(|append| _ = append.wait().unwrap());
    assert!(flushes() - before <= 2);
    // Only its size can flush this one.
    let large = Vec::from_iter((0..2).map(|_| all[0].append(vec![0u8; 600_000])));
    large.into_iter().for_each(|append| _ = append.wait().unwrap());
}

#[test]
fn a_deleted_partition_does_not_come_back_and_a_mode_does_not_change() {
    let bucket = Memory::default();
    let log = open(&bucket);
    log.partition("p", diskless()).wait().unwrap().append("old").wait().unwrap();
    log.delete("p").wait().unwrap();
    log.partition("p", diskless()).wait().unwrap().append("new").wait().unwrap();
    for (name, mode, why) in [
        ("p", StorageMode::Local, "cannot change"),
        ("q", StorageMode::Hybrid, "data_dir"),
        ("", StorageMode::Diskless, "name"),
    ] {
        let refusal = log.partition(name, PartitionOptions::new(mode)).wait().unwrap_err().to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
    drop(log);
    let log = open(&bucket);
    assert_eq!(log.partitions(), [("p".to_owned(), StorageMode::Diskless)]);
    assert_eq!(values(&log.partition("p", diskless()).wait().unwrap()), ["new"]);
}

#[test]
fn a_hybrid_partition_survives_the_loss_of_its_disk() {
    let (bucket, hybrid) = (Memory::default(), PartitionOptions::new(StorageMode::Hybrid));
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    for (turn, dir) in [0, 1, 1, 1, 0, 0].into_iter().enumerate() {
        let mut config = config();
        config.data_dir = Some(dirs[dir].path().into());
        let log = ObjectLog::open(Arc::new(bucket.clone()), config).unwrap();
        let partition = log.partition("p", hybrid).wait().unwrap();
        partition.append(turn.to_string()).wait().unwrap();
        assert_eq!(values(&partition), ["0", "1", "2", "3", "4", "5"][..=turn]);
    }
}

#[test]
fn a_hanging_store_fills_the_buffer_and_loses_nothing() {
    let (store, mut config) = (Faulty::new(1), config());
    (config.limits.buffer_bytes_max, config.requests.timeout_ms) = (100_000, 3000);
    let log = ObjectLog::open(store.clone(), config).unwrap();
    let partition = log.partition("p", diskless()).wait().unwrap();
    store.plan(&[(Operation::Create, STREAMS, Fate::Hangs); HANGS]);
    let accepted = Vec::from_iter((0..10).map(|_| partition.append(vec![7u8; 10_000])));
    assert!(matches!(partition.append("refused").wait(), Err(WalError::Full)));
    eventually("the write and its hedges hang", || store.still_planned() <= HANGS - 3);
    store.clear_plan();
    accepted.into_iter().for_each(|append| _ = append.wait().unwrap());
    partition.ready().wait().unwrap();
    assert_eq!(partition.append("last").wait().unwrap().start, Offset(10));
    let stats = log.stats()[0].wal;
    assert!(stats.overflows == 1 && stats.hedges >= 2, "{stats:?}");
}

#[test]
fn flush_and_close_report_a_refused_append_that_no_caller_has_seen() {
    let config = config();
    let too_large = vec![7u8; config.engine.limits.batch_bytes_max as usize];
    let log = ObjectLog::open(Arc::new(Memory::default()), config).unwrap();
    let partition = log.partition("p", diskless()).wait().unwrap();
    let held = partition.append(too_large.clone());
    let reported = partition.flush().wait().unwrap_err().to_string();
    assert!(reported.contains(&held.wait().unwrap_err().to_string()), "{reported}");
    partition.flush().wait().unwrap();

    drop(partition.append("stored"));
    drop(partition.append(too_large.clone()));
    drop(partition.append("refused"));
    let log_of_any_kind: &dyn DurableLog = &partition;
    log_of_any_kind.flush().wait().unwrap_err();
    let mark = log_of_any_kind.resume().wait().unwrap();
    log_of_any_kind.flush_since(mark).wait().unwrap();
    assert!(partition.flush().wait().unwrap_err().to_string().contains("`flush_since`"));
    assert_eq!(values(&partition), ["stored"]);

    drop(partition.append(too_large));
    partition.flush_since(mark).wait().unwrap_err();
    assert!(matches!(log.close(), Err(WalError::EarlierAppendLost { .. })));
}

#[test]
fn a_repeated_flush_confirms_no_record_that_found_the_buffer_full() {
    let (store, mut config) = (Faulty::new(1), config());
    (config.limits.buffer_bytes_max, config.requests.timeout_ms) = (100_000, 200);
    let log = ObjectLog::open(store.clone(), config).unwrap();
    let partition = log.partition("p", diskless()).wait().unwrap();
    store.plan(&[(Operation::Create, STREAMS, Fate::Hangs); HANGS]);
    let append = |number: u64| drop(partition.append(format!("{number:>10000}")));
    (0..15).for_each(append);
    store.clear_plan();
    for _ in 0..3 {
        let Err(WalError::EarlierAppendLost { cause, .. }) = partition.flush().wait() else { panic!() };
        assert!(matches!(*cause, WalError::Full), "{cause}");
    }
    partition.ready().wait().unwrap();
    let resumed = partition.resume().wait().unwrap();
    (resumed.end.0..15).for_each(append);
    partition.flush_since(resumed.mark).wait().unwrap();
    assert_eq!(values(&partition), Vec::from_iter((0..15).map(|number| format!("{number:>10000}"))));
    log.close().unwrap();
}

#[test]
fn a_dropped_append_that_outlasts_its_timeout_is_no_loss() {
    let (store, mut config) = (Faulty::new(1), config());
    (config.timeout, config.requests.timeout_ms) = (Duration::from_millis(500), 200);
    let log = ObjectLog::open(store.clone(), config).unwrap();
    // On a busy machine, any call may miss this timeout.
    let partition = (0..100).find_map(|_| log.partition("p", diskless()).wait().ok()).unwrap();
    store.plan(&[(Operation::Create, STREAMS, Fate::Hangs); HANGS]);
    drop(partition.append("dropped"));
    assert!(matches!(partition.append("read").wait(), Err(WalError::Timeout)));
    store.clear_plan();
    eventually("a flush succeeds", || partition.flush().wait().is_ok());
    assert_eq!(values(&partition), ["dropped", "read"]);
}

#[test]
fn merged_records_leave_the_wal_and_the_ring() {
    let (bucket, mut config, mut options) = (Memory::default(), config(), diskless());
    (config.limits.unmerged_objects_max, options.buffering.ring_bytes) = (8, 0);
    options.buffering.batching.timeout = Duration::ZERO;
    let log = ObjectLog::open(Arc::new(bucket.clone()), config).unwrap();
    let partition = log.partition("p", options).wait().unwrap();
    for at in 0..40 {
        partition.append(at.to_string()).wait().unwrap();
        assert!(log.stats()[0].wal.unmerged_objects <= 8);
    }
    eventually("the WAL objects are deleted", || list(&bucket, STREAMS).len() <= 2);
    let received = || log.stats()[0].tier_requests.as_ref().unwrap().1[1];
    let before = received();
    assert_eq!(values(&partition).len(), 40);
    assert!(received() > before, "the records come from the store");
}

#[test]
fn a_missing_or_corrupt_wal_object_is_reported() {
    for (replacement, why) in [(None, "no such object"), (Some([0; 100]), "not a WAL object")] {
        let (bucket, mut config) = (Memory::default(), config());
        config.tier.upload_age_max_ms = 3_600_000;
        let log = ObjectLog::open(Arc::new(bucket.clone()), config.clone()).unwrap();
        let partition = log.partition("p", diskless()).wait().unwrap();
        ["0", "1", "2"].into_iter().for_each(|value| _ = partition.append(value).wait().unwrap());
        drop(log);
        let name = list(&bucket, STREAMS).into_iter().rev().nth(1).unwrap().name;
        block_on(bucket.delete(&name)).unwrap();
        if let Some(bytes) = replacement {
            block_on(bucket.create(&name, bytes.to_vec().into())).unwrap();
        }
        let error = ObjectLog::open(Arc::new(bucket), config).err().unwrap().to_string();
        assert!(error.contains(why) && error.contains(&name[STREAMS.len()..]), "{error}");
    }
}

#[test]
fn the_objects_of_a_log_cannot_be_recovered_into_a_directory() {
    let (bucket, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let folder =
        |path: &str| Arc::new(thalweg_remote::store::Folder::open(&bucket.path().join(path)).unwrap());
    let log = ObjectLog::open(folder(""), config()).unwrap();
    log.partition("p", diskless()).wait().unwrap();
    log.close().unwrap();
    let engine = thalweg::Engine::open(crate::modes::small_engine().with_data_dir(dir.path())).unwrap();
    let recovering = thalweg_remote::tier::recover(
        &engine,
        folder("embedded/diskless"),
        Arc::new(Memory::default()),
        |_, _| (),
    );
    assert!(block_on(recovering).unwrap_err().to_string().contains("needs no recovery"));
    assert_eq!(ObjectLog::open(folder(""), config()).unwrap().partitions().len(), 1);
}

#[test]
fn a_deletion_that_has_timed_out_takes_effect_in_the_open_log_too() {
    let (store, mut config) = (Faulty::new(1), config());
    (config.timeout, config.requests.timeout_ms) = (Duration::from_secs(2), 4000);
    let log = ObjectLog::open(store.clone(), config).unwrap();
    // The short timeout applies to this call too, which also goes on after it.
    let partition = loop {
        match log.partition("p", diskless()).wait() {
            Err(WalError::Timeout) => {}
            opened => break opened.unwrap(),
        }
    };
    store.plan(&[(Operation::Create, STREAMS, Fate::Hangs); HANGS]);
    assert!(matches!(log.delete("p").wait(), Err(WalError::Timeout)));
    store.clear_plan();
    eventually("the deletion completes", || log.partitions().is_empty());
    eventually("appends are refused", || matches!(partition.append("lost").wait(), Err(WalError::Closed)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_table_keeps_its_values_through_checkpoints_and_stays_small() {
    let (bucket, mut expected) = (Memory::default(), std::collections::BTreeMap::new());
    for round in 0..3u8 {
        let mut config = StorageConfig::new(Arc::new(bucket.clone()));
        config.engine.limits.batch_bytes_max = 1 << 20;
        let storage = Storage::new(config);
        let table = Table::open(&storage, "table").await.unwrap();
        assert_eq!(table.values(), expected);
        assert!(table.write(vec![("large".to_owned(), Some(vec![0; 2 << 20].into()))]).await.is_err());
        for at in 0..300u32 {
            let key = format!("key {}", if at == 0 { u32::from(round) + 100 } else { at % 20 });
            let value = (at % 7 != 3).then(|| Bytes::from([round, at as u8].repeat(10_000)));
            expected.remove(&key);
            expected.extend(value.clone().map(|value| (key.clone(), value)));
            table.write(vec![(key, value)]).await.unwrap();
        }
    }
    let storage = Storage::new(StorageConfig::new(Arc::new(bucket)));
    let partition = storage.attach("table", &diskless(), None).await.unwrap();
    assert!(partition.watermarks().log_start() > Offset(600), "checkpoints have trimmed the partition");
}

#[test]
fn a_diskless_log_doubts_a_clock_that_is_far_past_its_stored_time() {
    for is_in_doubt in [true, false] {
        let (bucket, mut config) = (Memory::default(), config());
        let log = open(&bucket);
        let options = diskless().with_retention(Retention { bytes_max: None, age_max_ms: Some(1) });
        let orders = log.partition("orders", options).wait().unwrap();
        orders.append("order 1").wait().unwrap();
        log.close().unwrap();
        block_on(async {
            let mut storage = StorageConfig::new(Arc::new(bucket.clone()));
            (storage.folders[1], storage.engine) = ("embedded/diskless".to_owned(), config.engine.clone());
            let storage = Storage::new(storage);
            let table = Table::open(&storage, "partitions").await.unwrap();
            assert!(table.values().contains_key("clock"));
            // That is how an earlier release leaves the table. It counts as last used in 1970.
            if is_in_doubt {
                table.write(vec![("clock".to_owned(), None)]).await.unwrap();
            }
        });
        (config.tier.check_interval_ms, config.tier.upload_age_max_ms) = (10, 10);
        let log = ObjectLog::open(Arc::new(bucket), config).unwrap();
        let orders = log.partition("orders", options).wait().unwrap();
        let has_expired = |partition: &ObjectPartition| partition.offsets().wait().unwrap().start > Offset(0);
        // When this partition's record is gone, retention has looked at the other too.
        let options = options.with_retention(Retention { bytes_max: Some(0), age_max_ms: None });
        let sized = log.partition("sized", options).wait().unwrap();
        sized.append("v").wait().unwrap();
        eventually("retention", || has_expired(&sized) && (is_in_doubt || has_expired(&orders)));
        assert_eq!(has_expired(&orders), !is_in_doubt);
    }
}
