//! The view of a log's files, and its readers, beside a writer that compacts and truncates.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use thalweg::internal::block_on;
use thalweg::{
    AppendError, AttachError, Batch, BatchView, Config, Engine, FetchError, LeaderEpoch, LogView, Offset,
    PartitionConfig, ReadFrom, Record, SharedReader,
};
use thalweg_io::isolation::ran_in_child;
use thalweg_tests::Directory;

fn open(directory: &Directory) -> Engine {
    let mut config = Config::small(directory.path());
    config.segment.check_interval_ms = 2;
    Engine::open(config).unwrap()
}

fn keys(batch: &BatchView) -> Vec<Vec<u8>> {
    batch.records().map(|record| record.unwrap().key().unwrap().to_vec()).collect()
}

#[test]
fn a_reader_to_the_end_gets_the_keys_that_compaction_has_moved_past_its_first_end() {
    const KEYS: usize = 400;
    let directory = Directory::new();
    let engine = open(&directory);
    let table = engine.create("table", PartitionConfig::default().with_compact(true)).unwrap();
    let update = |every: usize| {
        let record = |key: usize| Record::new(vec![1; 20_000]).with_key(key.to_string());
        let records = Vec::from_iter((0..KEYS).step_by(every).map(record));
        records.chunks(10).for_each(|some| _ = table.append(some.to_vec()).wait().unwrap());
    };
    update(1);
    let mut reader = SharedReader::open(directory.path(), "table", ReadFrom::Earliest).unwrap().to_end();
    let mut found = BTreeSet::from_iter(keys(&reader.next().unwrap().unwrap()));
    let timeout = Instant::now() + Duration::from_secs(60);
    while table.get(Offset(KEYS as u64 - 2)).wait().unwrap().is_some() {
        assert!(Instant::now() < timeout, "nothing is compacted");
        update(2);
    }
    found.extend(reader.flat_map(|batch| keys(&batch.unwrap())));
    assert_eq!(found.len(), KEYS);
}

#[test]
fn readers_open_and_follow_beside_a_replica_that_is_truncated() {
    const ROUNDS: u32 = 12;
    let directory = Directory::new();
    let engine = open(&directory);
    let events = engine.create("events", Default::default()).unwrap();
    let replica = engine.create_replica("raft", Default::default(), None).wait().unwrap();
    let open = || SharedReader::open(directory.path(), "events", ReadFrom::Earliest).unwrap();
    std::thread::scope(|scope| {
        let follower = scope.spawn(|| open().take(ROUNDS as usize).map(Result::unwrap).count());
        let writer = scope.spawn(|| {
            for epoch in (1..=ROUNDS).map(LeaderEpoch) {
                replica.truncate(epoch, Offset(0)).wait().unwrap();
                for _ in 0..25 {
                    replica.write(epoch).append(vec![7; 50_000]).submit().wait().unwrap();
                }
                events.append("event").wait().unwrap();
            }
        });
        while !writer.is_finished() {
            drop(open());
        }
        assert_eq!(follower.join().unwrap(), ROUNDS as usize);
    });
}

fn io_counter(name: &str) -> u64 {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap().parse().unwrap()
}

fn bytes_read() -> u64 {
    io_counter("rchar")
}

#[test]
fn a_follower_of_a_closed_log_with_many_shards_makes_few_reads() {
    if ran_in_child() {
        return;
    }
    let directory = Directory::new();
    let append = |value: &'static str| {
        let mut config = Config::small(directory.path());
        config.shards = Some(4);
        let engine = Engine::open(config).unwrap();
        engine.open_or_create("p", Default::default()).unwrap().append(value).wait().unwrap();
        engine.close().unwrap();
    };
    append("before");
    let mut reader = SharedReader::open(directory.path(), "p", ReadFrom::Latest).unwrap();
    // Coarse timestamps take some seconds to settle.
    let timeout = Instant::now() + Duration::from_secs(60);
    loop {
        let (before, began) = (io_counter("syscr"), Instant::now());
        while began.elapsed() < Duration::from_secs(1) {
            assert!(reader.try_next().unwrap().is_none());
            std::thread::sleep(Duration::from_micros(200));
        }
        let reads = io_counter("syscr") - before;
        println!("{reads} reads in a second");
        if reads < 23 {
            break;
        }
        assert!(Instant::now() < timeout, "{reads} reads in a second");
    }
    append("after");
    assert_eq!(reader.next().unwrap().unwrap().base_offset(), Offset(1));
}

#[test]
fn readers_that_open_one_after_the_other_share_one_pass_over_the_wal_and_leave_nothing_open() {
    const FILE_BYTES: u64 = 8 << 20;
    const PARTITIONS: u64 = 30;
    /// The superblock, the ends of the manifest and the WAL, and the headers of the WAL files.
    const BYTES_PER_OPEN: u64 = 256 << 10;
    if ran_in_child() {
        return;
    }
    let descriptors = || std::fs::read_dir("/proc/self/fd").unwrap().count();
    let (directory, open_before) = (Directory::new(), descriptors());
    let mut config = Config::small(directory.path());
    config.wal.file_bytes = FILE_BYTES;
    let engine = Engine::open(config).unwrap();
    let create = |n| engine.create(&format!("p{n}"), Default::default()).unwrap();
    let partitions = Vec::from_iter((0..PARTITIONS).map(create));
    let appends = partitions.iter().cycle().take(100 * PARTITIONS as usize);
    let tickets = Vec::from_iter(appends.map(|partition| partition.append(vec![7; 1000])));
    tickets.into_iter().for_each(|ticket| _ = ticket.wait().unwrap());
    let count = |name: &str| {
        let reader = SharedReader::open(directory.path(), name, ReadFrom::Earliest).unwrap();
        reader.to_end().map(|batch| batch.unwrap().records().count()).sum::<usize>()
    };
    let before = bytes_read();
    assert_eq!(
        thalweg::LogView::open(directory.path()).and_then(|view| view.partitions()).unwrap().len(),
        partitions.len()
    );
    for partition in &partitions {
        assert_eq!(count(partition.name()), 100);
    }
    let (read, wal_files) = (bytes_read() - before, engine.stats(0).wait().unwrap().wal_files);
    assert!(read <= wal_files * FILE_BYTES + PARTITIONS * BYTES_PER_OPEN, "{read} B were read");
    partitions[0].append("acknowledged after the first pass").wait().unwrap();
    assert_eq!(count("p0"), 101);
    // A running writer opens files of its own at any time.
    drop((partitions, engine));
    assert_eq!(descriptors(), open_before);
}

#[test]
fn the_partitions_of_a_view_are_read_as_any_other_and_refuse_changes() {
    let directory = Directory::new();
    let engine = open(&directory);
    let view = LogView::open(directory.path()).unwrap();
    assert_eq!((view.identity(), view.shards()), (engine.identity(), 1));
    let written = engine.create("p", Default::default()).unwrap();
    written.append(["a", "b", "c"].map(Record::new)).wait().unwrap();
    let p = view.partition("p").unwrap();
    assert_eq!(p.get(Offset(1)).wait().unwrap().unwrap().value.unwrap(), "b");
    assert_eq!(block_on(p.last(1)).unwrap()[0].0, Offset(2));
    assert_eq!(p.append("x").wait(), Err(AppendError::ReadOnly));
    let (watermarks, mut records) = (p.watermarks().wait().unwrap(), p.read(ReadFrom::Latest).records());
    // A reader from `Latest` starts where the view ends when it gets the request.
    p.flush().wait().unwrap();
    drop(engine);
    let engine = open(&directory);
    let written = engine.partition("p").unwrap();
    written.append("d").wait().unwrap();
    assert_eq!((records.next().unwrap().unwrap().0, watermarks.flushed()), (Offset(3), Offset(4)));
    written.trim(Offset(2)).wait().unwrap();
    assert_eq!(view.describe("p").unwrap().log_start, Offset(2));
    let overtaken = p.read(ReadFrom::Offset(Offset(1))).next().unwrap();
    assert!(matches!(overtaken, Err(FetchError::BelowLogStart { .. })));
    written.to_replica().wait().unwrap();
    assert_eq!(records.next().unwrap().unwrap_err(), FetchError::Replica(p.id()));
    assert!(matches!(view.partition("p"), Err(AttachError::Replica(_))));
}

#[test]
fn a_view_of_a_replaced_log_fails_and_a_new_one_reads_the_new_log() {
    let directory = Directory::new();
    let write = |value: &'static str| {
        open(&directory).create("p", Default::default()).unwrap().append(value).wait().unwrap()
    };
    write("old");
    let view = LogView::open(directory.path()).unwrap();
    let mut reader = view.partition("p").unwrap().read(ReadFrom::Offset(Offset(1)));
    std::fs::remove_dir_all(directory.path()).unwrap();
    write("new");
    assert_eq!(reader.next().unwrap().unwrap_err(), FetchError::Replaced);
    assert!(matches!(view.refresh(), Err(AttachError::Replaced(_))));
    let new = LogView::open(directory.path()).unwrap();
    assert_ne!(new.identity(), view.identity());
    assert_eq!(new.partition("p").unwrap().get(Offset(0)).wait().unwrap().unwrap().value.unwrap(), "new");
}

#[test]
fn what_a_closed_view_has_read_does_not_outlive_a_restore() {
    let directory = Directory::new();
    let copy = directory.path().with_file_name("copy");
    let append = |value: &'static str| {
        open(&directory).open_or_create("p", Default::default()).unwrap().append(value).wait().unwrap()
    };
    let last = || {
        let view = LogView::open(directory.path()).unwrap();
        view.partition("p").unwrap().last(1).wait().unwrap().remove(0).1.value.unwrap()
    };
    append("first");
    let copied = std::process::Command::new("cp").arg("-r").args([&directory.path(), &copy]).status();
    assert!(copied.unwrap().success());
    append("lost");
    assert_eq!(last(), "lost");
    std::fs::remove_dir_all(directory.path()).unwrap();
    std::fs::rename(copy, directory.path()).unwrap();
    append("kept");
    assert_eq!(last(), "kept");
}

/// Whether the restored WAL can pass for a continuation depends on timing, so this takes several rounds.
#[test]
fn what_a_closed_view_has_read_does_not_outlive_the_restore_of_a_backup() {
    for _ in 0..12 {
        let directory = Directory::new();
        let backup = directory.path().with_file_name("backup");
        let last_after = |engine: Engine, value: &'static str| {
            engine.partition("p").unwrap().append(value).wait().unwrap();
            let view = LogView::open(directory.path()).unwrap();
            view.partition("p").unwrap().last(1).wait().unwrap().remove(0).1.value.unwrap()
        };
        let engine = Engine::open(Config::small(directory.path())).unwrap();
        engine.create("p", Default::default()).unwrap().append("first").wait().unwrap();
        engine.backup(&backup).wait().unwrap();
        assert_eq!(last_after(engine, "lost"), "lost");
        std::fs::remove_dir_all(directory.path()).unwrap();
        thalweg::restore(&backup, directory.path()).unwrap();
        assert_eq!(last_after(Engine::open(Config::small(directory.path())).unwrap(), "kept"), "kept");
    }
}

#[test]
fn a_corrupt_segment_is_reported_and_not_retried_for_ever() {
    let directory = Directory::new();
    let engine = open(&directory);
    let p = engine.create("p", Default::default()).unwrap();
    p.append("the first record").wait().unwrap();
    while engine.stats(0).wait().unwrap().files_sealed == 0 {
        p.append(vec![7; 100_000]).wait().unwrap();
    }
    engine.close().unwrap();
    for path in std::fs::read_dir(directory.path().join("shard-0")).unwrap().map(|it| it.unwrap().path()) {
        let mut bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(16).take(64 << 10).position(|it| it == b"the first record") {
            bytes[at] ^= 1;
            std::fs::write(path, bytes).unwrap();
        }
    }
    let error =
        SharedReader::open(directory.path(), "p", ReadFrom::Earliest).unwrap().try_next().unwrap_err();
    assert!(matches!(error, AttachError::Fetch(it) if matches!(it.source, FetchError::Storage { .. })));
}

#[test]
fn a_reader_at_the_end_gets_records_that_are_trimmed_or_deleted_before_its_next_poll() {
    let directory = Directory::new();
    let engine = open(&directory);
    let queue = engine.create("queue", PartitionConfig::default()).unwrap();
    queue.append_blocking("before").unwrap();
    let mut reader = SharedReader::open(directory.path(), "queue", ReadFrom::Latest).unwrap();
    let trimmed = queue.append_blocking("trimmed").unwrap();
    queue.trim(trimmed.end_offset()).wait().unwrap();
    let deleted = queue.append_blocking("deleted").unwrap();
    engine.delete("queue").unwrap();
    for appended in [trimmed, deleted] {
        assert_eq!(reader.next().unwrap().unwrap().base_offset(), appended.base_offset);
    }
    assert!(matches!(reader.next(), Some(Err(thalweg::AttachError::NoSuchPartition { .. }))));
}

#[test]
fn every_lookup_of_a_view_lags_by_at_most_its_polling_interval() {
    let directory = Directory::new();
    let engine = open(&directory);
    let written = engine.create("p", Default::default()).unwrap();
    let view = LogView::open(directory.path()).unwrap();
    let p = view.partition("p").unwrap();
    let lookups: [&dyn Fn(Offset) -> bool; 5] = [
        &|new| p.last(1).wait().unwrap().first().is_some_and(|last| last.0 == new),
        &|new| p.get(new).wait().unwrap().is_some(),
        &|new| p.info().wait().unwrap().flushed > new,
        &|new| p.read(ReadFrom::Earliest).to_end().records().last().unwrap().unwrap().0 == new,
        &|new| p.get(new - 1).wait().unwrap().is_none(),
    ];
    for (index, is_shown) in lookups.iter().enumerate() {
        let new = written.append("new").wait().unwrap().base_offset;
        written.trim(new).wait().unwrap();
        // The interval is the promise. A longer sleep cannot fail the test.
        std::thread::sleep(Duration::from_millis(100));
        assert!(is_shown(new), "lookup {index}");
    }
}

#[test]
fn earliest_is_the_oldest_record_at_the_first_read() {
    let directory = Directory::new();
    let engine = open(&directory);
    let p = engine.create("p", Default::default()).unwrap();
    p.append(["a", "b"].map(Record::new)).wait().unwrap();
    let mut own = p.read(ReadFrom::Earliest);
    let mut shared = SharedReader::open(directory.path(), "p", ReadFrom::Earliest).unwrap();
    p.trim(Offset(1)).wait().unwrap();
    shared.view().refresh().unwrap();
    for batch in [own.next().unwrap().unwrap(), shared.next().unwrap().unwrap()] {
        assert_eq!(batch.records().next().unwrap().unwrap().offset, Offset(1));
    }
}

#[test]
fn a_reader_after_the_offset_of_an_opaque_batch_does_not_get_it_again() {
    let directory = Directory::new();
    let engine = open(&directory);
    let p = engine.create("p", Default::default()).unwrap();
    for _ in 0..3 {
        p.append(Batch::Opaque { bytes: "packed".into(), count: 100, max_timestamp_ms: 5 }).wait().unwrap();
    }
    p.trim(Offset(50)).wait().unwrap();
    let ranges = |batch: BatchView| {
        Vec::from_iter(batch.records().flatten().map(|it| (it.offset.0, it.end_offset().0)))
    };
    let all = [(0, 100), (100, 200), (200, 300)];
    for (from, first) in [
        (ReadFrom::Earliest, 0),
        (ReadFrom::Timestamp(5), 0),
        (ReadFrom::Offset(Offset(100)), 1),
        (ReadFrom::Offset(Offset(101)), 2),
        (ReadFrom::Offset(Offset(201)), 3),
    ] {
        let own = p.read(from).to_end().map(Result::unwrap);
        let shared = SharedReader::open(directory.path(), "p", from).unwrap().to_end().map(Result::unwrap);
        assert_eq!(Vec::from_iter(own.flat_map(ranges)), all[first..], "{from:?}");
        assert_eq!(Vec::from_iter(shared.flat_map(ranges)), all[first..], "{from:?}");
    }
    assert_eq!(p.last(1).wait().unwrap()[0].0, Offset(200));
    assert_eq!(p.get(Offset(101)).wait().unwrap(), None);
}

#[test]
fn a_read_only_log_refuses_a_replica_until_its_high_watermark_is_set() {
    let directory = Directory::new();
    let writer = open(&directory);
    writer.create("p", Default::default()).unwrap().append("stored").wait().unwrap();
    writer.partition("p").unwrap().to_replica().wait().unwrap();
    drop(writer);
    let engine = Engine::open_read_only(Config::small(directory.path())).unwrap();
    let p = engine.partition("p").unwrap();
    assert_eq!(p.read(ReadFrom::Earliest).to_end().next().unwrap().unwrap_err(), FetchError::Replica(p.id()));
    assert_eq!(p.get(Offset(0)).wait().unwrap_err().source, FetchError::Replica(p.id()));
    assert_eq!(p.last(1).wait().unwrap_err().source, FetchError::Replica(p.id()));
    p.as_replica().unwrap().set_high_watermark(Offset(1)).wait().unwrap();
    assert_eq!(p.last(1).wait().unwrap().len(), 1);
}
