//! A backup never publishes corruption.

use std::os::unix::fs::FileExt;

use super::*;

/// Changes one byte of a record's value in place, and returns its file.
pub(super) fn corrupt(dir: &Path, offset: u64) -> PathBuf {
    let (value, all) = (value(offset), files(dir));
    let find = |bytes: &[u8]| {
        bytes.as_chunks::<2048>().0.iter().position(|it| (0..8).any(|at| *it == value[at..][..2048]))
    };
    let (chunk, path) =
        all.into_iter().find_map(|(path, bytes)| Some((find(&bytes)?, path))).expect("it is stored");
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"!", chunk as u64 * 2048).and_then(|()| file.sync_all()).unwrap();
    path
}

#[track_caller]
fn check_refused(log: &Log, target: &Path, corrupt_file: &Path) {
    let (before, last_ms) = (files(target), stats(log).last_backup_ms);
    let error = log.backup(target).wait().unwrap_err();
    assert!(matches!(&error, BackupError::Corrupt { path, .. } if path == corrupt_file), "{error}");
    assert!(files(target) == before && stats(log).last_backup_ms == last_ms);
}

#[test]
fn corruption_in_the_wal_fails_a_backup_and_keeps_the_previous_one() {
    let (log, backup) = (Directory::new(), Directory::new());
    let engine = open(&log.path());
    let append = |offset| partition(&engine, "p").append_blocking(Record::new(value(offset))).unwrap();
    (0..3).for_each(|offset| _ = append(offset));
    engine.backup(backup.path()).wait().unwrap();
    append(3);
    check_refused(&engine, &backup.path(), &corrupt(&log.path(), 3));
    check(&backup.path(), 0..3);
}

#[test]
fn a_corrupt_segment_is_not_linked_into_a_backup() {
    let (log, backup, copy) = (Directory::new(), Directory::new(), Directory::new());
    let engine = open(&log.path());
    let end = fill(&engine);
    engine.backup(backup.path()).wait().unwrap();
    // It is on the log's file system, but shares no file with it.
    thalweg::restore(backup.path(), copy.path()).unwrap();
    check_refused(&engine, &backup.path(), &corrupt(&log.path(), 1));
    assert!(engine.backup(copy.path()).wait().unwrap().reused_bytes > 0);
    check(&copy.path(), 0..end);

    fill(&engine);
    check_refused(&engine, &copy.path(), &corrupt(&log.path(), end + 25));
}

#[test]
fn a_repair_that_gives_up_records_protects_the_backup_that_has_them() {
    let [log, linked, backup, later] = std::array::from_fn(|_| Directory::new());
    let engine = open(&log.path());
    let end = fill(&engine);
    engine.backup(linked.path()).wait().unwrap();
    thalweg::restore(linked.path(), backup.path()).unwrap();
    check_refused(&engine, &linked.path(), &corrupt(&log.path(), 1));
    wait_until("the scrub of that segment", || stats(&engine).corruptions > 0);
    drop(engine);
    assert!(!thalweg::internal::inspect::repair(&log.path(), true).unwrap().is_lossless());

    let engine = open(&log.path());
    let error = engine.backup(backup.path()).wait().unwrap_err();
    assert!(error.to_string().contains("a repair of the log has given up"), "{error}");
    check(&backup.path(), 0..end);
    (0..2).for_each(|_| _ = engine.backup(later.path()).wait().unwrap());
}

#[test]
fn a_backup_on_another_disk_takes_each_segment_from_the_side_that_is_intact() {
    let (Some(disk), log) = (SmallDisk::mount(), Directory::new()) else { return };
    let (engine, target) = (open(&log.path()), disk.path("backup"));
    let end = fill(&engine);
    engine.backup(&target).wait().unwrap();
    let (in_log, in_backup) = (corrupt(&log.path(), 1), corrupt(&target, 25));
    assert_ne!(in_log.file_name(), in_backup.file_name());
    fs::File::options().write(true).open(&in_log).unwrap().set_len(8192).unwrap();
    engine.backup(&target).wait().unwrap();
    check(&target, 0..end);
    fs::remove_file(in_log).unwrap();
    engine.backup(&target).wait().unwrap();
    check(&target, 0..end);

    corrupt(&target, 25);
    check_refused(&engine, &target, &corrupt(&log.path(), 25));
}

#[test]
fn punched_holes_are_no_corruption() {
    let (Some(disk), backup, restored) = (SmallDisk::mount(), Directory::new(), Directory::new()) else {
        return;
    };
    let engine = open(&disk.path("log"));
    let (p, doomed) = (partition(&engine, "p"), partition(&engine, "doomed"));
    for (offset, to) in (0..32).flat_map(|offset| [(offset, &p), (offset, &doomed)]) {
        to.append_blocking(Record::new(value(offset))).unwrap();
    }
    wait_until("sealing", || stats(&engine).unsealed_bytes <= small().wal.file_bytes);
    let bytes = stats(&engine).segment_bytes;
    disk.leave_free(0);
    engine.delete("doomed").unwrap();
    wait_until("the holes", || stats(&engine).segment_bytes < bytes);
    wait_until("a backup", || match engine.backup(backup.path()).wait() {
        Err(BackupError::Log(AppendError::OutOfSpace { .. })) => false,
        result => result.map(|_| true).unwrap(),
    });
    thalweg::restore(backup.path(), restored.path()).unwrap();
    check(&restored.path(), 0..32);
}
