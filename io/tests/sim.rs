//! The contract on the simulated disk.

use thalweg_io::sim::{Effect, FaultRule, OpKind, SimBackend, SimDisk, SimOptions};
use thalweg_io::{Op, Reactor};

use crate::contract;
use crate::contract::Case;

fn run(case: Case<SimBackend>, options: &SimOptions) {
    for seed in 0..4 {
        let reactor = Reactor::new(SimDisk::with_options(seed, options.clone()).backend());
        reactor.block_on(case(reactor.clone()));
    }
}

fn reordered(case: Case<SimBackend>) {
    run(case, &SimOptions::random());
}

fn in_order(case: Case<SimBackend>) {
    run(case, &SimOptions { reorder: false, ..SimOptions::strict() });
}

contract!(reordered);
contract!(in_order);

/// What does not depend on a clock that goes on by itself, or on another thread.
mod without_a_real_clock {
    crate::contract!(@cases reordered:
        a_park_ends_at_its_deadline
        a_park_ends_when_an_operation_does
        completions_are_seen_without_parking
        paths_outside_the_data_directory_are_refused
        requests_that_are_not_in_blocks_are_refused
    );
}

#[test]
fn a_dropped_backend_waits_for_its_writes() {
    contract::dropped_with_writes_in_flight(SimDisk::new(1).backend());
}

#[test]
#[should_panic(expected = "what a task said")]
fn a_panic_in_a_task_reaches_whoever_runs_it() {
    let reactor = Reactor::new(SimDisk::new(1).backend());
    let sleeper = reactor.clone();
    reactor.spawn(async move {
        sleeper.sleep_us(10).await;
        panic!("what a task said");
    });
    reactor.block_on(reactor.sleep_us(1_000_000));
}

#[test]
fn what_is_in_flight_is_waited_for_as_long_as_was_said() {
    let disk = SimDisk::new(1);
    disk.plan(FaultRule::new(OpKind::CreateDir, Effect::Delay(3_000_000)));
    let reactor = Reactor::new(disk.backend());
    drop(reactor.start(Op::CreateDir { path: "dir".into() }));
    let settled = [1000, 1000, 5000, 0].map(|micros| reactor.block_on(reactor.settled_within(micros)));
    assert_eq!(settled, [false, false, true, true]);
    assert!((3_000_000..4_000_000).contains(&disk.now().0), "{:?}", disk.now());
}

#[test]
#[should_panic(expected = "the first")]
fn a_panic_is_not_covered_by_the_tasks_that_end_after_it() {
    let reactor = Reactor::new(SimDisk::new(1).backend());
    reactor.spawn(async { panic!("the first") });
    reactor.spawn(async { panic!("the second") });
    reactor.spawn(async {});
    reactor.run_tasks(64);
}
