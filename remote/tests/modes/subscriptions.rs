//! One program against a local, a tiered and an object log.

use std::sync::Arc;

use thalweg::{Config, Engine, Offset, PartitionConfig, Record};
use thalweg_remote::modes::{ObjectLog, ObjectLogConfig, PartitionOptions, StorageMode};
use thalweg_remote::store::Memory;
use thalweg_remote::subscriptions::{Cursors, DurableLog, LocalLog, LogError, TieredLog};
use thalweg_remote::tier::{Tier, TierConfig};

fn offsets(log: &dyn DurableLog, subscription: &str) -> Vec<u64> {
    let reader = log.create_reader(subscription).wait().unwrap();
    reader.to_end().records().map(|record| record.unwrap().0.0).collect()
}

#[test]
fn waiting_on_the_shards_own_thread_fails() {
    let directory = tempfile::tempdir().unwrap();
    let mut shard = thalweg::OwnedShard::open(Config::small(directory.path().join("data"))).unwrap();
    let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    let waiting = thalweg_remote::subscriptions::Operation::new(async move { Ok(p.append("x").await.err()) });
    assert_eq!(waiting.wait().unwrap(), Some(thalweg::AppendError::WouldWaitForItself));
}

#[test]
fn a_checkpoint_tells_a_closed_log_from_a_deleted_partition() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let cursors = Cursors::in_log(&engine).unwrap();
    let [kept, deleted] = ["kept", "deleted"]
        .map(|name| cursors.subscription("s", &engine.create(name, PartitionConfig::default()).unwrap()));
    engine.delete("deleted").unwrap();
    let error = deleted.checkpoint(Offset(0)).wait().unwrap_err().to_string();
    assert!(error.contains("does not exist"), "{error}");
    engine.close().unwrap();
    for error in [kept.checkpoint(Offset(0)).wait().unwrap_err(), kept.lag().wait().unwrap_err()] {
        assert!(error.to_string().contains("closed"), "{error}");
    }
}

#[test]
fn a_subscription_is_told_of_a_dropped_tombstone_that_it_has_not_read() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let config = PartitionConfig::default().with_compact(true).with_tombstone_age_ms(0);
    let table = engine.create("table", config).unwrap();
    let log = LocalLog::new(table.clone(), Cursors::in_log(&engine).unwrap());
    table.append_blocking(Record::new("1").with_key("a")).unwrap();
    log.checkpoint("early", Offset(1)).wait().unwrap();
    table.append_blocking(Record::tombstone("a")).unwrap();
    table.append_blocking(Record::new("1").with_key("b")).unwrap();
    while table.get(Offset(1)).wait().unwrap().is_some() {
        table.append_blocking(Record::new(vec![0; 100_000]).with_key("busy")).unwrap();
    }
    log.checkpoint("late", Offset(1)).wait().unwrap();
    let missed = log.create_reader("early").wait().map(drop);
    assert!(matches!(missed, Err(LogError::MissedTombstones { end: Offset(2), .. })), "{missed:?}");
    log.subscription("early").seek(Offset(1)).wait().unwrap();
    for name in ["early", "late", "new"] {
        assert_eq!(offsets(&log, name)[0], 2);
    }
}

fn before_the_restart(log: &dyn DurableLog) {
    (0..4).for_each(|_| drop(log.append("x".into())));
    log.flush().wait().unwrap();
    assert_eq!(log.append("x".into()).wait().unwrap(), Offset(4)..Offset(5));
    assert_eq!((offsets(log, "a/b").len(), log.subscription("a/b").lag().wait().unwrap()), (5, 5));
    assert_eq!(log.checkpoint("a/b", Offset(3)).wait().unwrap(), Offset(3));
    assert_eq!(log.checkpoint("a/b", Offset(1)).wait().unwrap(), Offset(3));
    assert!(matches!(log.checkpoint("a/b", Offset(6)).wait(), Err(LogError::BeyondEnd { .. })));
    assert!(matches!(log.checkpoint("", Offset(1)).wait(), Err(LogError::BadName(_))));
}

fn after_the_restart(log: &dyn DurableLog) {
    let subscription = log.subscription("a/b");
    assert_eq!((offsets(log, "a/b"), subscription.lag().wait().unwrap()), (vec![3, 4], 2));
    assert_eq!(offsets(log, "a").len(), 5);
    subscription.seek(Offset(2)).wait().unwrap();
    assert_eq!(offsets(log, "a/b"), [2, 3, 4]);
    subscription.delete().wait().unwrap();
    assert_eq!(subscription.position().wait().unwrap(), None);
    log.checkpoint("a/b", Offset(5)).wait().unwrap();
}

fn after_deleting_the_partition(log: &dyn DurableLog) {
    log.append("x".into()).wait().unwrap();
    assert_eq!(offsets(log, "a/b"), [0]);
    assert_eq!(log.checkpoint("a/b", Offset(1)).wait().unwrap(), Offset(1));
}

#[test]
fn a_local_log_keeps_its_cursors() {
    let dir = tempfile::tempdir().unwrap();
    let steps = [before_the_restart, after_the_restart, after_deleting_the_partition];
    for (index, step) in steps.into_iter().enumerate() {
        let engine = Engine::open(Config::small(dir.path())).unwrap();
        if index == 2 {
            engine.delete("p").unwrap();
        }
        let partition = engine.open_or_create("p", PartitionConfig::default()).unwrap();
        step(&LocalLog::new(partition, Cursors::in_log(&engine).unwrap()));
    }
}

#[test]
fn a_tiered_log_keeps_its_cursors_and_flushes_to_the_store() {
    let (dir, store, copy) = (tempfile::tempdir().unwrap(), Memory::default(), Memory::default());
    for step in [before_the_restart, after_the_restart] {
        let engine = Engine::open(Config::small(dir.path())).unwrap();
        let config = PartitionConfig::default().with_tiered(true);
        let partition = engine.open_or_create("p", config).unwrap();
        let (store, copy) = (Arc::new(store.clone()), Arc::new(copy.clone()));
        let tier = Arc::new(Tier::start(&engine, store, copy, TierConfig::default(), false).unwrap());
        step(&TieredLog::new(partition.clone(), Cursors::in_log(&engine).unwrap(), tier.clone()));
        assert!(tier.remote_range(partition.id()).unwrap().end >= Offset(4));
    }
}

#[test]
fn an_object_log_keeps_its_cursors_in_the_store() {
    let bucket = Memory::default();
    let steps = [before_the_restart, after_the_restart, after_deleting_the_partition];
    for (index, step) in steps.into_iter().enumerate() {
        let mut config = ObjectLogConfig::default();
        config.engine = crate::modes::small_engine();
        let log = ObjectLog::open(Arc::new(bucket.clone()), config).unwrap();
        if index == 2 {
            log.delete("p").wait().unwrap();
        }
        step(&log.partition("p", PartitionOptions::new(StorageMode::Diskless)).wait().unwrap());
    }
}
