//! What programs that embed the log rely on: readers in other processes, deadlines, cores and presets.

mod appenders;
mod callers;
mod corrupt_shards;
mod deadlines;
mod exit;
mod footprint;
mod guests;
mod lifetimes;
mod lookups;
mod positions;
mod preparing;
mod processes;
mod programs;
mod resizing;
mod restarts;
mod shared;
mod views;
mod waking;

use std::time::Duration;

use thalweg::internal::LogExt;
use thalweg::{AppendError, Config, DeadlineError, Engine, FetchError, Offset, OwnedShard, ReadFrom};
use thalweg_io::isolation::ran_in_child;
use thalweg_io::pin;
use thalweg_tests::Directory;

#[test]
fn an_owned_shard_refuses_another_number_of_shards() {
    let directory = Directory::new();
    let config = || Config::small(directory.path());
    let refusal = |config| thalweg::OwnedShard::open(config).map(drop).unwrap_err().to_string();
    assert!(refusal(config().with_shards(2)).contains("an `OwnedShard` has one shard"));
    Engine::open(config().with_shards(2)).unwrap().close().unwrap();
    assert!(refusal(config()).contains("an `OwnedShard` has one shard"));
}

#[test]
fn waiting_on_the_shards_own_thread_fails_and_the_request_goes_on() {
    let directory = Directory::new();
    let mut shard = OwnedShard::open(Config::small(directory.path())).unwrap();
    let log = shard.log().clone();
    let p = shard.block_on(log.start_create("p", Default::default())).unwrap();
    assert_eq!(p.append("a").wait(), Err(AppendError::WouldWaitForItself));
    assert_eq!(p.append("b").spin(), Err(AppendError::WouldWaitForItself));
    let failure = FetchError::Ended(AppendError::WouldWaitForItself);
    assert_eq!(p.read(ReadFrom::Earliest).next().unwrap().unwrap_err(), failure);
    assert_eq!(p.read(ReadFrom::Earliest).spin_next().unwrap().unwrap_err(), failure);
    assert_eq!((p.get(Offset(0)).wait().unwrap_err().source, p.describe().wait()), (failure, None));
    assert!(log.feed(0, 1 << 20).unwrap().wait().is_none());
    assert_eq!(shard.block_on(p.flush()).unwrap(), Offset(2));
    let other = std::thread::spawn(move || p.append("c").wait());
    while !other.is_finished() {
        shard.turn();
    }
    assert_eq!(other.join().unwrap().unwrap().base_offset, Offset(2));
}

#[test]
fn an_unnoticed_refusal_of_an_atomic_append_fences_its_partitions_on_every_shard() {
    let directory = Directory::new();
    let engine = Engine::open(Config::small(directory.path()).with_shards(2)).unwrap();
    let keyed = thalweg::PartitionConfig::default().with_compact(true);
    let (a, b) = (engine.create("a", keyed).unwrap(), engine.create("b", Default::default()).unwrap());
    assert_ne!(a.shard(), b.shard());
    let ticket = engine.append_atomic_if([(a, Some(Offset(0)), "x".into()), (b.clone(), None, "x".into())]);
    while !ticket.is_ready() {
        std::thread::yield_now();
    }
    // The shard has let go of the refusal when it responds to a later request.
    (0..2).for_each(|shard| _ = engine.stats(shard).wait());
    drop(ticket);
    assert!(matches!(b.append("y").wait(), Err(AppendError::EarlierAppendLost { .. })));
}

#[test]
fn a_blocking_retry_finds_the_record_that_it_conflicts_with() {
    let directory = Directory::new();
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let p = engine.create("p", Default::default()).unwrap();
    for version in (0..60).map(Offset) {
        let ack = [thalweg::Ack::Flushed, thalweg::Ack::Accepted][version.0 as usize % 2];
        drop(p.prepare("deposit").at(version).ack(ack).submit());
        assert!(matches!(p.prepare("deposit").at(version).wait(), Err(AppendError::UnexpectedOffset { .. })));
        assert!(p.get(version).wait().unwrap().is_some(), "{version}");
    }
}

#[test]
fn an_append_that_would_be_late_is_given_back_and_takes_no_offset() {
    let directory = Directory::new();
    let mut shard = OwnedShard::open(Config::small(directory.path())).unwrap();
    let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    let is_refused = |deadline| match p.prepare("late").within(deadline) {
        Err(DeadlineError::TooSlow { batch, .. }) => *batch == "late".into(),
        _ => false,
    };
    assert!(is_refused(Duration::from_nanos(1)));
    let first = p.prepare("first").within(Duration::from_secs(3600)).unwrap().submit();
    // The shard starts the write, and then stalls.
    shard.turn();
    std::thread::sleep(Duration::from_millis(100));
    assert!(is_refused(Duration::from_millis(50)));
    assert_eq!(shard.block_on(first).unwrap().base_offset, Offset(0));
    assert_eq!(shard.block_on(p.append("second")).unwrap().base_offset, Offset(1));
    shard.close().unwrap();
    assert_eq!(p.prepare("x").within(Duration::ZERO).unwrap_err(), AppendError::Closed.into());
}

#[test]
fn engines_of_one_process_spread_over_the_cores_or_take_the_given_ones() {
    if ran_in_child() {
        return;
    }
    let (cores, directories) = (pin::allowed_cores().unwrap(), [(); 3].map(|()| Directory::new()));
    let [first, second, third] = directories.each_ref().map(|directory| {
        let mut config = Config::small(directory.path());
        config.threads.pin = true;
        config
    });
    let (first, second) = (Engine::open(first).unwrap(), Engine::open(second).unwrap());
    // Which ones they take depends on the other processes. In a container, they take none.
    match (first.cores(), second.cores(), pin::helps()) {
        ([first], [second], true) => {
            assert!(cores.contains(first) && cores.contains(second) && (first != second || cores.len() == 1));
        }
        ([], [], false) => {}
        taken => panic!("{taken:?}"),
    }
    for unusable in [&[][..], &[cores[0], 100_000]] {
        assert!(
            Engine::open_on_cores(third.clone(), unusable).unwrap_err().to_string().starts_with("cores=")
        );
    }
    let last = &cores[cores.len() - 1..];
    assert_eq!(Engine::open_on_cores(third, last).unwrap().cores(), last);
}

#[test]
fn a_small_log_is_small_and_threads_that_create_one_name_get_one_partition() {
    let directory = Directory::new();
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let open = || engine.open_or_create("p", Default::default()).unwrap().id();
    let ids = std::thread::scope(|scope| [(); 8].map(|()| scope.spawn(open)).map(|it| it.join().unwrap()));
    assert_eq!((ids, engine.partitions().len()), ([open(); 8], 1));
    let files = std::fs::read_dir(directory.path().join("shard-0")).unwrap();
    assert!(files.map(|file| file.unwrap().metadata().unwrap().len()).sum::<u64>() < 4 << 20);
    assert!(format!("{engine:?}").starts_with("Engine { log: Log { shards: 1"));
}

#[test]
fn info_tells_a_deleted_partition_from_a_closed_log() {
    let directory = Directory::new();
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let [kept, deleted] = ["kept", "deleted"].map(|name| engine.create(name, Default::default()).unwrap());
    kept.begin_at(Offset(7)).wait().unwrap();
    kept.append_blocking("a").unwrap();
    let info = kept.info().wait().unwrap();
    assert_eq!((info.log_start, info.log_end), (Offset(7), Offset(8)));
    engine.delete("deleted").unwrap();
    assert_eq!(deleted.info().wait().unwrap_err().source, FetchError::NoSuchPartition(deleted.id()));
    engine.close().unwrap();
    assert_eq!(kept.info().wait().unwrap_err().source, FetchError::Ended(AppendError::Closed));
}

#[test]
fn the_guide_opens_with_the_example_program() {
    let read = |path| std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let program = format!("rust\n{}", read("engine/examples/hello.rs"));
    assert_eq!(read("docs/embed/rust.md").split("```").nth(1), Some(&*program));
}
