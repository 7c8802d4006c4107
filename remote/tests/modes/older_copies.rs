//! An `ObjectLog` with a data directory refuses older copies of that directory and of its store.

use std::path::Path;
use std::sync::Arc;

use thalweg::{Offset, ReadFrom};
use thalweg_remote::modes::{ObjectLog, ObjectLogConfig, PartitionOptions, StorageMode};
use thalweg_remote::store::{Folder, ObjectStore};

use crate::tier::owning::copy_folder;

const MODES: [StorageMode; 3] = [StorageMode::Diskless, StorageMode::Hybrid, StorageMode::Local];

fn store(path: &Path) -> Arc<dyn ObjectStore> {
    Arc::new(Folder::open(path).unwrap())
}

fn config(data_dir: &Path) -> ObjectLogConfig {
    let mut config = ObjectLogConfig::default();
    (config.engine, config.data_dir) = (super::small_engine(), Some(data_dir.to_owned()));
    config
}

/// Appends a record to a partition of each mode. Returns what they have then.
fn append(bucket: &Path, data_dir: &Path, modes: &[StorageMode], value: &'static str) -> Vec<String> {
    let log = ObjectLog::open(store(bucket), config(data_dir)).unwrap();
    let append = |mode: &StorageMode| {
        let partition = log.partition(mode.name(), PartitionOptions::new(*mode)).wait().unwrap();
        partition.append(value).wait().unwrap();
        let records = partition.read(ReadFrom::Earliest).to_end().records();
        String::from_utf8(records.flat_map(|it| it.unwrap().1.value.unwrap()).collect()).unwrap()
    };
    let values = modes.iter().map(append).collect();
    log.close().unwrap();
    values
}

fn refusal(bucket: &Path, data_dir: &Path) -> String {
    ObjectLog::open(store(bucket), config(data_dir)).err().expect("it is refused").to_string()
}

fn accept(bucket: &Path, data_dir: &Path) -> Vec<Offset> {
    ObjectLog::accept(store(bucket), config(data_dir)).unwrap().into_iter().map(|(_, end)| end).collect()
}

#[test]
fn an_older_directory_is_refused_but_another_directory_may_take_turns() {
    let root = tempfile::tempdir().unwrap();
    let [bucket, data, copy, other] = ["bucket", "data", "copy", "other"].map(|name| root.path().join(name));
    append(&bucket, &data, &MODES, "a");
    copy_folder(&data, &copy);
    append(&bucket, &other, &MODES[..2], "b");
    assert_eq!(append(&bucket, &data, &MODES, "c"), ["abc", "abc", "ac"]);
    assert!(refusal(&bucket, &copy).contains("it is an older copy"));
    assert_eq!(accept(&bucket, &copy), [3, 3, 1].map(Offset));
    assert_eq!(append(&bucket, &copy, &MODES, "d"), ["abcd", "abcd", "ad"]);
}

#[test]
fn an_older_or_empty_store_is_refused_and_accepting_it_keeps_what_is_on_disk() {
    let root = tempfile::tempdir().unwrap();
    let [bucket, data, copy, empty] = ["bucket", "data", "copy", "empty"].map(|name| root.path().join(name));
    append(&bucket, &data, &MODES[..2], "a");
    copy_folder(&bucket, &copy);
    for value in ["b", "c"] {
        append(&bucket, &data, &MODES, value);
    }
    for stale in [&copy, &empty] {
        assert!(refusal(stale, &data).contains("lacks the last"));
    }
    assert_eq!(accept(&copy, &data), [1, 3, 2].map(Offset));
    assert_eq!(append(&copy, &data, &MODES, "d"), ["ad", "abcd", "bcd"]);
}

#[test]
fn the_last_hybrid_partition_leaves_the_store_after_the_log_is_reopened() {
    let root = tempfile::tempdir().unwrap();
    let [bucket, data] = ["bucket", "data"].map(|name| root.path().join(name));
    append(&bucket, &data, &[StorageMode::Hybrid], "personal");
    let log = ObjectLog::open(store(&bucket), config(&data)).unwrap();
    log.delete("hybrid").wait().unwrap();
    drop(log);

    let mut config = config(&data);
    (config.tier.gc_grace_ms, config.tier.check_interval_ms) = (0, 10);
    let _log = ObjectLog::open(store(&bucket), config).unwrap();
    let segments = bucket.join("embedded/hybrid/segment");
    super::object_log::eventually("the segment is deleted", || {
        std::fs::read_dir(&segments).map_or(true, |mut files| files.next().is_none())
    });
}
