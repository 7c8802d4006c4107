//! Seeded runs of a cluster under partitions, kills, power cuts and changes of members. porcupine-rs checks
//! that what the clients saw is linearizable.

mod history;
mod machine;

use std::io::Write as _;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use thalweg_io::sim::SimRandom;
use thalweg_raft::raft_rs::upstream::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};
use thalweg_raft::testing::{Cluster, ClusterConfig};

use history::Clients;
use machine::{Disks, Machine};

const TICKS: u64 = 250;
const NODES_MAX: usize = 6;

struct Run {
    cluster: Cluster<Machine>,
    random: SimRandom,
    /// Nodes that restart as soon as they are down.
    flapping: bool,
}

impl Run {
    fn pick(&mut self, ids: &[u64]) -> u64 {
        ids[self.random.below(ids.len() as u64) as usize]
    }

    fn fault(&mut self) {
        let ids = self.cluster.ids();
        let (any, other) = (self.pick(&ids), self.pick(&ids));
        let victim = self.cluster.leader().filter(|_| self.random.chance(0.5)).unwrap_or(any);
        match self.random.below(16) {
            0 | 1 => self.cluster.partition(&[victim]),
            2 => self.cluster.partition(&[victim, other]),
            3 => self.cluster.block(victim, other),
            4 | 5 => self.cluster.kill(victim),
            6..=8 => self.cluster.cut_power(victim, self.random.below(4)),
            9 => ids.iter().for_each(|id| self.cluster.cut_power(*id, self.random.below(3))),
            10..=12 => self.change_members(),
            _ => {}
        }
        if self.random.chance(0.4) {
            self.cluster.heal();
        }
    }

    /// Adds, demotes or removes one node, or replaces one by joint consensus.
    fn change_members(&mut self) {
        let Some(leader) = self.cluster.leader() else { return };
        let voters = self.cluster.node(leader).unwrap().status().voters;
        let outside: Vec<_> = self.cluster.ids().into_iter().filter(|id| !voters.contains(id)).collect();
        let mut changes = Vec::new();
        if voters.len() > 2 && self.random.chance(0.6) {
            let kind = if self.random.chance(0.3) {
                ConfChangeType::AddLearnerNode
            } else {
                ConfChangeType::RemoveNode
            };
            changes.push((kind, self.pick(&voters)));
        }
        if changes.is_empty() || self.random.chance(0.5) {
            let has_room = self.cluster.ids().len() < NODES_MAX;
            let new = if outside.is_empty() {
                has_room.then(|| self.cluster.add_node())
            } else {
                Some(self.pick(&outside))
            };
            changes.extend(new.map(|id| (ConfChangeType::AddNode, id)));
        }
        let single = |(change_type, node_id)| ConfChangeSingle { change_type, node_id, ..Default::default() };
        let change =
            ConfChangeV2 { changes: changes.into_iter().map(single).collect(), ..Default::default() };
        self.cluster.with_node(leader, |node| _ = node.propose_conf_change(change));
    }
}

/// Returns the clients, with their checked history.
fn run(seed: u64) -> Clients {
    let mut random = SimRandom::new(seed, "run");
    let mut config = ClusterConfig::new([3, 3, 3, 5][random.below(4) as usize], seed);
    (config.delay_ticks_max, config.loss) =
        (1 + random.below(3), [0.0, 0.01, 0.05][random.below(3) as usize]);
    config.snapshot_entries = [8, 30, 1000][random.below(3) as usize];
    let (mut disks, flapping) = (Disks::new(seed % 10 == 9), random.chance(0.3));
    let mut run =
        Run { cluster: Cluster::with_machines(config, move |id| disks.machine(id)), random, flapping };
    let mut clients = Clients::new(seed);
    for _ in 0..TICKS {
        if run.random.chance(0.04) {
            run.fault();
        }
        for id in run.cluster.ids() {
            if run.flapping || run.random.chance(0.1) {
                run.cluster.restart(id);
            }
        }
        clients.start_requests(&mut run.cluster);
        run.cluster.tick();
        clients.finish_requests(&mut run.cluster);
    }
    clients.check();
    run.cluster.heal();
    // Power cuts that are still planned must not hit the last reads.
    for id in run.cluster.ids() {
        run.cluster.cut_power(id, u64::MAX / 2);
        run.cluster.restart(id);
    }
    clients.read_all(&mut run.cluster);
    clients.check();
    clients
}

fn seeds() -> Range<u64> {
    let given = std::env::var("THALWEG_RAFT_SEEDS").unwrap_or_else(|_| "5".to_owned());
    let (from, to) = given.split_once("..").unwrap_or(("0", &given));
    from.parse().unwrap()..to.parse().unwrap()
}

#[test]
fn every_run_is_linearizable() {
    let Range { start, end } = seeds();
    let (next, answered, failed) = (AtomicU64::new(start), AtomicU64::new(0), AtomicU64::new(0));
    let work = || {
        while let Some(seed) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < end) {
            match std::panic::catch_unwind(|| run(seed).answered()) {
                Ok(count) => answered.fetch_add(count, Ordering::Relaxed),
                Err(_) => {
                    eprintln!("again: THALWEG_RAFT_SEEDS={seed}..{}", seed + 1);
                    failed.fetch_add(1, Ordering::Relaxed)
                }
            };
        }
    };
    std::thread::scope(|scope| _ = [scope.spawn(work), scope.spawn(work)]);
    let (answered, runs) = (answered.into_inner(), end - start);
    println!("{runs} runs, {answered} answered requests");
    assert_eq!(failed.into_inner(), 0, "runs failed");
    assert!(runs < 5 || answered > 20 * runs, "the clusters made little progress");
    if let Some(path) = std::env::var_os("THALWEG_SCOREBOARD") {
        let line = format!(r#"{{"method": "Raft", "counted": {{"seeds": {runs}, "requests": {answered}}}}}"#);
        let mut file = std::fs::File::options().append(true).create(true).open(path).unwrap();
        file.write_all((line + "\n").as_bytes()).unwrap();
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    (0..2).for_each(|seed| assert_eq!(run(seed).describe(), run(seed).describe()));
}

#[cfg(feature = "planted")]
#[test]
fn planted_bugs_are_caught() {
    use thalweg_raft::internal::{Planted, plant};
    // Each search starts at a seed that is known to work.
    let bugs = [
        (Planted::SendBeforePersist, "lost entries", 2),
        (Planted::VoteLost, "lost its vote", 0),
        (Planted::ApplyPastCommit, "not linearizable", 23),
    ];
    for (bug, complaint, first) in bugs {
        plant(Some(bug));
        let is_caught = |seed: &u64| {
            let panic = std::panic::catch_unwind(|| run(*seed).answered()).err();
            panic
                .and_then(|panic| panic.downcast::<String>().ok())
                .is_some_and(|said| said.contains(complaint))
        };
        let seed = (first..first + 100).find(is_caught).unwrap_or_else(|| panic!("{bug:?} was not caught"));
        plant(None);
        // The same run must pass without the bug.
        run(seed);
        println!("{bug:?} is caught by seed {seed}");
    }
}
