//! Online backups on real files. `simulated/random_faults/backups/` has the races and the crashes.

mod corruption;
mod restore;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use thalweg::{
    AppendError, BackupError, Config, Engine, Log, Offset, OwnedShard, Partition, ReadFrom, Record,
    ShardStats,
};
use thalweg_tests::{Directory, not_run, small};

/// So many fill three WAL files, densely enough to promote them.
const RECORDS: u64 = 60;

fn config(path: &Path) -> Config {
    let mut config = small().with_data_dir(path);
    // No merges, so that a segment stays as it is until it is trimmed.
    (config.segment.run_bytes_min, config.segment.merge_fan_in) = (1, 64);
    config
}

fn open(path: &Path) -> Engine {
    Engine::open(config(path)).unwrap()
}

fn partition(log: &Log, name: &str) -> Partition {
    log.open_or_create(name, Default::default()).unwrap()
}

fn value(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(3500)
}

fn stats(log: &Log) -> ShardStats {
    log.stats(0).wait().unwrap()
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !is_done() {
        assert!(begin.elapsed() < Duration::from_secs(60), "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Appends to `p`, waits until the full files are sealed, and returns the end.
fn fill(log: &Log) -> u64 {
    let p = partition(log, "p");
    let start = p.describe().wait().unwrap().log_end.0;
    let tickets = Vec::from_iter((start..start + RECORDS).map(|offset| p.append(Record::new(value(offset)))));
    tickets.into_iter().for_each(|ticket| _ = ticket.wait().unwrap());
    wait_until("sealing", || stats(log).unsealed_bytes <= small().wal.file_bytes);
    start + RECORDS
}

/// Removes all records, until segments have been recycled as WAL files.
fn churn(log: &Log) {
    let before = stats(log).files_recycled;
    wait_until("recycling", || {
        partition(log, "p").trim(Offset(fill(log))).wait().unwrap();
        stats(log).files_recycled > before + 1
    });
}

#[track_caller]
fn check(path: &Path, offsets: std::ops::Range<u64>) {
    let report = thalweg::internal::inspect::verify(path, &mut |_| {}).unwrap();
    assert!(report.is_clean(), "{:?}", report.damage);
    let engine = Engine::open_read_only(config(path)).unwrap();
    let records = engine.partition("p").unwrap().read(ReadFrom::Earliest).to_end().records();
    assert!(records.map(|it| it.unwrap().1.value.unwrap()).eq(offsets.map(value)));
}

/// All files below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        match fs::read(&path) {
            Ok(bytes) => _ = all.insert(path, bytes),
            // A running log has renamed or deleted the file since the listing.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return files(dir),
            Err(_) => all.extend(files(&path)),
        }
    }
    all
}

/// A file system of 8 MiB.
struct SmallDisk(Directory);

impl SmallDisk {
    fn mount() -> Option<SmallDisk> {
        let directory = Directory::new();
        fs::create_dir(directory.path()).unwrap();
        let mounted = mount("tmpfs", directory.path(), "tmpfs", MountFlags::empty(), c"size=8m");
        mounted.inspect_err(|error| not_run("backups on a mounted tmpfs", error)).ok()?;
        Some(SmallDisk(directory))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn leave_free(&self, bytes: u64) {
        let stat = rustix::fs::statvfs(self.0.path()).unwrap();
        // The log may take some of it meanwhile.
        let _ = fs::write(self.path("filler"), vec![1; (stat.f_bavail * stat.f_frsize - bytes) as usize]);
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount(self.0.path(), UnmountFlags::DETACH);
    }
}

#[test]
fn neither_directory_recycles_a_segment_that_it_shares_with_the_other() {
    let (log, backup, second) = (Directory::new(), Directory::new(), Directory::new());
    let engine = open(&log.path());
    let end = fill(&engine);
    for target in [&backup, &second] {
        let done = engine.backup(target.path()).wait().unwrap();
        assert!(done.linked_bytes > done.copied_bytes && stats(&engine).files_promoted > 0, "{done:?}");
    }
    assert!(!engine.is_from_backup());
    engine.close().unwrap();
    churn(&open(&second.path()));
    check(&log.path(), 0..end);
    churn(&open(&log.path()));
    check(&backup.path(), 0..end);
    assert!(open(&backup.path()).is_from_backup());
}

#[test]
fn a_large_linked_segment_is_removed_without_truncating_it() {
    let (log, backup) = (Directory::new(), Directory::new());
    let mut config = thalweg::internal::with_full_wal(config(&log.path()));
    (config.wal.file_bytes, config.segment.promote_partitions_max) = (3 << 19, 0);
    let engine = Engine::open(config).unwrap();
    fill(&engine);
    assert!(engine.backup(backup.path()).wait().unwrap().linked_bytes > 1 << 20);
    let before = files(&backup.path());
    engine.delete("p").unwrap();
    wait_until("the removal", || stats(&engine).segments_removed > 0);
    assert!(files(&backup.path()) == before);
}

#[test]
fn a_full_disk_punches_only_the_segments_that_no_backup_shares() {
    let Some(disk) = SmallDisk::mount() else { return };
    let engine = open(&disk.path("log"));
    let (p, doomed) = (partition(&engine, "p"), partition(&engine, "doomed"));
    let append = |offsets: std::ops::Range<u64>| {
        for (offset, to) in offsets.flat_map(|offset| [(offset, &p), (offset, &doomed)]) {
            to.append_blocking(Record::new(value(offset))).unwrap();
        }
        wait_until("sealing", || stats(&engine).unsealed_bytes <= small().wal.file_bytes);
    };
    append(0..20);
    assert!(engine.backup(disk.path("backup")).wait().unwrap().linked_bytes > 0);
    append(20..32);
    let (before, bytes) = (files(&disk.path("backup")), stats(&engine).segment_bytes);
    disk.leave_free(0);
    engine.delete("doomed").unwrap();
    wait_until("the holes", || stats(&engine).segment_bytes < bytes && stats(&engine).background_jobs == 0);
    assert!(files(&disk.path("backup")) == before);
}

#[test]
fn another_file_system_gets_only_new_segments_and_keeps_its_backup_when_it_is_full() {
    let (Some(disk), log) = (SmallDisk::mount(), Directory::new()) else { return };
    let (engine, target) = (open(&log.path()), disk.path("backup"));
    let refused = engine.backup(disk.0.path()).wait().unwrap_err();
    assert!(refused.to_string().contains("mount point"), "{refused}");
    let end = fill(&engine);
    let first = engine.backup(&target).wait().unwrap();
    assert_eq!(first.copied_bytes, first.total_bytes);
    // The log may still seal a file at any moment, so only the backup knows which segments it has got.
    let sealed_bytes = stats(&Engine::open_read_only(config(&target)).unwrap()).segment_bytes;
    assert!(sealed_bytes >= 2 * small().wal.file_bytes, "{sealed_bytes}");

    let new_end = fill(&engine);
    disk.leave_free(600 << 10);
    let before = files(&disk.0.path());
    let error = engine.backup(&target).wait().unwrap_err();
    assert!(error.to_string().contains("No space left"), "{error}");
    assert!(files(&disk.0.path()) == before);
    check(&target, 0..end);

    fs::remove_file(disk.path("filler")).unwrap();
    let second = engine.backup(&target).wait().unwrap();
    assert_eq!((second.reused_bytes, second.done_bytes()), (sealed_bytes, second.total_bytes));
    check(&target, 0..new_end);

    churn(&engine);
    let end = fill(&engine);
    engine.backup(&target).wait().unwrap();
    check(&target, end - RECORDS..end);

    let restored = Directory::new();
    engine.backup(restored.path()).wait().unwrap();
    assert!(open(&restored.path()).backup(&target).wait().unwrap().reused_bytes > 0);
    check(&target, end - RECORDS..end);
}

#[test]
fn an_interrupted_backup_leaves_the_previous_one_and_nothing_else() {
    let (log, backup) = (Directory::new(), Directory::new());
    let (target, staging) = (backup.path(), backup.path().with_extension("thalweg-partial"));
    let end = fill(&open(&log.path()));
    let mut shard = OwnedShard::open(config(&log.path())).unwrap();
    let handle = shard.log().clone();
    // As a killed process leaves it.
    fs::create_dir_all(staging.join("shard-0")).unwrap();
    fs::write(staging.join("shard-0/0000000000000000.log"), "torn").unwrap();
    assert!(Engine::open(config(&staging)).is_err());
    shard.block_on(handle.backup(&target)).unwrap();
    let before = files(&target);

    // A backup cannot complete while the shard is not turned.
    let start = || {
        let started = handle.backup(&target);
        wait_until("the start", || staging.exists());
        started
    };
    drop(start());
    wait_until("the cleanup", || !staging.exists());
    let cancelled = start();
    cancelled.cancel();
    assert!(matches!(shard.block_on(cancelled), Err(BackupError::Cancelled)));
    let closed = start();
    shard.close().unwrap();
    wait_until("the end", || closed.is_ready());
    assert!(matches!(closed.wait(), Err(BackupError::Log(AppendError::Closed))));
    assert!(files(&target) == before && !staging.exists());
    check(&target, 0..end);
}

#[test]
fn atomic_appends_across_shards_are_whole_in_every_backup() {
    let log = Directory::new();
    let engine = Engine::open(config(&log.path()).with_shards(2)).unwrap();
    let both = ["a", "b"].map(|name| partition(&engine, name));
    assert_ne!(both[0].shard(), both[1].shard());
    let append = || engine.append_atomic(both.iter().map(|it| (it.clone(), "x".into())).collect());
    for target in [(); 5].map(|()| Directory::new()) {
        let acked = append().wait().unwrap()[0].base_offset;
        let backup = engine.backup(target.path());
        while !backup.is_ready() {
            [append(), append()].into_iter().for_each(|ticket| _ = ticket.wait().unwrap());
        }
        backup.wait().unwrap();
        let copy = open(&target.path());
        let [a, b] = ["a", "b"].map(|name| partition(&copy, name).append_blocking("y").unwrap().base_offset);
        assert!(a == b && a > acked, "{a} and {b} after {acked}");
    }
}

#[test]
fn a_replica_keeps_its_epochs_and_its_sealed_truncation() {
    let (log, backup) = (Directory::new(), Directory::new());
    let engine = open(&log.path());
    let replica = engine.create_replica("p", Default::default(), None).wait().unwrap();
    for epoch in [1, 2].map(thalweg::LeaderEpoch) {
        let start = if epoch.0 == 1 { 0 } else { 5 };
        replica.truncate(epoch, Offset(start)).wait().unwrap();
        for offset in start..RECORDS {
            replica.write(epoch).append(Record::new(value(offset))).submit().wait().unwrap();
        }
        wait_until("sealing", || stats(&engine).unsealed_bytes <= small().wal.file_bytes);
    }
    engine.backup(backup.path()).wait().unwrap();
    let copy = open(&backup.path());
    let restored = partition(&copy, "p").as_replica().unwrap();
    assert_eq!(restored.describe().wait().unwrap().epochs, replica.describe().wait().unwrap().epochs);
    restored.set_high_watermark(Offset(RECORDS)).wait().unwrap();
    let epochs =
        restored.partition().read(ReadFrom::Earliest).to_end().map(|it| it.unwrap().header().leader_epoch.0);
    assert!(epochs.eq((0..RECORDS).map(|offset| if offset < 5 { 1 } else { 2 })));
    let [original, copied] = [log.path(), backup.path()].map(|dir| fs::read(dir.join("SUPERBLOCK")).unwrap());
    assert_eq!(original, copied);
}

#[test]
fn only_an_empty_directory_or_an_unused_backup_of_the_same_log_is_replaced() {
    let root = Directory::new();
    let at = |name| root.path().join(name);
    let (engine, other) = (open(&at("log")), open(&at("other")));
    other.backup(at("of-other")).wait().unwrap();
    for name in ["log", "other"] {
        assert!(matches!(engine.backup(at(name)).wait(), Err(BackupError::Lock(_))));
    }
    other.close().unwrap();
    ["used", "annotated"].into_iter().for_each(|name| _ = engine.backup(at(name)).wait().unwrap());
    fill(&open(&at("used")));
    ["foreign", "empty"].into_iter().for_each(|name| fs::create_dir(at(name)).unwrap());
    ["foreign/notes", "annotated/notes"].into_iter().for_each(|name| fs::write(at(name), "mine").unwrap());
    engine.backup(at("moved")).wait().unwrap();
    fs::rename(at("moved"), at("foreign.thalweg-previous")).unwrap();
    for (name, reason) in [
        ("other", "neither empty nor a backup"),
        ("foreign", "neither empty nor a backup"),
        ("of-other", "another log"),
        ("used", "opened for writing"),
        ("annotated", "\"notes\""),
    ] {
        let (before, error) = (files(&at(name)), engine.backup(at(name)).wait().unwrap_err());
        assert!(error.to_string().contains(reason), "{error}");
        assert!(files(&at(name)) == before && !at(name).with_extension("thalweg-partial").exists(), "{name}");
    }
    assert!(at("foreign.thalweg-previous/SUPERBLOCK").exists(), "it may be the only backup");
    for name in ["foreign/notes", "used.thalweg-partial", "log/FORMATTING"] {
        assert!(matches!(engine.backup(at(name)).wait(), Err(BackupError::Target { .. })));
    }

    fs::set_permissions(at("empty"), fs::Permissions::from_mode(0o700)).unwrap();
    std::os::unix::fs::symlink(at("empty"), at("link")).unwrap();
    let end = fill(&engine);
    [engine.backup(at("link")), engine.backup(at("empty/"))]
        .into_iter()
        .for_each(|it| _ = it.wait().unwrap());
    check(&at("link"), 0..end);
    assert!(at("link").is_symlink() && at("empty").metadata().unwrap().permissions().mode() & 0o777 == 0o700);
    let read_only = Engine::open_read_only(config(&at("empty"))).unwrap();
    assert!(matches!(read_only.backup(at("new")).wait(), Err(BackupError::Unsupported)));
}
