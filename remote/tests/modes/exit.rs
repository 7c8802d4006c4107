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
