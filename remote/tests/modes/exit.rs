//! A thread uses an `ObjectLog` while it exits.

use thalweg::Offset;
use thalweg_io::exiting::run_then_at_exit;
use thalweg_remote::modes::{ObjectLog, ObjectLogConfig, PartitionOptions, StorageMode};
use thalweg_remote::store::{self, StoreOptions};
use thalweg_remote::subscriptions::DurableLog;

#[test]
fn an_exiting_thread_appends_checkpoints_and_closes() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}", directory.path().display());
    let open = || {
        let bucket = store::open(&url, &StoreOptions::default()).unwrap();
        let log = ObjectLog::open(bucket, ObjectLogConfig::default()).unwrap();
        (log.partition("p", PartitionOptions::new(StorageMode::Diskless)).wait().unwrap(), log)
    };
    let (p, log) = open();
    run_then_at_exit(move || {
        let work = move || p.checkpoint("s", p.append("x").wait().unwrap().end).wait().unwrap();
        work();
        move || {
            work();
            log.close().unwrap();
        }
    });
    let (p, _log) = open();
    assert_eq!(p.offsets().wait().unwrap().end, Offset(2));
    assert_eq!(p.subscription("s").lag().wait().unwrap(), 0);
}

#[test]
fn a_close_refuses_the_appends_that_it_would_not_commit() {
    let bucket = std::sync::Arc::new(store::Memory::default());
    let open = || {
        let log = ObjectLog::open(bucket.clone(), ObjectLogConfig::default()).unwrap();
        (log.partition("p", PartitionOptions::new(StorageMode::Diskless)).wait().unwrap(), log)
    };
    let (p, log) = open();
    let append = || p.append_until("x", thalweg_remote::modes::Durability::Local).wait().ok();
    append().unwrap();
    let acknowledged = std::thread::scope(|scope| {
        let worker = scope.spawn(|| std::iter::from_fn(append).take(10_000).count() as u64);
        log.close_timeout(std::time::Duration::from_mins(10)).unwrap();
        worker.join().unwrap()
    });
    let (p, _log) = open();
    assert_eq!(p.offsets().wait().unwrap().end, Offset(1 + acknowledged));
}

#[test]
fn a_drop_commits_the_appends_in_flight() {
    let bucket = std::sync::Arc::new(store::Memory::default());
    let open = || {
        let log = ObjectLog::open(bucket.clone(), ObjectLogConfig::default()).unwrap();
        let mut options = PartitionOptions::new(StorageMode::Diskless);
        options.buffering.batching.timeout = std::time::Duration::from_secs(20);
        (log.partition("p", options).wait().unwrap(), log)
    };
    let (p, log) = open();
    (0..10).for_each(|_| drop(p.append("x")));
    drop(log);
    let (p, _log) = open();
    assert_eq!(p.offsets().wait().unwrap().end, Offset(10));
}
