//! The cursors and the object log that each release left by `kill -9`. Each round reads what the earlier ones
//! wrote, and writes more. Round 0 is the release's, so what it writes must not change.
//! `THALWEG_RELEASE=NAME` stores it.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use thalweg::{Config, Engine, Offset, PartitionConfig};
use thalweg_remote::modes::{ObjectLog, ObjectLogConfig, PartitionOptions, StorageMode};
use thalweg_remote::store::Folder;
use thalweg_remote::subscriptions::{Cursors, DurableLog, LocalLog};

use super::small_engine;

const ARCHIVE: &str = "cursors.tar.xz";
const ROUND: &str = "THALWEG_ROUND";

fn read_and_write(log: &dyn DurableLog, number: u64) {
    let (end, value) = (10 * number, |offset| format!("record {offset}"));
    let first = Some(3).filter(|_| number > 0);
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
    let engine = Engine::open(Config { data_dir: dir.join("local"), ..small_engine() }).unwrap();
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

/// Runs a round in a child process, which ends by `kill -9`.
fn killed_round(dir: &Path, number: u64) {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]).env(ROUND, number.to_string());
    let ended = child.current_dir(dir).output().unwrap();
    assert_eq!(ended.status.signal(), Some(9), "{}", String::from_utf8_lossy(&ended.stdout));
}

fn tar(dir: &Path, action: &str, archive: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--owner=0", "--group=0", action]).arg(archive).arg(".").current_dir(dir);
    assert!(tar.status().unwrap().success(), "{tar:?}");
}

#[test]
fn the_cursors_of_each_release_open_and_advance() {
    if let Ok(number) = std::env::var(ROUND) {
        let kill = || _ = Command::new("sh").args(["-c", "kill -9 $PPID"]).status();
        return round(Path::new("."), number.parse().unwrap(), kill);
    }
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/released");
    if let Some(name) = std::env::var_os("THALWEG_RELEASE") {
        let (dir, archive) = (tempfile::tempdir().unwrap(), releases.join(name).join(ARCHIVE));
        assert!(!archive.exists(), "the data of a release never changes");
        killed_round(dir.path(), 0);
        tar(dir.path(), "-cJf", &archive);
    }
    let archives = releases.read_dir().unwrap().map(|release| release.unwrap().path().join(ARCHIVE));
    let archives = Vec::from_iter(archives.filter(|archive| archive.exists()));
    assert!(!archives.is_empty());
    for archive in archives {
        let dir = tempfile::tempdir().unwrap();
        tar(dir.path(), "-xJf", &archive);
        round(dir.path(), 1, || ());
        killed_round(dir.path(), 2);
        round(dir.path(), 3, || ());
    }
}
