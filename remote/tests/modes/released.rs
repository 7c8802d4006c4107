//! The cursors and the object log that each release left by `kill -9`.
//! What round 0 writes must not change.

use std::path::Path;
use std::sync::Arc;

use thalweg::{Engine, Offset, PartitionConfig};
use thalweg_remote::modes::{ObjectLog, ObjectLogConfig, PartitionOptions, StorageMode};
use thalweg_remote::store::Folder;
use thalweg_remote::subscriptions::{Cursors, DurableLog, LocalLog};

use super::small_engine;

#[path = "../../../tests/compat/rounds.rs"]
mod rounds;

fn read_and_write(log: &dyn DurableLog, number: u64) {
    let (end, value) = (10 * number, |offset| format!("record {offset}"));
    let first = (number > 0).then_some(3);
    let cursors = [("idle", first), ("a/b", end.checked_sub(1)), ("rewound", end.checked_sub(8))];
    for (name, position) in cursors.into_iter().chain([("deleted", None)]) {
        assert_eq!(log.subscription(name).position().wait().unwrap(), position.map(Offset), "{name}");
        let records = log.create_reader(name).wait().unwrap().to_end().records();
        let values = Vec::from_iter(records.map(|record| record.unwrap().1.value.unwrap()));
        assert_eq!(values, Vec::from_iter((position.unwrap_or(0)..end).map(value)), "{name}");
    }
    for append in Vec::from_iter((end..end + 10).map(|offset| log.append(value(offset).into()))) {
        append.wait().unwrap();
    }
    if number == 0 {
        log.checkpoint("idle", Offset(3)).wait().unwrap();
    }
    for name in ["a/b", "rewound", "deleted"] {
        log.checkpoint(name, Offset(end + 9)).wait().unwrap();
    }
    log.subscription("rewound").seek(Offset(end + 2)).wait().unwrap();
    log.subscription("deleted").delete().wait().unwrap();
}

fn round(dir: &Path, number: u64, before_closing: fn()) {
    let engine = Engine::open(small_engine().with_data_dir(dir.join("local"))).unwrap();
    let partition = engine.open_or_create("orders", PartitionConfig::default()).unwrap();
    read_and_write(&LocalLog::new(partition, Cursors::in_log(&engine).unwrap()), number);

    let (bucket, mut config) = (dir.join("bucket"), ObjectLogConfig::default());
    (config.engine, config.data_dir) = (small_engine(), Some(dir.join("hybrid")));
    std::fs::create_dir_all(&bucket).unwrap();
    let log = ObjectLog::open(Arc::new(Folder::open(&bucket).unwrap()), config).unwrap();
    for (name, mode) in [("hybrid", StorageMode::Hybrid), ("diskless", StorageMode::Diskless)] {
        read_and_write(&log.partition(name, PartitionOptions::new(mode)).wait().unwrap(), number);
    }
    before_closing();
    log.close().unwrap();
}

#[test]
fn the_cursors_of_each_release_open_and_advance() {
    rounds::run("cursors.tar.xz", round);
}
