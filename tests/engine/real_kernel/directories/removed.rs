//! A log whose files are removed, renamed or replaced while it is open stops, and says why.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use thalweg::config::BackendSetting;
use thalweg::{AppendError, Engine, OwnedShard, PartitionConfig};

use crate::real_kernel::directories::config;

/// The first file of shard 0 whose name contains `part`.
fn file(root: &Path, part: &str) -> PathBuf {
    let paths = fs::read_dir(root.join("shard-0")).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.file_name().unwrap().to_string_lossy().contains(part)).min().unwrap()
}

fn move_away(path: &Path) {
    fs::rename(path, path.with_extension("moved")).unwrap();
}

fn replace_with_copy(path: &Path) {
    fs::copy(path, path.with_extension("copy")).unwrap();
    fs::rename(path.with_extension("copy"), path).unwrap();
}

fn replace_with_link(root: &Path) {
    move_away(root);
    std::os::unix::fs::symlink(root.parent().unwrap(), root).unwrap();
}

/// What is done to the data directory, and the words that the error has for it.
type Change = (fn(&Path), &'static str);

const CHANGES: [Change; 11] = [
    (|root| fs::remove_dir_all(root).unwrap(), "was removed"),
    (move_away, "data was removed or renamed"),
    (replace_with_link, "data was re"),
    (|root| fs::remove_dir_all(root.join("shard-0")).unwrap(), "was removed"),
    (|root| move_away(&root.join("shard-0")), "was removed or renamed"),
    (|root| move_away(&root.join("SUPERBLOCK")), "SUPERBLOCK was removed"),
    (|root| replace_with_copy(&file(root, "MANIFEST")), "was replaced"),
    (|root| fs::remove_file(file(root, ".log")).unwrap(), "0.log was removed"),
    (|root| fs::remove_file(file(root, "1.log")).unwrap(), "1.log was removed"),
    (|root| replace_with_copy(&file(root, ".log")), "0.log was replaced"),
    (|root| drop(fs::File::create(file(root, ".log")).unwrap()), "0.log was truncated"),
];

#[track_caller]
fn halted(error: &AppendError, words: &str) {
    assert!(matches!(error, AppendError::Halted { .. }) && error.to_string().contains(words), "{error}");
}

fn append_until_halted((change, words): Change, backend: BackendSetting) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(&dir.path().join("data"), 1);
    config.threads.backend = backend;
    // The other background jobs must not be what finds it.
    config.segment.check_interval_ms = 3_600_000;
    let engine = Engine::open(config.clone()).unwrap();
    let p = engine.create("p", PartitionConfig::default()).unwrap();
    change(&config.data_dir);
    let start = Instant::now();
    let error = loop {
        if let Err(error) = p.append("record").wait() {
            break error;
        }
        assert!(start.elapsed() < Duration::from_secs(120), "still acknowledging: {words}");
        std::thread::sleep(Duration::from_millis(100));
    };
    halted(&error, words);
    assert_eq!(engine.close(), Err(error));
}

#[test]
fn appends_stop_when_a_file_or_folder_is_gone() {
    for backend in [BackendSetting::Auto, BackendSetting::Blocking] {
        std::thread::scope(|scope| {
            for change in CHANGES {
                scope.spawn(move || append_until_halted(change, backend));
            }
        });
    }
}

#[test]
fn close_reports_it_at_once() {
    for (change, words) in CHANGES {
        let dir = tempfile::tempdir().unwrap();
        let config = config(&dir.path().join("data"), 1);
        let shard = OwnedShard::open(config.clone()).unwrap();
        change(&config.data_dir);
        halted(&shard.close().unwrap_err(), words);
    }
}
