//! Restores, and what tells a restored directory from its original.

use std::ops::ControlFlow;

use thalweg::RestoreError;

use super::corruption::corrupt;
use super::*;

/// As `cp -a from/. to`.
fn copy_over(from: &Path, to: &Path) {
    for (path, bytes) in files(from) {
        let path = to.join(path.strip_prefix(from).unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn a_restore_fills_only_an_empty_directory_and_only_with_an_intact_backup() {
    let root = Directory::new();
    let at = |name| root.path().join(name);
    let engine = open(&at("log"));
    let end = fill(&engine);
    engine.backup(at("backup")).wait().unwrap();
    engine.close().unwrap();
    fs::create_dir(at("foreign")).and_then(|()| fs::write(at("foreign/notes"), "mine")).unwrap();
    let before = files(&root.path());
    for (from, to) in
        [("backup", "log"), ("backup", "backup"), ("backup", "foreign"), ("backup", "log/a"), ("log", "a")]
    {
        let error = thalweg::restore(at(from), at(to)).unwrap_err();
        assert!(matches!(error, RestoreError::Refused { .. }), "{from} to {to}: {error}");
    }
    assert!(files(&root.path()) == before);

    let stop = &mut |it: thalweg::BackupProgress| match it.copied_bytes {
        0 => ControlFlow::Continue(()),
        _ => ControlFlow::Break(()),
    };
    fs::create_dir_all(at("volume/lost+found")).unwrap();
    let cancelled = thalweg::internal::restore_with_progress(&at("backup"), &at("volume"), stop);
    assert!(matches!(cancelled, Err(RestoreError::Cancelled)));
    let done = thalweg::restore(at("backup"), at("volume")).unwrap();
    assert_eq!(done.copied_bytes, done.total_bytes);
    check(&at("volume"), 0..end);
    // A backup that has been opened for writing is restored with what it has gained.
    let later_end = fill(&open(&at("volume")));
    thalweg::restore(at("volume"), at("second")).unwrap();
    check(&at("second"), 0..later_end);

    let corrupt_file = corrupt(&at("backup"), 1);
    let error = thalweg::restore(at("backup"), at("third")).unwrap_err();
    assert!(matches!(&error, RestoreError::Corrupt { path, .. } if *path == corrupt_file), "{error}");
    assert!(files(&at("third")).keys().eq([&at("third/LOCK")]));
}

#[test]
fn a_backup_that_is_copied_over_a_log_does_not_open() {
    let root = Directory::new();
    let at = |name| root.path().join(name);
    let engine = open(&at("log"));
    fill(&engine);
    engine.backup(at("linked")).wait().unwrap();
    copy_over(&at("linked"), &at("backup"));
    copy_over(&at("linked"), &at("restored"));
    fill(&engine);
    engine.close().unwrap();
    // The second has descended from this very backup.
    fill(&open(&at("restored")));
    for mixed in [at("log"), at("restored")] {
        copy_over(&at("backup"), &mixed);
        for opened in [Engine::open(config(&mixed)), Engine::open_read_only(config(&mixed))] {
            let error = opened.expect_err("it opens").to_string();
            assert!(error.contains("copied over the files of a log"), "{error}");
        }
        assert!(!thalweg::internal::inspect::verify(&mixed, &mut |_| {}).unwrap().is_clean());
    }
    // As a crash in the first opening leaves it.
    fs::copy(at("backup/shard-0/MANIFEST-0000000000000000"), at("backup/shard-0/MANIFEST-0000000000000001"))
        .unwrap();
    let end = fill(&open(&at("backup")));
    check(&at("backup"), 0..end);
}

#[test]
fn a_restored_copy_and_its_original_do_not_replace_each_others_newer_backups() {
    let root = Directory::new();
    let at = |name| root.path().join(name);
    let back_up = |log: &Log, name| {
        // No two backups start in the same millisecond.
        std::thread::sleep(Duration::from_millis(2));
        log.backup(at(name)).wait().map(drop).map_err(|error| error.to_string())
    };
    let original = open(&at("original"));
    ["older", "restored", "newer"].into_iter().for_each(|name| back_up(&original, name).unwrap());
    thalweg::restore(at("restored"), at("first")).unwrap();
    copy_over(&at("restored"), &at("second"));
    let (first, second) = (open(&at("first")), open(&at("second")));
    ["older", "restored", "older"].into_iter().for_each(|name| back_up(&first, name).unwrap());
    for (log, name) in [(&first, "newer"), (&second, "newer"), (&second, "older"), (&original, "older")] {
        assert!(back_up(log, name).unwrap_err().contains("another copy of this log"), "{name}");
    }
    first.close().unwrap();
    back_up(&open(&at("first")), "older").unwrap();
    back_up(&original, "newer").unwrap();
}

#[test]
fn the_time_of_the_last_backup_survives_a_restart_but_no_restore() {
    let (log, backup) = (Directory::new(), Directory::new());
    let now_ms = || std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let (engine, before_ms) = (open(&log.path()), now_ms());
    assert_eq!(stats(&engine).last_backup_ms, 0);
    engine.backup(backup.path()).wait().unwrap();
    let shown_ms = stats(&engine).last_backup_ms;
    assert!((before_ms..=now_ms()).contains(&shown_ms));
    engine.close().unwrap();
    assert_eq!([log, backup].map(|it| stats(&open(&it.path())).last_backup_ms), [shown_ms, 0]);
}
