//! Runs the workload and oracle of `random_faults` where its own seeds do not go: on real files, on a disk
//! that lies, with other merge thresholds, and in situations that the oracle could mistake for faults.
//!
//! `THALWEG_MODEL_SEEDS=from..to` runs other seeds; a failure prints its seed and its last steps.

pub(crate) mod flush;
mod history;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use thalweg::config::{BackendSetting, CommitSetting};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimOptions};
use thalweg_tests::Host;

use crate::simulated::random_faults::copy::{copy, look};
use crate::simulated::random_faults::events::Events;
use crate::simulated::random_faults::run::seeds;
use crate::simulated::random_faults::swarm::{Kind, Swarm};
use crate::simulated::random_faults::world::{End, World};

const STEPS: u32 = 120;
/// Every run has these, and its seed chooses among `OPTIONAL`. None of them needs the simulated disk.
const ALWAYS: [Kind; 6] =
    [Kind::Kills, Kind::Compaction, Kind::Retention, Kind::Trims, Kind::Catalog, Kind::Atomics];
const OPTIONAL: [Kind; 6] =
    [Kind::SmallCache, Kind::SmallWal, Kind::SealedTogether, Kind::Accepted, Kind::Readers, Kind::Linger];
const POWER_CUTS: [Kind; 2] = [Kind::Cuts, Kind::Nested];

/// Runs `test` in a world without I/O errors, and returns whether it passed.
fn passes(seed: u64, kinds: &[Kind], test: &dyn Fn(&mut World<'_>)) -> bool {
    let mut swarm = Swarm::draw(seed).shorter(STEPS);
    swarm.on.retain(|kind| OPTIONAL.contains(kind));
    swarm.on.extend(ALWAYS.iter().chain(kinds));
    if seed % 4 == 1 {
        swarm.on.extend([Kind::Compression, Kind::Large]);
    }
    let mut events = Events::default();
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut world = World::new(&swarm, &mut events);
        world.host.disk.set_options(SimOptions::random());
        let segment = &mut world.host.config().segment;
        segment.run_bytes_min = [0, 2 << 10, 1 << 20][seed as usize / 2 % 3];
        segment.promote_partitions_max = (seed % 5) as u32;
        test(&mut world);
    }));
    if outcome.is_err() {
        eprintln!("seed {seed} failed; its last steps:\n{}", Vec::from_iter(events.last()).join("\n"));
    }
    outcome.is_ok()
}

#[test]
fn what_was_acknowledged_is_kept_on_a_disk_that_loses_what_it_may() {
    for seed in seeds("THALWEG_MODEL_SEEDS", 50) {
        assert!(passes(seed, &POWER_CUTS, &|world| world.run_steps(&|_| ())));
    }
}

#[test]
fn what_was_acknowledged_is_kept_on_a_real_file_system() {
    for seed in 0..6 {
        assert!(passes(seed, &[], &|world| {
            let config = world.host.config();
            (config.threads.backend, config.commit.strategy) = match seed % 3 {
                0 => (BackendSetting::Blocking, CommitSetting::Dsync),
                1 => (BackendSetting::Blocking, CommitSetting::WriteThenSync),
                _ => (BackendSetting::Auto, CommitSetting::Dsync),
            };
            world.host.use_real_files();
            world.beginning_ms = thalweg_io::wall_ms();
            world.run_steps(&|_| ());
        }));
    }
}

/// Tests the oracle: it must notice a durable write that is not durable, and a write that never happens.
#[test]
fn a_disk_that_lies_is_found_out() {
    for effect in [Effect::Lie, Effect::Drop] {
        // Each restart clears the faults.
        let lie = |world: &World<'_>| {
            world.host.disk.clear_faults();
            world.host.disk.plan(FaultRule::new(OpKind::Write, effect.clone()).on(".log").always());
        };
        for seed in 0..10 {
            assert!(!passes(seed, &POWER_CUTS, &|world| world.run_steps(&lie)), "{effect:?}, seed {seed}");
        }
    }
}

#[test]
fn the_power_may_fail_during_a_close_or_while_appends_wait_for_a_wal_file() {
    for seed in 0..20 {
        assert!(passes(seed, &[Kind::SmallWal], &|world| {
            world.host.config().limits.queue_bytes_max = 1 << 20;
            world.start();
            // Several WAL files of appends.
            (0..3).for_each(|_| world.burst());
            world.host.disk.crash_after(seed * 4);
            if seed % 2 == 0 {
                world.answer_all();
                world.pause(100);
                assert!(world.host.disk.is_off());
            }
            world.restart(End::Close);
            assert!(world.counted.crash_points > 0);
        }));
    }
}

/// Retention starts with the first turn after opening, so it may remove one part of an atomic append while
/// the oracle reads the log. That is neither a torn append nor corruption.
#[test]
fn retention_may_remove_records_while_the_oracle_reads_them() {
    let has_raced = Cell::new(false);
    for seed in 0..10 {
        assert!(passes(seed, &[Kind::Clock], &|world| {
            world.start();
            for _ in 0..60 {
                world.append_atomically();
                world.answer_all();
            }
            let disk = copy(&world.host.disk);
            disk.shift_wall_ms(1_800_000);
            // An opening expires records only by the time of the one before.
            look(&disk, &world.config(), "half an hour later");
            let (_, found) = look(&disk, &world.config(), "once more");
            has_raced.set(has_raced.get() || found.values().any(|it| it.log_start > it.info.log_start.0));
            world.restart(End::Kill);
        }));
    }
    assert!(has_raced.get());
}
