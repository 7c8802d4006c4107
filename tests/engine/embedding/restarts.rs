//! One reader outlives writers that stop, are killed and restart, with and without a ring.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use thalweg::{
    AttachError, BatchView, Config, Engine, FetchError, Offset, OwnedShard, ReadFrom, ReadLevel, SharedReader,
};
use thalweg_tests::{Directory, small};

use super::shared::{open_small_files, write_and_recycle};

const DIRECTORY: &str = "THALWEG_WRITER_DIRECTORY";
const ROUND: &str = "THALWEG_WRITER_ROUND";
/// The test keeps all records in memory.
const ROUNDS_MAX: u64 = 21;

fn open(directory: &Directory) -> SharedReader {
    SharedReader::open(directory.path(), "p", ReadFrom::Earliest).unwrap()
}

fn values(batch: &BatchView) -> Vec<Vec<u8>> {
    batch.records().map(|record| record.unwrap().value().unwrap().to_vec()).collect()
}

fn read_to(reader: &mut SharedReader, end: u64) -> Result<Vec<Vec<u8>>, AttachError> {
    let (mut read, timeout) = (Vec::new(), Instant::now() + Duration::from_secs(60));
    while SharedReader::position(reader) < Offset(end) {
        assert!(Instant::now() < timeout, "{reader:?} does not reach {end}");
        match reader.try_next()? {
            Some(batch) => read.extend(values(&batch)),
            None => std::thread::sleep(Duration::from_micros(200)),
        }
    }
    Ok(read)
}

/// Starts a writer, which appends `count` records to `p`.
fn write(directory: &Directory, count: usize) -> Engine {
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let p = engine.open_or_create("p", Default::default()).unwrap();
    (0..count).for_each(|_| _ = p.append("record").wait().unwrap());
    engine
}

fn run(program: &str, options: &[&str], paths: &[&Path]) {
    assert!(Command::new(program).args(options).args(paths).status().unwrap().success());
}

/// Appends until it is killed or its output is closed, and prints each acknowledged end of `p`.
fn be_writer(directory: &str, round: u64) {
    let engine = Engine::open(small().with_data_dir(directory).with_shards(2)).unwrap();
    if round % 3 == 1 {
        engine.share_tail(0).unwrap();
    }
    let [p, q] = ["p", "q"].map(|name| engine.partition(name).unwrap());
    for n in 0..2000 {
        let value = format!("{round} {n} ").repeat(500);
        let both = engine.append_atomic(vec![(p.clone(), value.clone().into()), (q.clone(), "part".into())]);
        let end = p.append(value).wait().unwrap().end_offset();
        both.wait().unwrap();
        println!("\nend {end}");
    }
}

#[test]
fn a_reader_gets_each_record_once_through_kills() {
    const TEST: &str = "embedding::restarts::a_reader_gets_each_record_once_through_kills";
    if let Ok(directory) = std::env::var(DIRECTORY) {
        return be_writer(&directory, std::env::var(ROUND).unwrap().parse().unwrap());
    }
    let directory = Directory::new();
    let config = small().with_data_dir(directory.path()).with_shards(2);
    let engine = Engine::open(config.clone()).unwrap();
    let [q, p] = ["q", "p"].map(|name| engine.create(name, Default::default()).unwrap());
    assert_ne!(p.shard(), q.shard());
    engine.close().unwrap();
    let (mut reader, mut read) = (open(&directory), Vec::new());
    let rounds: u64 = std::env::var("THALWEG_READER_FAULTS").map_or(10, |it| it.parse().unwrap());
    for round in 0..rounds.min(ROUNDS_MAX) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "--nocapture", TEST]).stdout(Stdio::piped());
        let mut writer =
            command.env(DIRECTORY, directory.path()).env(ROUND, round.to_string()).spawn().unwrap();
        let lines = BufReader::new(writer.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut ends = lines.filter_map(|line| line.strip_prefix("end ")?.parse::<u64>().ok());
        let mut end = 0;
        for _ in 0..10 + round * 37 % 100 {
            end = ends.next().unwrap();
            read.extend(read_to(&mut reader, end).unwrap());
        }
        assert!(open(&directory).info().flushed >= Offset(end));
        writer.kill().unwrap();
        writer.wait().unwrap();
        if round % 2 == 0 {
            read.extend(read_to(&mut reader, ends.last().unwrap_or(end)).unwrap());
        }
    }
    let engine = Engine::open(config).unwrap();
    let stored = engine.partition("p").unwrap().read(ReadFrom::Earliest).to_end();
    let stored = Vec::from_iter(stored.flat_map(|batch| values(&batch.unwrap())));
    read.extend(read_to(&mut reader, stored.len() as u64).unwrap());
    assert!(read == stored, "{} records were read, and {} are stored", read.len(), stored.len());
}

#[test]
fn writers_restart_beside_a_reader_which_gets_the_last_record_of_each() {
    let directory = Directory::new();
    drop(write(&directory, 1));
    let mut reader = open(&directory);
    for end in 2..5 {
        let _idle = write(&directory, 1);
        assert_eq!(
            thalweg::LogView::open(directory.path()).and_then(|view| view.partitions()).unwrap()[0].flushed,
            Offset(end)
        );
        read_to(&mut reader, end).unwrap();
        assert!(reader.try_next().unwrap().is_none());
    }
}

#[test]
fn a_reader_that_lags_behind_a_ring_gets_the_last_records_of_a_stopped_writer() {
    let directory = Directory::new();
    let engine = write(&directory, 0);
    engine.share_tail(0).unwrap();
    let mut readers =
        [SharedReader::attach(directory.path(), "p", ReadFrom::Latest).unwrap(), open(&directory)];
    readers.iter_mut().for_each(|reader| assert!(reader.try_next().unwrap().is_none()));
    (0..40).for_each(|_| _ = engine.partition("p").unwrap().append(vec![0; 100_000]).wait().unwrap());
    engine.close().unwrap();
    readers.iter_mut().for_each(|reader| assert_eq!(read_to(reader, 40).unwrap().len(), 40));
    assert!(matches!(readers.map(|mut it| it.try_next()), [Err(AttachError::WriterStopped(_)), Ok(None)]));
}

#[test]
fn a_reader_changes_to_a_ring_and_ends_if_it_took_a_record_from_there_that_is_not_durable() {
    let directory = Directory::new();
    drop(write(&directory, 0));
    let mut reader = open(&directory).with_level(ReadLevel::Accepted);
    assert!(reader.try_next().unwrap().is_none());
    let mut shard = OwnedShard::open(Config::small(directory.path())).unwrap();
    shard.log().share_tail(0).unwrap();
    let p = shard.log().partition("p").unwrap();
    shard.block_on(p.describe()).unwrap();
    // Longer than the pause between two checks for a ring.
    std::thread::sleep(Duration::from_millis(110));
    assert!(reader.try_next().unwrap().is_none());
    let ticket = p.append("x");
    while reader.try_next().unwrap().is_none() {
        shard.turn();
    }
    assert!(!ticket.is_ready());
    thalweg::internal::abandon(shard);
    assert!(matches!(read_to(&mut reader, 2), Err(AttachError::WriterStopped(_))));
}

#[test]
fn a_reader_without_a_ring_misses_nothing_in_recycled_files_and_reports_trims() {
    let directory = Directory::new();
    let engine = open_small_files(&directory);
    write_and_recycle(&engine, 50);
    let open = |name| SharedReader::open(directory.path(), name, ReadFrom::Earliest).unwrap();
    let [in_snapshot, mut in_wal, mut overtaken] = ["rare", "rare", "bulk"].map(open);
    while in_wal.try_next().unwrap().or(overtaken.try_next().unwrap()).is_some() {}
    write_and_recycle(&engine, 300);
    for (mut reader, count) in [(in_snapshot, 350), (in_wal, 300)] {
        assert_eq!(read_to(&mut reader, 350).unwrap().len(), count);
    }
    let error = read_to(&mut overtaken, u64::MAX).unwrap_err();
    assert!(matches!(error, AttachError::Fetch(it) if matches!(it.source, FetchError::BelowLogStart { .. })));
    let mut skipping = overtaken.skip_trimmed();
    assert!(skipping.try_next().unwrap().is_some() && skipping.skipped() > 0);
}

/// The error of a reader at the end of a log of two records, after `change`. That gets a copy with one.
fn error_after(change: impl FnOnce(&Directory, &Path)) -> AttachError {
    let directory = Directory::new();
    let copy = directory.path().with_file_name("copy");
    drop(write(&directory, 1));
    run("cp", &["-r"], &[&directory.path(), &copy]);
    drop(write(&directory, 1));
    let mut reader = open(&directory);
    while reader.try_next().unwrap().is_some() {}
    change(&directory, &copy);
    read_to(&mut reader, 3).unwrap_err()
}

#[test]
fn a_reader_does_not_go_on_in_another_partition_or_log() {
    let recreated = error_after(|directory, _| {
        write(directory, 0).delete("p").unwrap();
        drop(write(directory, 5));
    });
    assert!(matches!(recreated, AttachError::NoSuchPartition(_)), "{recreated}");
    let replica =
        error_after(|directory, _| _ = write(directory, 0).partition("p").unwrap().to_replica().wait());
    assert!(matches!(replica, AttachError::Replica(_)), "{replica}");
    let removed = error_after(|directory, _| std::fs::remove_dir_all(directory.path()).unwrap());
    let restored = error_after(|directory, copy| {
        std::fs::remove_dir_all(directory.path()).unwrap();
        run("cp", &["-r"], &[copy, &directory.path()]);
        drop(write(directory, 5));
    });
    let overwritten = error_after(|directory, copy| {
        let files = std::fs::read_dir(directory.path().join("shard-0")).unwrap();
        files.for_each(|file| std::fs::remove_file(file.unwrap().path()).unwrap());
        run("cp", &["-rT"], &[copy, &directory.path()]);
    });
    // The log grows past the reader's place before the reader looks again.
    let outgrown = error_after(|directory, copy| {
        let files = std::fs::read_dir(directory.path().join("shard-0")).unwrap();
        files.for_each(|file| std::fs::remove_file(file.unwrap().path()).unwrap());
        run("cp", &["-rT"], &[copy, &directory.path()]);
        let engine = write(directory, 5);
        (0..200).for_each(|_| _ = engine.partition("p").unwrap().append_blocking(vec![0; 60_000]).unwrap());
    });
    for error in [removed, restored, overwritten, outgrown] {
        assert!(matches!(error, AttachError::Replaced(_)), "{error}");
    }
}

/// Leaves three acknowledged records, as a writer that is killed does.
fn abandon(directory: &Directory) {
    let mut shard = OwnedShard::open(Config::small(directory.path())).unwrap();
    let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    ["first", "second", "third"].into_iter().for_each(|value| _ = shard.block_on(p.append(value)).unwrap());
}

#[test]
fn a_reader_without_write_permission_gets_the_last_record_of_a_dead_writer() {
    let directory = Directory::new();
    abandon(&directory);
    let path = directory.path();
    run("chmod", &["-R", "a-w"], &[&path]);
    let reading = std::thread::spawn(move || {
        // Root is to be refused too.
        let mut sets = capabilities(None).unwrap();
        sets.effective -= CapabilitySet::DAC_OVERRIDE;
        set_capabilities(None, sets).unwrap();
        assert!(std::fs::write(path.join("file"), "").is_err());
        read_to(&mut SharedReader::open(path, "p", ReadFrom::Earliest).unwrap().to_end(), 3).unwrap()
    });
    let read = reading.join();
    run("chmod", &["-R", "u+w"], &[&directory.path()]);
    assert_eq!(read.unwrap()[2], b"third");
}

#[test]
fn a_corrupt_group_is_not_taken_for_the_end() {
    let directory = Directory::new();
    abandon(&directory);
    for path in std::fs::read_dir(directory.path().join("shard-0")).unwrap().map(|it| it.unwrap().path()) {
        if let Some(at) = std::fs::read(&path).unwrap().windows(6).position(|it| it == b"second") {
            let file = std::fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(&[0; 4096], at as u64 / 4096 * 4096).unwrap();
        }
    }
    let error = SharedReader::open(directory.path(), "p", ReadFrom::Earliest).unwrap_err();
    assert!(error.to_string().contains("is corrupt"), "{error}");
}

#[test]
fn a_missing_wal_file_is_not_taken_for_the_end() {
    let directory = Directory::new();
    abandon(&directory);
    for path in std::fs::read_dir(directory.path().join("shard-0")).unwrap().map(|it| it.unwrap().path()) {
        if std::fs::read(&path).unwrap().windows(6).any(|it| it == b"second") {
            std::fs::remove_file(path).unwrap();
        }
    }
    let error = thalweg::LogView::open(directory.path()).and_then(|view| view.partitions()).unwrap_err();
    assert!(error.to_string().contains("shard-0"), "{error}");
}
