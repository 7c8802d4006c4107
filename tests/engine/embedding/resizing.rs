//! Readers in other processes and backups, beside a program whose WAL grows in each run and shrinks at its
//! close. `engine/src/api/tests/resizing.rs` has the same on a simulated disk.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use thalweg::internal::inspect::verify;
use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::{Config, Engine, LogView, ReadFrom, SharedReader};
use thalweg_tests::Directory;

const RUNS: u64 = 4;
/// So many outgrow the space that a close keeps.
const RECORDS: u64 = 8;

fn value(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(12_000)
}

/// The WAL files and their lengths. A segment has the same kind of name, and ends with a trailer.
fn wal_files(dir: &Path) -> Vec<(PathBuf, u64)> {
    let paths = fs::read_dir(dir.join("shard-0")).unwrap().map(|entry| entry.unwrap().path());
    let as_wal = |path: PathBuf| {
        let bytes = fs::read(&path).ok()?;
        let is_segment = Trailer::read(bytes.last_chunk::<TRAILER_BYTES>()?).is_ok();
        (!is_segment).then_some((path, bytes.len() as u64))
    };
    paths.filter(|path| path.extension().is_some_and(|it| it == "log")).filter_map(as_wal).collect()
}

fn wal_bytes(dir: &Path) -> u64 {
    wal_files(dir).iter().map(|(_, len)| len).sum()
}

fn open(dir: &Path) -> Engine {
    let mut config = Config::new(dir);
    (config.threads.pin, config.threads.poll_us) = (false, 0);
    Engine::open(config).unwrap()
}

/// Appends and closes. A backup starts halfway, and must have at least what was acknowledged by then.
fn run(dir: &Path, backup: &Path, first: u64) {
    let (engine, half) = (open(dir), first + RECORDS / 2);
    let (p, opened) = (engine.partition("p").unwrap(), wal_bytes(dir));
    (first..half).for_each(|offset| _ = p.append(value(offset)).wait().unwrap());
    let running = engine.backup(backup);
    (half..first + RECORDS).for_each(|offset| _ = p.append(value(offset)).wait().unwrap());
    running.wait().unwrap();
    let grown = wal_bytes(dir);
    engine.close().unwrap();
    let closed = wal_bytes(dir);
    assert!(opened < grown && closed < grown, "{opened}, {grown} and {closed} B");

    assert!(verify(backup, &mut |_| ()).unwrap().is_clean());
    let records = SharedReader::open(backup, "p", ReadFrom::Earliest).unwrap().to_end().records();
    let values = Vec::from_iter(records.map(|it| it.unwrap().1.value.unwrap()));
    assert!(values.len() as u64 >= half && (0..).zip(values).all(|(at, found)| found == value(at)));
}

#[test]
fn readers_and_backups_follow_a_wal_that_grows_and_shrinks() {
    let directory = Directory::new();
    let (dir, backup) = (&directory.path(), &directory.path().with_file_name("backup"));
    let engine = open(dir);
    engine.create("p", Default::default()).unwrap();
    engine.close().unwrap();
    let mut follower = SharedReader::open(dir, "p", ReadFrom::Earliest).unwrap();
    let (view, mut next) = (LogView::open(dir).unwrap(), 0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..RUNS).for_each(|nth| run(dir, backup, nth * RECORDS)));
        while !writer.is_finished() {
            view.refresh().unwrap();
            assert!(LogView::open(dir).unwrap().describe("p").unwrap().flushed.0 >= next);
            while let Some(batch) = follower.try_next().unwrap() {
                assert_eq!(batch.base_offset().0, next);
                next = batch.end_offset().0;
            }
        }
    });
    while next < RUNS * RECORDS {
        next = follower.next().unwrap().unwrap().end_offset().0;
    }
    view.refresh().unwrap();
    assert_eq!(view.describe("p").unwrap().flushed.0, next);

    // The backup is a log of its own, which grows in turn.
    let engine = open(backup);
    let p = engine.partition("p").unwrap();
    (0..RECORDS).for_each(|offset| _ = p.append(value(offset)).wait().unwrap());
    engine.close().unwrap();

    let files = wal_files(dir);
    assert!(files.len() >= 2, "{files:?}");
    for (path, len) in files {
        let file = File::options().write(true).open(&path).unwrap();
        file.set_len(len - 4096).unwrap();
        assert!(LogView::open(dir).and_then(|view| view.describe("p")).is_err(), "{path:?} is accepted");
        file.set_len(len).unwrap();
    }
}
