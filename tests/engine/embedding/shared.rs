//! A shared reader, step by step, in the writer's own process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use thalweg::detail::Source;
use thalweg::{
    AttachError, BatchView, Config, Engine, FetchError, LogView, NamedReader, Offset, OwnedShard, Partition,
    ReadFrom, ReadLevel, Reader, Record, SharedReader,
};
use thalweg_tests::Directory;

const TIMEOUT: Duration = Duration::from_secs(60);

fn offset(batch: Option<BatchView>) -> Option<u64> {
    Some(batch?.records().next().unwrap().unwrap().offset.0)
}

#[test]
fn a_reader_sees_only_durable_records_unless_it_asks() {
    let directory = Directory::new();
    let attach = || SharedReader::attach(directory.path(), "p", ReadFrom::Latest);
    let mut shard = OwnedShard::open(Config::small(directory.path())).unwrap();
    let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    assert!(matches!(attach(), Err(AttachError::NotShared(_))));
    // Sharing begins while a commit is in flight.
    let early = p.append("early");
    shard.turn();
    shard.log().share_tail(0).unwrap();
    shard.block_on(early).unwrap();
    let (mut durable, mut eager) = (attach().unwrap(), attach().unwrap().with_level(ReadLevel::Accepted));
    let ticket = p.append("x");
    while offset(eager.try_next().unwrap()) != Some(1) {
        shard.turn();
    }
    assert!(!ticket.is_ready() && durable.try_next().unwrap().is_none());
    shard.block_on(ticket).unwrap();
    shard.close().unwrap();
    assert_eq!(offset(durable.try_next().unwrap()), Some(1));
    assert!(matches!(durable.next(), Some(Err(AttachError::WriterStopped(_)))) && durable.next().is_none());
    assert!(matches!(attach(), Err(AttachError::NotShared(_))));
}

#[test]
fn a_reader_that_asks_sees_each_accepted_record_once_while_sharing_begins_among_them() {
    let directory = Directory::new();
    let engine = Engine::open(Config::small(directory.path()).with_shards(1)).unwrap();
    let p = engine.create("p", Default::default()).unwrap();
    let accept = |n: u64| _ = p.prepare(n.to_string()).ack(thalweg::Ack::Accepted).wait().unwrap();
    (0..500).for_each(accept);
    engine.share_tail(1 << 20).unwrap();
    (500..1000).for_each(accept);
    let attach = || SharedReader::attach(directory.path(), "p", ReadFrom::Earliest).unwrap();
    let readers = [attach().with_level(ReadLevel::Accepted), attach()];
    (1000..3000).for_each(accept);
    for mut reader in readers {
        while reader.position() < Offset(3000) {
            let (next, batch) = (reader.position(), reader.next().unwrap().unwrap());
            assert_eq!(batch.base_offset(), next);
        }
    }
}

#[test]
fn a_reader_starts_where_it_is_told_and_learns_of_trims_and_deletions() {
    let directory = Directory::new();
    let attach = |name, from| SharedReader::attach(directory.path(), name, from);
    let engine = Engine::open(Config::small(directory.path()).with_shards(2)).unwrap();
    engine.share_tail(0).unwrap();
    let [replica, p] = ["replica", "p"].map(|name| engine.create(name, Default::default()).unwrap());
    replica.to_replica().wait().unwrap();
    p.append([10, 20, 30, 40].map(|ms| Record::new("x").at_ms(ms))).wait().unwrap();
    p.trim(Offset(1)).wait().unwrap();
    for (from, first) in
        [(ReadFrom::Earliest, 1), (ReadFrom::Timestamp(25), 2), (ReadFrom::Offset(Offset(3)), 3)]
    {
        let batches = attach("p", from).unwrap().to_end().map(|batch| offset(batch.ok()));
        assert_eq!(Vec::from_iter(batches), [Some(first)], "{from:?}");
    }
    let mut reader = attach("p", ReadFrom::Offset(Offset(0))).unwrap().skip_trimmed();
    assert_eq!((offset(reader.try_next().unwrap()), reader.skipped()), (Some(1), 1));
    let strict = attach("p", ReadFrom::Offset(Offset(0))).unwrap().try_next();
    assert!(
        matches!(strict, Err(AttachError::Fetch(it)) if matches!(it.source, FetchError::BelowLogStart { .. }))
    );
    assert!(matches!(attach("p", ReadFrom::Offset(Offset(5))), Err(AttachError::Fetch(_))));
    let mut early = attach("p", ReadFrom::Latest).unwrap();
    p.append(["later", "latest"].map(Record::new)).wait().unwrap();
    early.seek(ReadFrom::Offset(Offset(5))).unwrap();
    assert_eq!(offset(early.try_next().unwrap()), Some(5));
    assert!(matches!(attach("q", ReadFrom::Latest), Err(AttachError::NoSuchPartition(_))));
    assert!(matches!(attach("replica", ReadFrom::Latest), Err(AttachError::Replica(_))));
    engine.delete("p").unwrap();
    engine.create("p", Default::default()).unwrap().append(vec![Record::new("new"); 9]).wait().unwrap();
    assert!(matches!(reader.find_map(Result::err), Some(AttachError::NoSuchPartition(_))));
    assert_eq!(reader.position(), Offset(6));
}

#[test]
fn a_reader_learns_that_its_shard_has_halted() {
    let directory = Directory::new();
    let mut shard = OwnedShard::open(Config::small(directory.path())).unwrap();
    shard.log().share_tail(0).unwrap();
    let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    let mut reader = SharedReader::attach(directory.path(), "p", ReadFrom::Earliest).unwrap();
    let (superblock, aside) = (directory.path().join("SUPERBLOCK"), directory.path().join("aside"));
    std::fs::rename(&superblock, &aside).unwrap();
    let timeout = Instant::now() + TIMEOUT;
    while shard.block_on(p.append("x")).is_ok() {
        assert!(Instant::now() < timeout, "the shard does not halt");
        std::thread::sleep(Duration::from_millis(50));
    }
    std::fs::rename(&aside, &superblock).unwrap();
    let error = loop {
        assert!(Instant::now() < timeout, "the reader still waits");
        shard.turn();
        if let Err(error) = reader.try_next() {
            break error;
        }
    };
    assert!(matches!(error, AttachError::WriterStopped(_)), "{error}");
}

pub(super) fn open_small_files(directory: &Directory) -> Engine {
    Engine::open(thalweg_tests::small().with_data_dir(directory.path())).unwrap()
}

/// Appends `records` to the partition `rare`, among many to `bulk`. Only a file without a live record is
/// recycled, so `bulk` goes on alone until one is.
pub(super) fn write_and_recycle(engine: &Engine, records: u64) {
    let [rare, bulk] = ["rare", "bulk"].map(|name| engine.open_or_create(name, Default::default()).unwrap());
    let recycled = || engine.stats(0).wait().unwrap().files_recycled;
    let (before, timeout) = (recycled(), Instant::now() + TIMEOUT);
    for round in 0.. {
        if round < records {
            drop(rare.append("x"));
        } else if recycled() > before {
            break;
        }
        assert!(Instant::now() < timeout, "no file is recycled");
        let end = bulk.append(vec![0; 30_000]).wait().unwrap().end_offset();
        bulk.trim(end - 40).wait().unwrap();
    }
}

#[test]
fn a_reader_whose_files_have_been_recycled_misses_nothing() {
    let directory = Directory::new();
    let engine = open_small_files(&directory);
    engine.share_tail(0).unwrap();
    write_and_recycle(&engine, 50);
    let attach = || SharedReader::attach(directory.path(), "rare", ReadFrom::Earliest).unwrap();
    let mut readers = [(); 8].map(|()| attach());
    for (index, reader) in readers.iter_mut().enumerate() {
        write_and_recycle(&engine, 100);
        for expected in 0..150 + 100 * index as u64 {
            assert_eq!(offset(reader.try_next().unwrap()), Some(expected));
        }
    }
}

#[test]
fn a_seek_by_time_in_files_that_have_been_recycled_skips_nothing() {
    let directory = Directory::new();
    let engine = open_small_files(&directory);
    engine.share_tail(0).unwrap();
    write_and_recycle(&engine, 50);
    let attach = || SharedReader::attach(directory.path(), "rare", ReadFrom::Latest).unwrap().to_end();
    for mut reader in [(); 8].map(|()| attach()) {
        write_and_recycle(&engine, 100);
        reader.seek(ReadFrom::Timestamp(1)).unwrap();
        assert_eq!(reader.position(), Offset(0));
    }
}

#[test]
fn a_reader_whose_files_a_later_writer_has_recycled_skips_nothing() {
    let directory = Directory::new();
    let engine = open_small_files(&directory);
    engine.share_tail(0).unwrap();
    write_and_recycle(&engine, 50);
    let attach = || SharedReader::attach(directory.path(), "rare", ReadFrom::Earliest).unwrap().to_end();
    let readers = [(); 4].map(|()| attach());
    engine.close().unwrap();
    let engine = open_small_files(&directory);
    for reader in readers {
        write_and_recycle(&engine, 100);
        let found: Result<Vec<_>, _> =
            reader.map(|batch| batch.map(|it| offset(Some(it)).unwrap())).collect();
        assert_eq!(found.unwrap(), Vec::from_iter(0..50));
    }
}

#[test]
fn old_records_leave_the_ring_and_a_slow_reader_gets_the_live_ones_from_the_files() {
    const SECRET: &str = "the address of a customer";
    let directory = Directory::new();
    let mut config = Config::small(directory.path());
    config.segment.check_interval_ms = 10;
    let engine = Engine::open(config).unwrap();
    engine.share_tail(0).unwrap();
    let [kept, erased] = ["kept", "erased"].map(|name| engine.create(name, Default::default()).unwrap());
    let mut reader = SharedReader::attach(directory.path(), "kept", ReadFrom::Earliest).unwrap();
    assert!(reader.try_next().unwrap().is_none());
    kept.append_blocking("before").unwrap();
    erased.append_blocking(SECRET).unwrap();
    engine.delete("erased").unwrap();
    let name = std::fs::read_to_string(directory.path().join("SHARED-0")).unwrap();
    let ring = || std::fs::read(format!("/dev/shm/{}", name.trim_end())).unwrap();
    let has_secret = || String::from_utf8_lossy(&thalweg_tests::unpacked(&ring())).contains(SECRET);
    assert!(has_secret());
    let mut maintenance = thalweg::MaintenanceConfig::default();
    maintenance.purge_within_ms = 100;
    engine.configure_maintenance(maintenance).unwrap();
    let start = Instant::now();
    while has_secret() {
        assert!(start.elapsed() < TIMEOUT);
    }
    kept.append_blocking("after").unwrap();
    assert_eq!([(); 2].map(|()| offset(Some(reader.next().unwrap().unwrap()))), [Some(0), Some(1)]);
}

#[test]
fn a_batch_that_is_larger_than_the_ring_comes_from_the_files() {
    let directory = Directory::new();
    let mut config = Config::small(directory.path());
    config.limits.batch_bytes_max = 8 << 20;
    let mut shard = OwnedShard::open(config).unwrap();
    shard.log().share_tail(0).unwrap();
    let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    let mut reader = SharedReader::attach(directory.path(), "p", ReadFrom::Earliest).unwrap();
    for len in [10, 4 << 20, 10] {
        let ticket = p.append(Record::new(vec![7; len]));
        while !ticket.is_ready() {
            assert!(reader.try_next().unwrap().is_none());
            shard.turn();
        }
        let batch = reader.try_next().unwrap().unwrap();
        assert!(batch.records().next().unwrap().unwrap().value() == Some(&vec![7; len][..]));
    }
}

/// Gathers batches as `ready_chunks` or Python's reader does, while the view always finds another one. That
/// is so for a view that is slower than its writer.
fn check_pauses<S: Source>(mut reader: Reader<S>, partition: &Partition, view: &LogView) {
    let append = || {
        partition.append_blocking("status").unwrap();
        view.refresh().unwrap();
    };
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(wakes.clone());
    append();
    append();
    for _ in 0..3 {
        let before = wakes.0.load(Ordering::Relaxed);
        let mut gathered = 0;
        while let Poll::Ready(batch) = reader.poll_next(&mut Context::from_waker(&waker)) {
            batch.unwrap().unwrap();
            gathered += 1;
            assert!(gathered <= 2, "the caller never gets to use its records");
            append();
        }
        assert_eq!(gathered, 2);
        assert!(wakes.0.load(Ordering::Relaxed) > before, "the caller is not told that there is more");
    }
    // The pause is no timeout.
    for _ in 0..5 {
        assert!(reader.next_timeout(Duration::ZERO).unwrap().is_some());
        append();
    }
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn a_reader_whose_view_always_finds_more_lets_its_caller_use_what_it_has_gathered() {
    let (directory, positions) = (Directory::new(), Directory::new());
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let p = engine.create("p", Default::default()).unwrap();
    let view = LogView::open(directory.path()).unwrap();
    check_pauses(SharedReader::open(directory.path(), "p", ReadFrom::Latest).unwrap(), &p, &view);
    let named = NamedReader::open(directory.path(), "p", positions.path(), "monitor", ReadFrom::Latest);
    check_pauses(named.unwrap(), &p, &view);
}
