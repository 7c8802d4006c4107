//! Data directories as backups and operators leave them: read-only, sparse, or with other files in them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use thalweg::internal::inspect::{repair, verify};
use thalweg::{AppendError, Config, ControlError, Engine, Offset, OpenError, OwnedShard, PartitionConfig};
use thalweg_io::BLOCK;
use thalweg_tests::files::groups;

use crate::afterwards::directory_keeps_working;
use crate::real_kernel::directories::{config, copy_when_idle, values};

/// Everything below `dir`, with its time of modification and a checksum.
fn snapshot(dir: &Path) -> BTreeMap<PathBuf, (SystemTime, u32)> {
    let mut all = BTreeMap::new();
    let crc = fs::read(dir).map_or(0, |bytes| crc32c::crc32c(&bytes));
    all.insert(dir.to_owned(), (fs::metadata(dir).unwrap().modified().unwrap(), crc));
    for entry in fs::read_dir(dir).into_iter().flatten() {
        all.extend(snapshot(&entry.unwrap().path()));
    }
    all
}

/// Appends `count` records of `bytes` each to the partition `p`, and returns them.
fn write(config: &Config, count: usize, bytes: usize) -> Vec<String> {
    let engine = Engine::open(config.clone()).unwrap();
    let p = engine.create("p", PartitionConfig::default()).unwrap();
    let records: Vec<_> = (0..count).map(|n| format!("{n:0>bytes$}")).collect();
    records.iter().for_each(|record| drop(p.append(record.clone())));
    engine.close().unwrap();
    records
}

fn read(engine: &Engine) -> Vec<String> {
    values(&engine.partition("p").unwrap())
}

#[test]
fn a_read_only_open_reads_everything_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path(), 2);
    let records = write(&config, 500, 20_000);
    fs::remove_file(dir.path().join("LOCK")).unwrap();
    let before = snapshot(dir.path());
    let readers = [(); 2].map(|()| Engine::open_read_only(config.clone()).unwrap());
    assert!(verify(dir.path(), &mut |_| ()).unwrap().is_clean());
    assert!(repair(dir.path(), false).unwrap().repairs.is_empty());
    for engine in readers {
        assert!(engine.recovery()[0].segments > 0);
        assert!(read(&engine) == records);
        let p = engine.partition("p").unwrap();
        assert_eq!(p.append("refused").wait(), Err(AppendError::ReadOnly));
        assert_eq!(p.trim(Offset(1)).wait(), Err(ControlError::Append(AppendError::ReadOnly)));
        assert_eq!(engine.create("q", PartitionConfig::default()).err(), Some(AppendError::ReadOnly.into()));
        assert_eq!(engine.delete("p"), Err(AppendError::ReadOnly.into()));
        engine.close().unwrap();
    }
    assert_eq!(snapshot(dir.path()), before);
}

#[test]
fn a_read_only_open_leaves_an_unfinished_write_on_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let live = tempfile::tempdir().unwrap();
    let mut writing = config(live.path(), 1);
    writing.wal.idle_marker_delay_us = u32::MAX; // nothing proves that the last group was durable
    let engine = Engine::open(writing).unwrap();
    let p = engine.create("p", PartitionConfig::default()).unwrap();
    let records = vec!["whole".to_owned()];
    for record in ["whole".to_owned(), "torn".repeat(BLOCK)] {
        p.append(record).wait().unwrap();
    }
    copy_when_idle(&engine, live.path(), dir.path());
    engine.close().unwrap();
    let config = config(dir.path(), 1);
    let wal = dir.path().join("shard-0/0000000000000000.log");
    let end = groups(&fs::read(&wal).unwrap()).last().unwrap().end - 2 * BLOCK;
    fs::File::options().write(true).open(&wal).unwrap().write_all_at(&[0; 512], end as u64).unwrap();
    fs::write(dir.path().join("shard-0/0000000000000009.tmp"), "half a segment").unwrap();
    let before = snapshot(dir.path());
    let engine = Engine::open_read_only(config.clone()).unwrap();
    let dropped = engine.recovery()[0].dropped.clone();
    assert!(dropped.is_some());
    assert_eq!(read(&engine), records);
    engine.close().unwrap();
    assert_eq!(snapshot(dir.path()), before);
    let engine = Engine::open(config.clone()).unwrap();
    assert_eq!((&engine.recovery()[0].dropped, read(&engine)), (&dropped, records));
    engine.close().unwrap();
    directory_keeps_working(OwnedShard::open(config.clone()).unwrap(), &[], &config);
}

#[test]
fn a_read_only_open_makes_no_directory() {
    let dir = tempfile::tempdir().unwrap();
    for path in [dir.path().to_owned(), dir.path().join("missing")] {
        let error = Engine::open_read_only(config(&path, 1)).err().unwrap();
        assert!(matches!(error, OpenError::Io { .. }), "{error}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn files_that_the_engine_did_not_write_stay() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let shard = dir.path().join("shard-0");
    fs::create_dir_all(shard.join("quarantine")).unwrap();
    fs::write(dir.path().join("FORMATTING"), "").unwrap();
    let names = [
        "../notes.tmp",
        "notes.tmp",
        "0000000000000000.log.tmp",
        "00000000000000FF.log",
        "+00000000000000f.log",
        "MANIFEST-0",
        "MANIFEST-2024",
        "MANIFEST-backup.tmp",
        "quarantine/0-notes",
    ];
    names.iter().for_each(|name| fs::write(shard.join(name), "mine").unwrap());
    fs::create_dir(shard.join("folder.tmp")).unwrap();
    std::os::unix::fs::symlink("loop", shard.join("loop")).unwrap();
    let config = config(dir.path(), 1);
    let records = write(&config, 10, 10);
    write(&super::config(other.path(), 1), 1, 10);
    fs::copy(other.path().join("shard-0/0000000000000000.log"), shard.join("00000000000000aa.log")).unwrap();
    // Newer files without an identity, more than quarantine keeps.
    for n in 0..6 {
        let file = fs::File::create(
            shard.join(format!("quarantine/999999999999{n}-unknown-000000000000000{n}.log")),
        );
        file.unwrap().set_len(20 << 20).unwrap();
    }
    assert_eq!(read(&Engine::open(config.clone()).unwrap()), records);
    let report = verify(dir.path(), &mut |_| ()).unwrap();
    assert!(report.is_clean() && report.unfinished.is_empty(), "{report:?}");
    for name in names {
        assert_eq!(fs::read(shard.join(name)).ok().as_deref(), Some(&b"mine"[..]), "{name}");
    }
    assert!(shard.join("folder.tmp").is_dir() && shard.join("loop").is_symlink());
    let kept: Vec<_> =
        fs::read_dir(shard.join("quarantine")).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(kept.iter().any(|path| path.to_string_lossy().ends_with("aa.log")), "{kept:?}");
    assert_eq!(kept.len(), 5 + 2, "{kept:?}");
    directory_keeps_working(OwnedShard::open(config.clone()).unwrap(), &[], &config);
}

#[test]
fn a_sparse_copy_gets_its_wal_preallocated_again() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path(), 1);
    let records = write(&config, 10, 10);
    let files = [0, 1].map(|n| dir.path().join(format!("shard-0/000000000000000{n}.log")));
    let allocated = |path: &PathBuf| fs::metadata(path).unwrap().blocks() * 512;
    for path in &files {
        let bytes = fs::read(path).unwrap();
        let file = fs::File::create(path).unwrap();
        file.set_len(bytes.len() as u64).unwrap();
        let written = bytes.chunks(BLOCK).enumerate().filter(|(_, block)| **block != [0; BLOCK]);
        written.for_each(|(at, block)| file.write_all_at(block, (at * BLOCK) as u64).unwrap());
        assert!(allocated(path) < bytes.len() as u64 / 2);
    }
    assert_eq!(read(&Engine::open(config.clone()).unwrap()), records);
    assert!(files.iter().all(|path| allocated(path) >= fs::metadata(path).unwrap().len()));
    assert_eq!(read(&Engine::open(config.clone()).unwrap()), records);
    directory_keeps_working(OwnedShard::open(config.clone()).unwrap(), &[], &config);
}
