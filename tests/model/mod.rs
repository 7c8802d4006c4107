//! The simulator's workload and oracle where its own seeds do not go: on real files, on a disk that lies,
//! with other merge thresholds, and in two races.
//!
//! `THALWEG_MODEL_SEEDS=from..to` runs other seeds; a failure prints its seed and its last steps.

use std::panic::{AssertUnwindSafe, catch_unwind};

use thalweg::config::{BackendSetting, CommitSetting};
use thalweg::{Ack, AppendOptions};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimOptions};
use thalweg_tests::Host;

use crate::sim::events::Events;
use crate::sim::run::seeds;
use crate::sim::swarm::{Kind, Swarm};
use crate::sim::world::{End, World};

const STEPS: u32 = 120;
/// Every run has these, and its seed chooses among `OPTIONAL`. None of them needs the simulated disk.
const ALWAYS: [Kind; 6] =
    [Kind::Kills, Kind::Compaction, Kind::Retention, Kind::Trims, Kind::Catalog, Kind::Joints];
const OPTIONAL: [Kind; 6] =
    [Kind::SmallCache, Kind::SmallWal, Kind::JointSealing, Kind::Accepted, Kind::Readers, Kind::Linger];
const POWER_CUTS: [Kind; 2] = [Kind::Cuts, Kind::Nested];

/// Runs `test` in a world without I/O errors, and returns whether it passed.
fn passes(seed: u64, kinds: &[Kind], test: &dyn Fn(&mut World<'_>)) -> bool {
    let mut swarm = Swarm::draw(seed).shorter(STEPS);
    swarm.on.retain(|kind| OPTIONAL.contains(kind));
    swarm.on.extend(ALWAYS.iter().chain(kinds));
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
    for seed in seeds("THALWEG_MODEL_SEEDS", 2000) {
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

/// Queues several WAL files of appends, and calls `race` a little later in each run.
fn during_a_backlog(race: &dyn Fn(&mut World<'_>)) {
    for seed in 0..20 {
        assert!(passes(seed, &[Kind::SmallWal], &|world| {
            world.host.config().limits.queue_bytes_max = 1 << 20;
            world.start();
            for name in ["p0", "p1", "p2"].repeat(30) {
                let records = vec![world.record(5000)];
                world.append_records(
                    name,
                    AppendOptions { ack: Ack::Flushed, expected_offset: None },
                    records,
                );
            }
            world.pause(seed / 2);
            race(world);
        }));
    }
}

#[test]
fn a_partition_can_be_deleted_while_its_records_are_sealed() {
    during_a_backlog(&|world| {
        world.delete("p0".to_owned());
        world.restart(End::Cut);
    });
}

#[test]
fn a_close_answers_the_appends_that_wait_for_a_wal_file() {
    during_a_backlog(&|world| world.restart(End::Close));
}
