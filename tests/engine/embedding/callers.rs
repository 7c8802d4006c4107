//! Callers that commit on their own threads, and bursts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::thread::ThreadId;

use thalweg::config::BackendSetting;
use thalweg::internal::{DerivedState, PartitionExt, StateSnapshot, burst, burst_blocking};
use thalweg::{
    AppendError, Config, Engine, LeaderEpoch, Offset, OwnedShard, Partition, PartitionConfig, ReadFrom,
    Record, Ticket,
};
use thalweg_tests::Directory;

/// A caller finds the shard awake now and then, but not this often in a row.
const ATTEMPTS_MAX: u64 = 10_000;

fn on_each_backend(shards: u16, case: impl Fn(&Config)) {
    for backend in [BackendSetting::Auto, BackendSetting::Blocking] {
        let directory = Directory::new();
        let mut config = Config::small(directory.path()).with_shards(shards);
        (config.threads.backend, config.threads.poll_us) = (backend, 500);
        case(&config);
    }
}

/// Repeats `append` until callers have written 20 groups. Returns how often it ran.
fn until_callers_commit(engine: &Engine, mut append: impl FnMut(u64)) -> u64 {
    for round in (0..ATTEMPTS_MAX).step_by(10) {
        (round..round + 10).for_each(&mut append);
        if engine.stats(0).wait().unwrap().groups_by_callers >= 20 {
            return round + 10;
        }
    }
    panic!("the shard made the writes itself");
}

fn values(partition: &Partition) -> Vec<String> {
    let text = |record: Record| String::from_utf8(record.value.unwrap().to_vec()).unwrap();
    partition.read(ReadFrom::Earliest).to_end().records().map(|it| text(it.unwrap().1)).collect()
}

#[test]
fn a_lone_caller_commits_by_itself_and_a_waiting_reader_gets_each_record() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let p = engine.create("p", PartitionConfig::default()).unwrap();
        let mut tail = p.read(ReadFrom::Earliest).records();
        let reader = std::thread::spawn(move || tail.position(|it| it.unwrap().1.value.unwrap() == "end"));
        let count = until_callers_commit(&engine, |n| {
            assert_eq!(p.append_blocking(n.to_string()).unwrap().base_offset, Offset(n));
        });
        p.append_blocking("end").unwrap();
        assert_eq!(reader.join().unwrap(), Some(count as usize));
        assert_eq!(engine.stats(0).wait().unwrap().records, count + 1);
        engine.close().unwrap();
        assert_eq!(p.append_blocking("late"), Err(AppendError::Closed));
        let engine = Engine::open(config.clone()).unwrap();
        let expected = (0..count).map(|n| n.to_string()).chain(["end".to_owned()]);
        assert!(values(&engine.partition("p").unwrap()).into_iter().eq(expected));
    });
}

#[test]
fn a_fetch_beside_a_sleeping_shard_finds_new_and_evicted_records() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let p = engine.create("p", PartitionConfig::default()).unwrap();
        let read = |offset| p.read(ReadFrom::Offset(offset)).next().unwrap().unwrap();
        let large = vec![0; config.limits.batch_bytes_max as usize / 2];
        (0..=config.cache.bytes as usize / large.len())
            .for_each(|_| _ = p.append_blocking(&large[..]).unwrap());
        until_callers_commit(&engine, |round| {
            let offset = p.append_blocking("new").unwrap().base_offset;
            assert_eq!(read(offset).base_offset(), offset);
            // Only the shard can read the disk.
            assert!(round % 10 < 9 || !read(Offset(0)).is_cached());
        });
    });
}

#[test]
fn a_callers_group_gets_its_idle_marker() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let p = engine.create("p", PartitionConfig::default()).unwrap();
        until_callers_commit(&engine, |_| _ = p.append_blocking("x").unwrap());
        let before = engine.stats(0).wait().unwrap().markers;
        p.append_blocking("last").unwrap();
        while engine.stats(0).wait().unwrap().markers == before {
            std::thread::yield_now();
        }
    });
}

#[test]
fn threads_that_mix_all_calls_keep_their_order_across_files_and_a_restart() {
    const ROUNDS: usize = 150;
    on_each_backend(2, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let [a, b] = ["a", "b"].map(|name| engine.create(name, PartitionConfig::default()).unwrap());
        let append = |thread: usize| {
            let mut numbers = (0..).map(|n| format!("{thread} {n} {}", ".".repeat(2000)));
            let mut next = || numbers.next().unwrap();
            for _ in 0..ROUNDS / (thread + 1) {
                let earlier = a.append(next());
                let later = a.append_blocking(next()).unwrap();
                assert!(earlier.wait().unwrap().base_offset < later.base_offset);
                let tickets =
                    thalweg::internal::burst_blocking(|| engine.append_many([(&b, next()), (&a, next())]));
                let results = Vec::from_iter(tickets.into_iter().map(thalweg::Ticket::wait));
                assert!(results.iter().all(Result::is_ok), "{results:?}");
            }
        };
        std::thread::scope(|scope| (0..3).for_each(|thread| drop(scope.spawn(move || append(thread)))));
        engine.close().unwrap();
        let engine = Engine::open(config.clone()).unwrap();
        for (name, of_round) in [("a", &[0, 1, 3][..]), ("b", &[2])] {
            let mut found = BTreeMap::<usize, Vec<usize>>::new();
            for value in values(&engine.partition(name).unwrap()) {
                let mut numbers = value.split(' ').map(|word| word.parse().unwrap());
                found.entry(numbers.next().unwrap()).or_default().push(numbers.next().unwrap());
            }
            for thread in 0..3 {
                let round = |round| of_round.iter().map(move |nth| 4 * round + nth);
                assert_eq!(found[&thread], Vec::from_iter((0..ROUNDS / (thread + 1)).flat_map(round)));
            }
        }
    });
}

#[test]
fn a_caller_commits_writes_to_replicas_and_leaves_truncations_to_the_shard() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let replica = engine.create_replica("r", PartitionConfig::default(), None).wait().unwrap();
        let write = || replica.write(LeaderEpoch(1));
        let count = until_callers_commit(&engine, |n| {
            burst_blocking(|| write().append(n.to_string()).append("undone").submit()).wait().unwrap();
            let end = Offset(n + 1);
            burst_blocking(|| write().truncate(end).set_high_watermark(end).submit()).wait().unwrap();
        });
        assert!(values(replica.partition()).into_iter().eq((0..count).map(|n| n.to_string())));
    });
}

#[test]
fn a_burst_is_one_commit_group_with_a_result_for_each_part() {
    let directory = Directory::new();
    let mut shard = OwnedShard::open(Config::small(directory.path())).unwrap();
    let log = shard.log().clone();
    let mut create = |name, compact| {
        shard.block_on(log.start_create(name, PartitionConfig::default().with_compact(compact))).unwrap()
    };
    let (plain, keyed) = (create("plain", false), create("keyed", true));
    let mut commits = || shard.block_on(log.stats(0)).map(|it| it.groups - it.markers).unwrap();
    let before = commits();
    let tickets = log.append_many([(&plain, "a"), (&keyed, "no key"), (&plain, "b")]);
    let results = tickets.into_iter().map(|it| shard.block_on(it).map(|at| at.base_offset.0));
    assert_eq!(Vec::from_iter(results), [Ok(0), Err(AppendError::KeyRequired(keyed.id())), Ok(1)]);
    assert_eq!(shard.block_on(log.stats(0)).map(|it| it.groups - it.markers), Some(before + 1));
    assert_eq!(plain.append_blocking("c"), Err(AppendError::WouldWaitForItself));
}

#[test]
fn a_burst_that_waits_nests_or_panics_holds_nothing_back() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let p = engine.create("p", PartitionConfig::default()).unwrap();
        let last = burst(|| {
            p.append("waited").wait().unwrap();
            p.append("spun").spin().unwrap();
            p.append_blocking("nested").unwrap();
            engine.append_many([(&p, "many")])
        });
        assert!(last.into_iter().map(Ticket::wait).all(|result| result.is_ok()));
        let panics = || {
            burst_blocking(|| {
                drop(p.append("before a panic"));
                panic!("on purpose")
            })
        };
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(panics)).is_err());
        p.append_blocking("after it").unwrap();
        assert_eq!(values(&p), ["waited", "spun", "nested", "many", "before a panic", "after it"]);
    });
}

struct PanicsOnCaller(ThreadId);

impl DerivedState for PanicsOnCaller {
    fn appended(&self, _: Range<Offset>, _: &[u8]) {
        assert_ne!(std::thread::current().id(), self.0, "as planned");
    }

    fn truncated(&self, _: Offset) {}

    fn deleted(&self) {}

    fn removable_to(&self, wanted: Offset) -> Offset {
        wanted
    }

    fn save(&self, _: Offset) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(async { true })
    }

    fn snapshot(&self) -> Option<StateSnapshot> {
        None
    }
}

#[test]
fn a_panic_in_a_callers_commit_stops_the_shard_and_fails_the_whole_group() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let partition = engine.create("p", PartitionConfig::default()).unwrap();
        partition.set_derived_state(Arc::new(PanicsOnCaller(std::thread::current().id()))).wait();
        let failed = (0..ATTEMPTS_MAX).find_map(|_| {
            let mut ticket = None;
            let append = || burst_blocking(|| ticket = Some(partition.append("record")));
            let has_panicked = catch_unwind(AssertUnwindSafe(append)).is_err();
            has_panicked.then_some(ticket.unwrap().wait())
        });
        assert!(matches!(failed, Some(Err(AppendError::Halted { .. }))), "{failed:?}");
        assert!(engine.close().is_err());
    });
}

#[test]
fn a_thread_of_low_priority_leaves_the_write_to_the_shard() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let p = engine.create("p", PartitionConfig::default()).unwrap();
        until_callers_commit(&engine, |_| _ = p.append_blocking("urgent").unwrap());
        let by_callers = || engine.stats(0).wait().unwrap().groups_by_callers;
        let before = by_callers();
        let append_slowly = || {
            thalweg_io::priority::give_way().unwrap();
            (0..100).for_each(|_| _ = p.append_blocking("background").unwrap());
        };
        std::thread::scope(|scope| scope.spawn(append_slowly).join().unwrap());
        assert_eq!(by_callers(), before);
    });
}

#[test]
fn appends_with_options_and_atomic_ones_are_committed_by_their_caller() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let [a, b] = ["a", "b"].map(|name| engine.create(name, PartitionConfig::default()).unwrap());
        let count = until_callers_commit(&engine, |n| {
            let both = [&a, &b].map(|it| (it.clone(), Some(Offset(n)), n.to_string().into()));
            assert_eq!(engine.append_atomic_blocking(both).unwrap().len(), 2);
        });
        let stale = [(a.clone(), None, "lost".into()), (b.clone(), Some(Offset(0)), "lost".into())];
        assert!(matches!(engine.append_atomic_blocking(stale), Err(AppendError::UnexpectedOffset { .. })));
        engine.close().unwrap();

        let engine = Engine::open(config.clone()).unwrap();
        let [a, b] = ["a", "b"].map(|name| engine.partition(name).unwrap());
        assert!(values(&a).len() as u64 == count && values(&a) == values(&b));
        let hour = std::time::Duration::from_secs(3600);
        until_callers_commit(&engine, |n| {
            _ = a.prepare("x").at(Offset(count + n)).within(hour).unwrap().wait().unwrap()
        });
        assert!(a.prepare("late").within(std::time::Duration::ZERO).is_err());
        assert!(matches!(a.prepare("stale").at(Offset(0)).wait(), Err(AppendError::UnexpectedOffset { .. })));
    });
}

#[test]
fn accepted_appends_of_several_threads_keep_their_offsets_across_files_and_a_restart() {
    on_each_backend(1, |config| {
        let engine = Engine::open(config.clone()).unwrap();
        let p = engine.create("p", PartitionConfig::default()).unwrap();
        let tail = p.read_with(ReadFrom::Earliest, thalweg::ReadLevel::Accepted).records().take(3 * 1500);
        let append = |thread: usize| {
            let one = |n: usize| {
                let value = format!("{thread} {n} {}", ".".repeat(n % 7 * 300));
                let ack =
                    if n % (10 + 90 * thread) == 1 { thalweg::Ack::Flushed } else { thalweg::Ack::Accepted };
                let append = p.prepare(value.clone()).ack(ack);
                (if thread == 0 { append.submit().wait() } else { append.wait() }.unwrap().base_offset, value)
            };
            Vec::from_iter((0..1500).map(one))
        };
        let (promised, seen) = std::thread::scope(|scope| {
            let writers = [0, 1, 2].map(|thread| scope.spawn(move || append(thread)));
            let seen = Vec::from_iter(tail.map(|it| it.unwrap().1.value.unwrap()));
            (BTreeMap::from_iter(writers.into_iter().flat_map(|it| it.join().unwrap())), seen)
        });
        engine.close().unwrap();
        let engine = Engine::open(config.clone()).unwrap();
        assert!(
            values(&engine.partition("p").unwrap()).iter().eq(promised.values())
                && seen.iter().eq(promised.values())
        );
    });
}
