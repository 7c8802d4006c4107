//! The controller's decisions, and replication between real engines on simulated disks and networks.
//!
//! | variable | what | default |
//! |---|---|---|
//! | `THALWEG_ISR_SEEDS` | simulated clusters; `from..to` for others than the first | 5 |

#![forbid(unsafe_code)]

mod controller;
mod faults;
mod history;
mod host;
mod placement;
mod proofs;
mod world;

use std::io::Write as _;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::world::World;

/// Runs one cluster through its faults, lets it recover, and checks every replica.
fn run(seed: u64) -> World {
    let mut world = World::new(seed);
    let mut faults = faults::Faults::new(seed, &mut world);
    for _ in 0..400 {
        faults.inject(&mut world);
        world.produce();
        world.tick();
    }
    world.recover();
    world
}

fn seeds() -> Range<u64> {
    let given = std::env::var("THALWEG_ISR_SEEDS").unwrap_or_else(|_| "5".to_owned());
    let (from, to) = given.split_once("..").unwrap_or(("0", &given));
    from.parse().unwrap()..to.parse().unwrap()
}

#[test]
fn committed_records_survive_and_replicas_converge() {
    let Range { start, end } = seeds();
    let (next, acked, failed) = (AtomicU64::new(start), AtomicU64::new(0), AtomicU64::new(0));
    let work = || {
        while let Some(seed) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < end) {
            match std::panic::catch_unwind(|| run(seed).history.acks) {
                Ok(count) => acked.fetch_add(count, Ordering::Relaxed),
                Err(_) => {
                    eprintln!("again: THALWEG_ISR_SEEDS={seed}..{}", seed + 1);
                    failed.fetch_add(1, Ordering::Relaxed)
                }
            };
        }
    };
    std::thread::scope(|scope| _ = [scope.spawn(work), scope.spawn(work)]);
    let (acked, runs) = (acked.into_inner(), end - start);
    println!("{runs} runs, {acked} acknowledged batches");
    assert_eq!(failed.into_inner(), 0, "runs failed");
    assert!(runs < 5 || acked > 50 * runs, "the clusters made little progress");
    if let Some(path) = std::env::var_os("THALWEG_SCOREBOARD") {
        let line =
            format!(r#"{{"method": "replication", "counted": {{"seeds": {runs}, "batches": {acked}}}}}"#);
        let mut file = std::fs::File::options().append(true).create(true).open(path).unwrap();
        file.write_all((line + "\n").as_bytes()).unwrap();
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let outcome = |world: World| (world.history.acks, world.frames_sent, world.metadata);
    assert!(outcome(run(1)) == outcome(run(1)));
}

#[test]
fn an_idle_cluster_sends_nothing_and_has_no_timer() {
    let mut world = World::new(1);
    world.recover();
    (0..50).for_each(|_| world.tick());
    let before = world.frames_sent;
    (0..100).for_each(|_| world.tick());
    assert_eq!(world.frames_sent, before);
    assert!(world.hosts.iter().all(|host| host.running.as_ref().unwrap().deadline.is_none()));
}

#[cfg(feature = "planted")]
#[test]
fn planted_bugs_are_caught() {
    use thalweg_cluster::planted::{Planted::*, plant};
    // Each search starts at a seed that is known to work, because some bugs show in few runs.
    let bugs = [
        (IsrWithoutCompare, 16),
        (JoinerCountsLate, 35),
        (LeaverLeavesEarly, 3),
        (JoinerBehindWatermark, 0),
        (JoinerBehindEpoch, 16),
        (IsrBelowMinimum, 49),
        (RestartKeepsEpoch, 497),
        (NewDirectoryStaysInSync, 0),
        (ActsBeforeRegistration, 19),
        (AckBeforeFlush, 2),
        (LeaderFlushIgnored, 87),
        (DivergenceKept, 0),
        (RestoredReplicaTrusted, 18),
    ];
    let scripted: [(_, fn()); 2] = [
        (MissedTombstonesIgnored, || proofs::miss_a_tombstone(false)),
        (GapDropsPrefix, proofs::return_inside_a_gap),
    ];
    for (bug, script) in scripted {
        plant(Some(bug));
        assert!(std::panic::catch_unwind(script).is_err(), "{bug:?} is not caught");
        plant(None);
        script();
    }
    for (bug, first) in bugs {
        plant(Some(bug));
        let found = (first..first + 500).find(|seed| std::panic::catch_unwind(|| drop(run(*seed))).is_err());
        plant(None);
        let seed = found.unwrap_or_else(|| panic!("{bug:?} is not caught"));
        // The same run must pass without the bug.
        run(seed);
        println!("{bug:?} is caught by seed {seed}");
    }
}
