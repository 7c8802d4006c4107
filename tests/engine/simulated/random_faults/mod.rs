//! Deterministic simulation: a seed chooses a configuration, a workload and a mix of faults, which together
//! are a *world*. The engine runs in it through many restarts, and an oracle checks every result.
//!
//! A world has a safety phase, in which faults, power cuts and kills come as the seed says, and a
//! liveness phase, in which nothing goes wrong any more and everything must go on. Each promise has its
//! file in `promises/`. A seed that fails is made smaller, and printed with the command that runs it.
//!
//! | variable | what | default |
//! |---|---|---|
//! | `THALWEG_SIM_SEEDS` | worlds; `from..to` for others than the first | 150 |
//! | `THALWEG_SIM_TRUNCATING` | the same for worlds of replicas (`replicas/`) | 10 |
//! | `THALWEG_SIM_BACKUPS` | the same for worlds of backups (`backups/`) | 10 |
//! | `THALWEG_SIM_APPENDERS` | the same for worlds with appenders (`appenders.rs`) | 15 |
//! | `THALWEG_SIM_COMPRESSED` | the same for worlds of all these kinds with compressed partitions | 14 |
//! | `THALWEG_SIM_SAME` | worlds that are lived twice, and compared | 5 |
//! | `THALWEG_SIM_THREADS` | threads | 2 |
//! | `THALWEG_SIM_SECONDS` | the longest a world may take; more where others have the processor | 120 |
//! | `THALWEG_SIM_SEED` | one world | |
//! | `THALWEG_SIM_WITHOUT`, `THALWEG_SIM_STEPS` | less of that one | |
//! | `THALWEG_PLANTED`, `THALWEG_PLANTED_SEEDS`, `THALWEG_PLANTED_SEED` | see `planted.rs` | |
//!
//! Long runs: `THALWEG_SIM_SEEDS=100000 THALWEG_SIM_SAME=5000 cargo test -p thalweg-tests random_faults::`.
//! Planted bugs: `THALWEG_PLANTED=all cargo test -p thalweg-tests --features planted random_faults::planted`.
//! With `THALWEG_SCOREBOARD` naming a file, a line of what was counted is added to it.

mod appenders;
#[cfg(feature = "planted")]
mod backups;
mod cancelling;
pub(crate) mod copy;
mod counted;
mod damage;
pub(crate) mod events;
mod faults;
mod holdups;
mod oracle;
#[cfg(feature = "planted")]
pub(crate) mod planted;
mod promises;
mod reading;
mod replicas;
pub(crate) mod run;
mod shrink;
mod steps;
pub(crate) mod swarm;
pub(crate) mod waiting;
pub(crate) mod world;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use counted::Counted;
use swarm::{Kind, Swarm};

#[test]
fn every_promise_is_kept_in_every_world() {
    if let Some(swarm) = shrink::asked_for() {
        run::worlds("one life", &(swarm.seed..swarm.seed + 1), |_| {
            println!("{swarm:?}");
            shrink::live(&swarm).map(|lived| lived.counted)
        });
        return;
    }
    check_resized(&run::worlds("simulation", &run::seeds("THALWEG_SIM_SEEDS", 150), |seed| {
        shrink::live(&Swarm::draw(seed)).map(|lived| lived.counted)
    }));
}

/// The worlds' WAL files are small, and must still be long enough to grow and to shrink.
#[track_caller]
fn check_resized(total: &Counted) {
    let is_sample = total.seeds < 10;
    assert!(is_sample || total.grown > 0 && total.shrunk > 0, "no WAL file has grown and shrunk: {total:?}");
}

#[test]
fn replicas_keep_their_promises_in_every_world() {
    worlds_of(Kind::Replicas, "replicas", "THALWEG_SIM_TRUNCATING", 10);
}

#[cfg(feature = "planted")]
#[test]
fn backups_keep_their_promises_in_every_world() {
    check_resized(&worlds_of(Kind::Backups, "backups", "THALWEG_SIM_BACKUPS", 10));
}

#[test]
fn appenders_keep_their_promises_in_every_world() {
    check_resized(&worlds_of(Kind::Appenders, "appenders", "THALWEG_SIM_APPENDERS", 15));
}

#[test]
fn compression_keeps_every_promise_in_every_world() {
    let asked = shrink::asked_for();
    let seeds =
        asked.as_ref().map_or_else(|| run::seeds("THALWEG_SIM_COMPRESSED", 14), |it| it.seed..it.seed + 1);
    let kinds = [
        Kind::Large,
        Kind::Replicas,
        Kind::Appenders,
        Kind::Large,
        Kind::Replicas,
        Kind::Backups,
        Kind::Bursts,
    ];
    let unpacked = kinds.map(|_| AtomicU64::new(0));
    run::worlds("compression", &seeds, |seed| {
        let nth = seed as usize % kinds.len();
        let swarm = asked.clone().unwrap_or_else(|| Swarm::draw(seed));
        let counted = shrink::live(&swarm.with(kinds[nth]).with(Kind::Compression))?.counted;
        unpacked[nth].fetch_add(counted.unpacked, Relaxed);
        Ok(counted)
    });
    for (kind, count) in kinds.iter().zip(unpacked).filter(|_| seeds.end - seeds.start >= 14) {
        assert!(count.into_inner() > 0 || *kind == Kind::Backups, "no reader has met a unit with {kind:?}");
    }
}

fn worlds_of(kind: Kind, name: &str, variable: &str, count: u64) -> Counted {
    let asked = shrink::asked_for();
    let seeds = asked.as_ref().map_or_else(|| run::seeds(variable, count), |it| it.seed..it.seed + 1);
    run::worlds(name, &seeds, |seed| {
        let swarm = asked.clone().unwrap_or_else(|| Swarm::draw(seed));
        shrink::live(&swarm.with(kind)).map(|lived| lived.counted)
    })
}

#[test]
fn the_same_seed_is_the_same_world() {
    run::worlds("determinism", &run::seeds("THALWEG_SIM_SAME", 5), |seed| {
        let swarm = Swarm::draw(seed);
        let (first, second) = (shrink::live(&swarm)?, shrink::live(&swarm)?);
        if first == second { Ok(first.counted) } else { Err(shrink::two_worlds(&swarm, &first, &second)) }
    });
}
