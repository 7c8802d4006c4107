//! Kills or pauses the process that owns a data directory, or limits its resources. The next owner must find
//! every acknowledged record, and must not start while the previous one can still write.
//!
//! `THALWEG_KILLS` says how many cycles each backend goes through (default 4); a cycle kills two to five
//! processes. `THALWEG_SEED` draws the moments of the kills (default 1); what the kernel does meanwhile
//! differs from run to run.

mod cycle;
mod ledger;
mod limits;
mod process;
mod signals;
mod zombie;

use cycle::{Cycles, Seen};
use thalweg_tests::scoreboard;

/// A number from the environment.
fn number(name: &str, default: u64) -> u64 {
    let set = std::env::var(name).ok();
    set.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text}: a number is wanted")))
}

/// Goes through the cycles of one backend.
fn killed(backend: &str, method: &str) {
    let (cycles, seed) = (number("THALWEG_KILLS", 4), number("THALWEG_SEED", 1));
    let mut log = Cycles::new(backend, seed);
    for cycle in 0..cycles {
        if let Err(why) = log.cycle() {
            panic!(
                "cycle {cycle}: {why}\nTHALWEG_SEED={seed} THALWEG_KILLS={cycles} \
                 cargo test -p thalweg-tests kills_on_{backend}"
            );
        }
    }
    let seen = &log.seen;
    scoreboard::count(method, &counted(seen));
    println!(
        "{backend}: most WAL read {} KiB, longest opening {} ms",
        seen.wal_bytes_max >> 10,
        seen.open_us_max / 1000
    );
    assert!(seen.records > 0 && seen.kills_while_opening > 0, "{seen:?}: nothing was put to the test");
    killed_while_resizing(backend, seed, cycles.div_ceil(4));
}

/// Each round has a new log, because only a small one shrinks at a close.
fn killed_while_resizing(backend: &str, seed: u64, rounds: u64) {
    for round in 0..rounds {
        let mut log = Cycles::new(backend, seed + round);
        log.wal_file_bytes = Some(16 << 20);
        for _ in 0..2 {
            log.restarting_cycle().unwrap_or_else(|why| panic!("THALWEG_SEED={seed}, round {round}: {why}"));
        }
        assert!(log.seen.grown > 0 && log.seen.shrunk > 0, "{:?}", log.seen);
    }
}

fn counted(seen: &Seen) -> [(&'static str, u64); 6] {
    [
        ("kills", seen.kills),
        ("kills while opening", seen.kills_while_opening),
        ("openings checked", seen.looks),
        ("second owners refused", seen.refused_while_alive),
        ("waits for a dead owner", seen.waits_for_the_dead),
        ("records acknowledged or read", seen.records),
    ]
}

#[test]
fn what_was_acknowledged_survives_kills_on_uring() {
    match thalweg_io::boot::try_ring() {
        Ok(_) => killed("uring", "kill -9, uring"),
        Err(why) => thalweg_tests::not_run("kill -9 on io_uring", &why),
    }
}

#[test]
fn what_was_acknowledged_survives_kills_on_blocking() {
    killed("blocking", "kill -9, blocking");
}
