//! Whatever a store does to requests, no record is lost and none is there twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thalweg::{Offset, ReadFrom, Retention};
use thalweg_remote::internal::tier::{find_unused, verify};
use thalweg_remote::store::{Failure, ObjectStore, Operation, RetryConfig, RetryingStore};
use thalweg_remote::tier::{StartError, TierError};

use crate::faulty::{Fate, Faulty};
use crate::tier::mistakes::obedient;
use crate::tier::truth::rounds;
use crate::tier::world::{World, value, wait};

/// Seeds of the everyday run.
const SEEDS: u64 = 16;
/// Things that happen to a log with each.
const EVENTS: u64 = 14;
const NAMES: [&str; 3] = ["a", "b", "c"];

/// Says which seed it was.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("THALWEG_TIER_SEED={} does it again", self.0);
        }
    }
}

/// So little patience that much of what fails gets past it, and a request that hangs takes little time.
/// `deadline_ms`: little more than one try takes, or several of them.
fn hasty(store: Arc<dyn ObjectStore>, deadline_ms: u64) -> Arc<dyn ObjectStore> {
    let config = RetryConfig {
        timeout_ms: 10,
        deadline_ms,
        backoff_ms: 1,
        backoff_max_ms: 5,
        visibility_delay_ms: 100,
        ..RetryConfig::default()
    };
    Arc::new(RetryingStore::new(store, config).unwrap())
}

/// What may go wrong while the store fails. Anything else is a mistake of ours.
#[track_caller]
fn only_the_store_failed(done: Result<(), TierError>) {
    if let Err(error) = done {
        assert!(matches!(error, TierError::Store(_) | TierError::Damaged { .. }), "{error}");
    }
}

fn restart(world: &mut World) {
    world.close();
    world.open_log();
    for _ in 0..100 {
        match world.start(false) {
            Ok(()) => return,
            Err(StartError::Tier(error)) => only_the_store_failed(Err(error)),
            Err(error) => panic!("{error}"),
        }
    }
    panic!("it does not start");
}

/// Reads on where reading failed, as a consumer does.
#[track_caller]
fn read(world: &World, name: &str, from: u64, to: u64) {
    let (mut next, mut failed) = (from, 0);
    while next < to {
        let before = next;
        for record in world.partition(name).read(ReadFrom::Offset(Offset(next))).to_end().records() {
            let Ok((offset, record)) = record else { break };
            assert_eq!(offset, Offset(next), "{name}: no gap and no duplicate");
            assert_eq!(record.value.as_deref(), Some(value(name, next).as_bytes()), "{name}@{next}");
            next += 1;
        }
        failed = if next == before { failed + 1 } else { 0 };
        assert!(failed < 100, "{name}: no way past {next}");
    }
}

/// What `thalweg tier` would say of the store.
fn ask_from_outside(store: &Arc<dyn ObjectStore>, world: &World) {
    let catalog = world.catalog();
    assert_eq!(wait(find_unused(&**store, &catalog)).unwrap(), []);
    assert_eq!(wait(verify(store, &catalog, |_| {})).unwrap(), []);
}

/// A log whose tier goes through `way` to a store, and is looked at there in `truth`. Whatever is wrong with
/// the way is so from the start, until `heal` is called.
pub(crate) fn put_through_everything(
    seed: u64,
    way: Arc<dyn ObjectStore>,
    truth: &Arc<dyn ObjectStore>,
    heal: impl FnOnce(),
) {
    let _told = Seed(seed);
    let mut random = fastrand::Rng::with_seed(seed);
    let mut world = World::on(truth.clone());
    world.store = way;
    restart(&mut world);
    world.create("a", 200 << 10);
    world.create("b", 400 << 10);
    let c = world.create("c", 100 << 10).id();
    world.tier().retain(c, Retention { bytes_max: Some(300 << 10), age_max_ms: None });
    let mut ends = [0; NAMES.len()];
    for _ in 0..EVENTS {
        let at = random.usize(..NAMES.len());
        let more = ends[at] + 10 * random.u64(1..40);
        match random.u32(..10) {
            0..5 => {
                world.fill(NAMES[at], ends[at], more);
                ends[at] = more;
            }
            5 => only_the_store_failed(wait(world.tier().flush())),
            6 => only_the_store_failed(wait(world.tier().run_maintenance())),
            7 => restart(&mut world),
            _ => std::thread::scope(|scope| {
                let (world, from) = (&world, [0, 0, world.info("c").log_start.0]);
                scope.spawn(move || read(world, "a", from[0], ends[0]));
                scope.spawn(move || read(world, "b", from[1], ends[1]));
                only_the_store_failed(wait(world.tier().run_maintenance()));
                world.fill(NAMES[at], ends[at], more);
                ends[at] = more;
            }),
        }
        world.check_gone(&**truth, &NAMES);
    }
    heal();
    world.until("the store is asked again", |world| wait(world.tier().flush()).is_ok());
    world.close();
    world.store = truth.clone();
    world.open();
    for _ in 0..2 {
        world.check_store(&**truth);
        ask_from_outside(truth, &world);
        for (name, end) in NAMES.into_iter().zip(ends) {
            let start = world.info(name).log_start.0;
            assert!(start == 0 || name == "c", "{name} begins at {start}");
            world.check(name, start, end);
        }
        world.reopen();
    }
}

fn with_a_bad_store(seed: u64) {
    let faulty = Faulty::new(seed);
    faulty.attests.store(seed % 4 >= 2, Ordering::Relaxed);
    faulty.fail(1 + (seed * 7 % 30) as u32);
    let truth: Arc<dyn ObjectStore> = Arc::new(faulty.truth.clone());
    let way = hasty(faulty.clone(), [12, 40][seed as usize % 2]);
    put_through_everything(seed, way, &truth, || faulty.fail(0));
}

#[test]
fn nothing_is_lost_or_there_twice_whatever_the_store_does() {
    if let Ok(seed) = std::env::var("THALWEG_TIER_SEED") {
        return with_a_bad_store(seed.parse().unwrap());
    }
    // Most of the time each of them waits for the store.
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                seeds.take_while(|seed| *seed < SEEDS * rounds()).for_each(with_a_bad_store);
            });
        }
    });
}

#[test]
fn a_step_that_was_taken_unnoticed_is_found_before_the_next_is_planned() {
    let faulty = Faulty::new(0);
    let mut world = World::on(faulty.clone());
    world.create("a", 100 << 10);
    world.fill("a", 0, 100);
    world.flush();
    let unreachable = Fate::Refused(Failure::Unreachable);
    faulty.plan(&[
        (Operation::Create, "catalog/", Fate::AnswerLost),
        (Operation::Get, "catalog/", unreachable),
    ]);
    world.fill("a", 100, 150);
    // Whoever uploads it, this call or the worker by itself.
    let _ = wait(world.tier().flush());
    world.fill("a", 150, 300);
    world.until("it goes on", |world| wait(world.tier().flush()).is_ok());
    world.check_store(&faulty.truth);
    world.reopen();
    world.check("a", 0, 300);
}

#[test]
fn an_object_is_read_back_unless_the_store_has_found_its_checksum() {
    let faulty = Faulty::new(0);
    faulty.attests.store(true, Ordering::Relaxed);
    let world = obedient(&faulty);
    world.create("a", 1 << 30);
    let is_read_back = |from, attested| {
        faulty.plan(&[(Operation::Info, "segment/", attested)]);
        if faulty.still_planned() == 1 {
            faulty.plan(&[(Operation::Get, "segment/", Fate::Well)]);
        }
        world.fill("a", from, from + 100);
        world.flush();
        faulty.still_planned() == 0
    };
    assert!(!is_read_back(0, Fate::Well));
    assert!(is_read_back(100, Fate::Damaged));
    assert!(is_read_back(200, Fate::Short));
    world.check_store(&faulty.truth);
}

#[test]
fn what_was_refused_is_missed_though_others_went() {
    let faulty = Faulty::new(0);
    let world = obedient(&faulty);
    world.create("a", 1 << 30);
    world.fill("a", 0, 1000);
    // The first of several. Those behind it are of no use without it.
    let refused = Fate::Refused(Failure::Refused);
    faulty.plan(&[(Operation::Create, "segment/0000000100000001", refused)]);
    let done = wait(world.tier().flush());
    assert!(matches!(done, Err(TierError::Store(_))), "{done:?}");
    world.check_store(&faulty.truth);
    world.check("a", 0, 1000);
}

#[test]
fn an_index_that_comes_short_is_an_error_and_no_gap() {
    let faulty = Faulty::new(0);
    let world = World::on(faulty.clone());
    let a = world.create("a", 1 << 30);
    world.fill("a", 0, 1000);
    world.flush();
    a.trim_local(Offset(1000)).wait().unwrap();
    faulty.plan(&[(Operation::GetRange, "segment/", Fate::Short); 3]); // as often as it is asked for
    let first = a.read(ReadFrom::Offset(Offset(0))).to_end().records().next().unwrap();
    assert!(first.is_err(), "{first:?}");
    world.check("a", 0, 1000);
}
