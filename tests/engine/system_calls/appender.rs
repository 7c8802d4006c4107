//! Makes an appender's calls for the tests that count their costs: `appender-calls allocations|system-calls`.
//! It is a program of its own, because counting replaces the global allocator.

#![forbid(unsafe_code)]

use std::pin::pin;
use std::task::{Context, Waker};

use thalweg::appender::{Appender, BorrowedRecord};
use thalweg::{AppendError, Config, Engine, OwnedShard, Record};
use thalweg_io::sim::{SimDisk, SimOptions};
use thalweg_tests::{simulated, small};

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("allocations") => allocations(),
        Some("system-calls") => system_calls(),
        _ => panic!("usage: appender-calls allocations|system-calls"),
    }
}

fn full_record() -> Record {
    Record::new(vec![7; 100]).with_key("key").with_header("name", "value").at_ms(1)
}

/// Appends in each way that may wait for room.
fn append_each_kind(appender: &mut Appender, full: &Record) {
    appender.append(&[7; 40]).unwrap();
    appender.append(full).unwrap();
    appender.claim(BorrowedRecord::from(full), 200).unwrap().fill(7);
    appender.publish(40).unwrap();
}

fn fill(appender: &mut Appender) {
    let error = std::iter::repeat_with(|| appender.try_append("tick")).find_map(Result::err);
    assert!(matches!(error, Some(AppendError::BufferFull(_))));
    assert!(matches!(appender.try_claim(BorrowedRecord::default(), 8), Err(AppendError::BufferFull(_))));
}

fn open_simulated() -> (OwnedShard, Appender) {
    let options = SimOptions { latency_ns_min: 100_000, latency_ns_max: 100_000, ..SimOptions::strict() };
    let mut shard = simulated::open(&SimDisk::with_options(1, options), &small()).unwrap();
    let p = shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    let appender = shard.block_on(p.start_appender(Some(64 << 10))).unwrap();
    (shard, appender)
}

/// Counts on a new thread, which has not used any thread-local value yet.
fn count_allocations(work: impl FnOnce() + Send) -> u64 {
    std::thread::scope(|scope| scope.spawn(|| allocation_counter::measure(work).count_total).join().unwrap())
}

fn allocations() {
    assert_eq!(count_allocations(|| drop(std::hint::black_box(Box::new(1)))), 1, "the counter works");
    let ((_shard, mut appender), full) = (open_simulated(), full_record());
    assert_eq!(count_allocations(|| append_each_kind(&mut appender, &full)), 0, "with room");
    assert_eq!(count_allocations(|| fill(&mut appender)), 0, "with a full buffer");

    // A hundred times the buffer, so that the calls wait again and again.
    let engine = Engine::open_in_memory(Config::small("unused")).unwrap();
    let mut appender = engine.create("p", Default::default()).unwrap().appender_with_buffer(4 << 10).unwrap();
    let waiting = || (0..1600).for_each(|_| append_each_kind(&mut appender, &full));
    assert_eq!(count_allocations(waiting), 0, "waiting for room");
}

/// Marks the start and the end of `work` in the trace, by looking for files that are not there.
fn traced(case: &str, work: impl FnOnce()) {
    let mark = format!("mark-{case}");
    drop(std::fs::metadata(&mark));
    work();
    drop(std::fs::metadata("mark-end"));
}

/// Runs `work` between a shard's announcement that it sleeps and the end of that sleep. The simulated disk
/// yields there, so this thread can play the caller too.
fn while_asleep(shard: &mut OwnedShard, work: impl FnOnce()) {
    while shard.turn() {}
    let (mut idle, mut context) = (pin!(shard.idle(false)), Context::from_waker(Waker::noop()));
    assert!(idle.as_mut().poll(&mut context).is_pending());
    work();
    assert!(idle.poll(&mut context).is_ready());
}

fn system_calls() {
    let ((mut shard, mut appender), full) = (open_simulated(), full_record());
    let other = shard.block_on(shard.log().start_create("other", Default::default())).unwrap();
    let append = |appender: &mut Appender| (0..20).for_each(|_| append_each_kind(appender, &full));
    while_asleep(&mut shard, || traced("idle", || append(&mut appender)));
    while_asleep(&mut shard, || {
        assert_eq!(appender.durable_end().0, 0, "the write is in flight");
        traced("writing", || append(&mut appender));
        // This shows that the shard counts as asleep.
        traced("writing-append", || drop(other.append("wakes the shard")));
    });
    shard.block_on(appender.durability().reached(appender.end() - 1)).unwrap();
    while shard.turn() {}
    traced("polling", || append(&mut appender));
    traced("full", || fill(&mut appender));
}
