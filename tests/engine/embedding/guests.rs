//! A shared log, with its owner and its guests in one process.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

use thalweg::config::Access;
use thalweg::detail::{EraseOptions, LockError};
use thalweg::{
    Ack, AppendError, BackupError, Batch, Config, ControlError, Engine, FetchError, Offset, OpenError,
    Partition, PartitionConfig, ReadFrom, ReadLevel, Record, SharedReader, TryAppendError,
};
use thalweg_io::DirLock;
use thalweg_tests::Directory;

fn open(path: &Path) -> Engine {
    Engine::open(Config::small(path).with_shards(2).shared()).unwrap()
}

fn create(engine: &Engine, name: &str) -> Partition {
    engine.open_or_create(name, PartitionConfig::default()).unwrap()
}

fn values(partition: &Partition) -> Vec<String> {
    let records = partition.read(ReadFrom::Earliest).to_end().records();
    records.map(|it| String::from_utf8(it.unwrap().1.value.unwrap().to_vec()).unwrap()).collect()
}

fn await_takeover(engine: &Engine) {
    let start = Instant::now();
    while engine.is_guest() {
        assert!(start.elapsed() < Duration::from_secs(60), "no takeover");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_guest_makes_appends_of_every_kind_under_a_long_path() {
    let directory = Directory::new();
    let path = directory.path().join("long".repeat(50)).join("er".repeat(100));
    let (owner, guest) = (open(&path), open(&path));
    assert!(!owner.is_guest() && guest.is_guest() && owner.identity() == guest.identity());
    let (a, b) = (create(&guest, "a"), create(&guest, "b"));
    assert_ne!(a.shard(), b.shard());
    let whole = Record::new("whole").with_key("key").with_header("name", "value").at_ms(7);
    a.append_blocking(whole.clone()).unwrap();
    assert_eq!(a.get(Offset(0)).wait().unwrap(), Some(whole));
    let conflict = a.prepare("late").at(Offset(0)).wait();
    assert!(matches!(conflict, Err(AppendError::UnexpectedOffset { actual: Offset(1), .. })));
    a.prepare("accepted").at(Offset(1)).ack(Ack::Accepted).wait().unwrap();
    a.prepare("timely").within(Duration::from_secs(60)).unwrap().try_submit().unwrap().wait().unwrap();
    let atomic = guest.append_atomic(vec![(a.clone(), "one".into()), (b.clone(), "other".into())]).wait();
    assert_eq!(Vec::from_iter(atomic.unwrap().iter().map(|it| it.base_offset.0)), [3, 0]);
    let opaque = Batch::Opaque { bytes: "opaque".into(), count: 3, max_timestamp_ms: 9 };
    let tickets = guest.append_many([(&b, opaque), (&b, vec![Record::new("x"); 2].into()), (&b, "y".into())]);
    assert_eq!(Vec::from_iter(tickets.into_iter().map(|it| it.wait().unwrap().end_offset().0)), [4, 6, 7]);
    assert_eq!(values(&a), ["whole", "accepted", "timely", "one"]);
    assert_eq!(values(&owner.partition("b").unwrap()), ["other", "opaque", "x", "x", "y"]);
    assert_eq!(b.last(1).wait().unwrap()[0].0, Offset(6));
    assert_eq!(
        a.read(ReadFrom::Timestamp(8)).next().unwrap().unwrap().records().next().unwrap().unwrap().offset.0,
        1
    );
    guest.close().unwrap();
    assert_eq!(a.append_blocking("closed"), Err(AppendError::Closed));
    owner.close().unwrap();
    assert!(!path.join("SOCKET").exists());
}

#[test]
fn a_guest_reads_large_and_compressed_records_from_the_disk() {
    let directory = Directory::new();
    let config = || Config::new(directory.path()).shared();
    let value =
        |n: u64| format!("{n:<0$}", if n == 5 { 60_000 } else { 700 }).repeat(if n == 5 { 200 } else { 1 });
    let (owner, guest) = (Engine::open(config()).unwrap(), Engine::open(config()).unwrap());
    let events = guest.create("events", PartitionConfig::default().with_compress(true)).unwrap();
    (0..20_000).for_each(|n| drop(events.append(value(n))));
    guest.close().unwrap();
    owner.close().unwrap();
    let (_owner, guest) = (Engine::open(config()).unwrap(), Engine::open(config()).unwrap());
    assert!(values(&guest.partition("events").unwrap()).into_iter().eq((0..20_000).map(value)));
}

#[test]
fn a_connection_outlasts_large_messages() {
    let directory = Directory::new();
    let open = || Engine::open(Config::new(directory.path()).shared()).unwrap();
    let (_owner, guest) = (open(), open());
    let events = create(&guest, "events");
    for len in [5 << 20, 1, 3 << 20, 9 << 20, 1] {
        let at = events.append_blocking(vec![7; len]).unwrap().base_offset;
        assert_eq!(events.get(at).wait().unwrap().unwrap().value.unwrap().len(), len);
    }
}

#[test]
fn a_guest_that_cannot_take_over_loses_nothing_if_another_does() {
    let directory = Directory::new();
    let owner = open(&directory.path());
    let (failed, failure) = std::sync::mpsc::channel();
    let fail = move |_| {
        failed.send(()).unwrap();
        Engine::open_read_only(Config::small("/nonexistent"))
    };
    let guest = thalweg::internal::open_shared(Config::small(directory.path()).shared(), None, fail).unwrap();
    let events = create(&guest, "events");
    owner.close().unwrap();
    let ticket = events.append("waits");
    failure.recv().unwrap();
    let _next = open(&directory.path());
    assert_eq!(ticket.wait().unwrap().base_offset, Offset(0));
}

#[test]
fn a_guest_manages_partitions_and_sees_those_of_others() {
    let directory = Directory::new();
    let (owner, guest) = (open(&directory.path()), open(&directory.path()));
    let own = create(&owner, "own");
    assert_eq!(guest.partition("own").unwrap().id(), own.id());
    assert!(matches!(guest.create("own", Default::default()), Err(ControlError::NameTaken(_))));
    let limited = PartitionConfig::default().with_retention_bytes_max(Some(1 << 30));
    let events = guest.open_or_create("events", limited.with_shard(1)).unwrap();
    events.configure(PartitionConfig::default().with_compress(true)).wait().unwrap();
    events.configure(PartitionConfig::default()).wait().unwrap();
    events.append_blocking([Record::new("secret"), Record::new("kept")]).unwrap();
    events.trim(Offset(1)).wait().unwrap();
    assert_eq!(events.info().wait().unwrap(), owner.partition("events").unwrap().info().wait().unwrap());
    let config = events.info().wait().unwrap().config;
    assert!(config.compress && config.retention.bytes_max == Some(1 << 30) && events.shard() == 1);
    events.configure(PartitionConfig::default().with_compress(false)).wait().unwrap();
    assert!(!events.info().wait().unwrap().config.compress, "a guest can state a default");
    assert_eq!(guest.stats(1).wait().unwrap().shard, 1);
    guest.prepare().wait().unwrap();
    guest.erase(EraseOptions::default()).unwrap();
    for file in std::fs::read_dir(directory.path().join("shard-1")).unwrap() {
        assert!(!std::fs::read(file.unwrap().path()).unwrap().windows(6).any(|it| it == b"secret"));
    }
    owner.delete("events").unwrap();
    assert!(matches!(events.append_blocking("gone"), Err(AppendError::NoSuchPartition(_))));
    guest.delete("own").unwrap();
    assert!(guest.partitions().is_empty() && owner.partitions().is_empty());
}

#[test]
fn processes_that_create_one_partition_at_once_get_the_same() {
    let directory = Directory::new();
    let path = directory.path();
    std::thread::scope(|scope| {
        let create_all = || {
            let engine = open(&path);
            Vec::from_iter((0..20).map(|n| create(&engine, &n.to_string()).id()))
        };
        let all = [(); 4].map(|()| scope.spawn(create_all)).map(|thread| thread.join().unwrap());
        assert!(all.iter().all(|ids| *ids == all[0]));
    });
}

#[test]
fn a_guests_refusal_fences_only_its_own_dropped_appends() {
    let directory = Directory::new();
    let (owner, guest) = (open(&directory.path()), open(&directory.path()));
    let keyed = guest.create("keyed", PartitionConfig::default().with_compact(true)).unwrap();
    let valid = |n: usize| Record::new(n.to_string()).with_key(n.to_string());
    let append = |n| keyed.append(if n % 50 == 7 { Record::new("no key") } else { valid(n) });
    let results = Vec::from_iter((0..500).map(append)).into_iter().map(|ticket| ticket.wait().is_ok());
    assert!(results.eq((0..500).map(|n| n % 50 != 7)));
    assert!(values(&keyed).into_iter().eq((0..500).filter(|n| n % 50 != 7).map(|n| n.to_string())));
    (500..600).for_each(|n| drop(append(n)));
    let lost = keyed.flush().wait().unwrap_err().source;
    assert!(matches!(lost, FetchError::Ended(AppendError::EarlierAppendLost { .. })), "{lost}");
    assert_eq!(values(&keyed).last().unwrap(), "506");
    owner.partition("keyed").unwrap().append_blocking(valid(1000)).unwrap();
    owner.close().unwrap();
    await_takeover(&guest);
    assert!(keyed.flush().wait().is_err(), "a loss outlasts the takeover");
    let mark = keyed.resume().wait().unwrap().mark;
    drop(keyed.append(valid(1001)));
    assert_eq!(keyed.flush_since(mark).wait().unwrap(), Offset(499));
    guest.close().unwrap();
}

#[test]
fn handles_and_readers_go_on_after_a_takeover() {
    let directory = Directory::new();
    let (owner, guest) = (open(&directory.path()), open(&directory.path()));
    let events = create(&guest, "events");
    guest.share_tail(0).unwrap();
    assert!(matches!(events.appender(), Err(AppendError::OwnerOnly(_))));
    assert!(events.to_replica().wait().unwrap_err().to_string().contains("only the owner"));
    assert!(guest.create_replica("replica", Default::default(), None).wait().is_err());
    assert_eq!(owner.partitions().len(), 1);
    let mut reader = events.read_with(ReadFrom::Latest, ReadLevel::Accepted);
    owner.partition("events").unwrap().append_blocking("before").unwrap();
    assert_eq!(reader.next().unwrap().unwrap().end_offset(), Offset(1));
    let closing = std::thread::spawn(move || owner.close());
    let tickets =
        Vec::from_iter((0..3000).map(|n| events.prepare(n.to_string()).ack(Ack::Accepted).submit()));
    let creating = guest.start_create("later", PartitionConfig::default());
    assert!(tickets.into_iter().map(|ticket| ticket.wait().unwrap().base_offset.0).eq(1..3001));
    closing.join().unwrap().unwrap();
    await_takeover(&guest);
    assert_eq!(creating.wait().unwrap().id(), guest.partition("later").unwrap().id());
    events.appender().unwrap().append("own").unwrap();
    assert_eq!(events.flush().wait().unwrap(), Offset(3002));
    assert_eq!(reader.until(ReadFrom::Offset(Offset(3002))).records().flatten().count(), 3001);
    SharedReader::attach(directory.path(), "events", ReadFrom::Latest).unwrap();
    assert_eq!(open(&directory.path()).partition("events").unwrap().flush().wait().unwrap(), Offset(3002));
    guest.close().unwrap();
}

#[test]
fn a_guest_backs_up_through_its_owner() {
    let (directory, elsewhere) = (Directory::new(), tempfile::tempdir().unwrap());
    let (_owner, guest) = (open(&directory.path()), open(&directory.path()));
    create(&guest, "events").append_blocking("kept").unwrap();
    let target = elsewhere.path().join("new/backup");
    for _ in 0..2 {
        assert!(guest.backup(&target).wait().unwrap().total_bytes > 0);
    }
    let copy = Engine::open_read_only(Config::small(&target)).unwrap();
    assert_eq!(values(&copy.partition("events").unwrap()), ["kept"]);
    let refused = guest.backup(elsewhere.path().join("new")).wait();
    let Err(BackupError::Target { path, .. }) = &refused else { panic!("{refused:?}") };
    assert!(path.ends_with("new") && !path.starts_with("/proc"), "{path:?}");
}

#[test]
fn an_exclusive_opening_never_meets_a_shared_one() {
    let directory = Directory::new();
    let path = directory.path();
    let exclusive = Engine::open(Config::small(&path).with_shards(2)).unwrap();
    assert!(matches!(
        Engine::open(Config::small(&path).shared()),
        Err(OpenError::Lock(LockError::Held { .. }))
    ));
    exclusive.close().unwrap();
    let mut owner = open(&path);
    let (lock, socket) = (path.join("LOCK").metadata().unwrap(), path.join("SOCKET").metadata().unwrap());
    assert!(socket.file_type().is_socket());
    assert_eq!(
        (socket.mode() & 0o777, socket.uid(), socket.gid()),
        (lock.mode() & 0o666, lock.uid(), lock.gid())
    );
    let wrong = Engine::open(Config::small(&path).with_shards(3).shared());
    assert!(matches!(wrong, Err(OpenError::Shards { .. })));
    for _ in 0..5 {
        let previous = std::mem::replace(&mut owner, open(&path));
        previous.close().unwrap();
        while owner.is_guest() {
            assert!(DirLock::acquire(&path, Duration::ZERO).is_err(), "between two owners");
        }
    }
}

#[test]
fn a_process_that_never_owns_the_log_waits_for_an_owner() {
    let directory = Directory::new();
    let mut config = Config::small(directory.path());
    (config.access, config.commit.io_timeout_ms, config.limits.queue_requests_max) =
        (Access::Guest, 1000, 16);
    assert!(matches!(Engine::open(config.clone()), Err(OpenError::Join { .. })));
    let owner = open(&directory.path());
    let guest = Engine::open(config).unwrap();
    let events = create(&guest, "events");
    owner.close().unwrap();
    let tickets = Vec::from_iter((0..16).map(|_| events.append("never sent")));
    assert!(matches!(events.prepare("full").try_submit(), Err(TryAppendError::WouldBlock(_))));
    assert!(tickets.into_iter().all(|ticket| matches!(ticket.wait(), Err(AppendError::OwnerLost(_)))));
    let _next = open(&directory.path());
    events.append_blocking("sent").unwrap();
    assert!(guest.is_guest());
    assert_eq!(values(&events), ["sent"]);
    guest.close().unwrap();
}

#[test]
fn a_halted_owner_leaves_the_log_to_a_guest() {
    let directory = Directory::new();
    let (owner, guest) = (open(&directory.path()), open(&directory.path()));
    let events = create(&guest, "events");
    events.append_blocking("kept").unwrap();
    // A shard halts when it finds that its files were replaced.
    let (shard, old) = (directory.path().join("shard-0"), directory.path().join("old"));
    std::fs::rename(&shard, &old).unwrap();
    assert!(std::process::Command::new("cp").arg("-r").args([&old, &shard]).status().unwrap().success());
    let start = Instant::now();
    while guest.is_guest() {
        assert!(start.elapsed() < Duration::from_secs(120), "no takeover");
        let result = events.append_blocking("doubtful");
        assert!(matches!(result, Ok(_) | Err(AppendError::OwnerLost(_))), "{result:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(matches!(owner.close(), Err(AppendError::Halted { .. })));
    events.append_blocking("later").unwrap();
    assert_eq!(values(&events)[0], "kept");
}
