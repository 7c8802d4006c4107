//! Chooses what goes wrong in a run, and plays the failure detector, the operator and the consumers.

use std::time::Duration;

use thalweg::Offset;
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::{NodeId, PartitionKey};
use thalweg_io::sim::SimRandom;

use crate::host::Host;
use crate::world::{Noise, World};

#[derive(Clone, Copy)]
enum Fault {
    Kill,
    PowerCut,
    PowerCutOfAll,
    Wipe,
    Pause,
    DiskStall,
    MetadataDelay,
    Partition,
    OneWayPartition,
    FalseSuspicion,
    Reconnect,
    Trim,
    Reassign,
    PreferredElection,
    UncleanElection,
    CancelReassignment,
    Corruption,
    CleanStop,
    Snapshot,
    Restore,
}

/// Each with its chance per tick, in the runs that have it.
const FAULTS: [(Fault, f64); 18] = [
    (Fault::Kill, 0.01),
    (Fault::PowerCut, 0.02),
    (Fault::PowerCutOfAll, 0.003),
    (Fault::Wipe, 0.02),
    (Fault::Pause, 0.015),
    (Fault::DiskStall, 0.03),
    (Fault::MetadataDelay, 0.03),
    (Fault::Partition, 0.01),
    (Fault::OneWayPartition, 0.03),
    (Fault::FalseSuspicion, 0.03),
    (Fault::Reconnect, 0.01),
    (Fault::Trim, 0.03),
    (Fault::Reassign, 0.02),
    (Fault::PreferredElection, 0.05),
    (Fault::UncleanElection, 0.2),
    (Fault::CancelReassignment, 0.05),
    (Fault::Corruption, 0.005),
    (Fault::CleanStop, 0.01),
];

/// Whether the controller knows the node's present disk.
fn is_known(world: &World, host: &Host) -> bool {
    world.controller.image().nodes[&host.id].registration.directory == host.directory
}

pub(crate) struct Faults {
    random: SimRandom,
    chosen: Vec<(Fault, f64)>,
    /// Whether a wipe or an unclean election has happened: only those may leave an ISR of one.
    is_degraded: bool,
    /// A corrupt replica and a wiped disk together could lose both copies of a record.
    has_wipes: bool,
}

impl Faults {
    /// Each run has about half of the faults, so that they do not hide each other.
    pub(crate) fn new(seed: u64, world: &mut World) -> Faults {
        let mut random = SimRandom::new(seed, "faults");
        let mut noise = |most: f64| {
            let [loss, repeat, late] =
                [(); 3].map(|()| if random.chance(0.5) { random.unit() * most } else { 0.0 });
            Noise { loss, repeat, late }
        };
        (world.frame_noise, world.request_noise) = (noise(0.04), noise(0.7));
        let mut chosen: Vec<_> = FAULTS.into_iter().filter(|_| random.chance(0.5)).collect();
        if random.chance(0.3) {
            // Only node 0 loses data, and the others are never away for longer than it waits for them.
            chosen.retain(|(fault, _)| {
                !matches!(fault, Fault::Wipe | Fault::Corruption | Fault::UncleanElection)
            });
            chosen.extend([(Fault::Snapshot, 0.03), (Fault::Restore, 0.02)]);
            world.hosts[0].compare_timeout = Duration::from_secs(60);
        }
        let has_wipes = chosen.iter().any(|(fault, _)| matches!(fault, Fault::Wipe));
        Faults { random, chosen, is_degraded: false, has_wipes }
    }

    pub(crate) fn inject(&mut self, world: &mut World) {
        for (fault, chance) in self.chosen.clone() {
            if self.random.chance(chance) {
                self.inject_one(world, fault);
            }
        }
        let (node, key) = self.pick(world);
        let host = &mut world.hosts[node as usize];
        let is_silent = host.running.is_none() || host.paused_until > world.now;
        if self.random.chance(0.2) {
            host.start(&mut self.random);
        }
        if self.random.chance(0.2)
            && let Some((_, records)) = host.read(key, 10)
        {
            world.history.observe(key, records);
        }
        if self.random.chance(0.3) {
            world.decide(if is_silent { Request::Fence(node) } else { Request::Unfence(node) });
        }
        world.blocked.retain(|_| !self.random.chance(0.03));
    }

    fn pick(&mut self, world: &World) -> (NodeId, PartitionKey) {
        let partitions = world.partitions();
        let key = partitions[self.random.below(partitions.len() as u64) as usize].0;
        (self.random.below(world.hosts.len() as u64) as NodeId, key)
    }

    fn inject_one(&mut self, world: &mut World, fault: Fault) {
        let ((node, key), (other, _)) = (self.pick(world), self.pick(world));
        let (until, count) = (world.now + self.random.below(40), world.hosts.len() as NodeId);
        let host = &mut world.hosts[node as usize];
        match fault {
            Fault::Kill => host.stop(false),
            Fault::PowerCut => host.stop(true),
            Fault::PowerCutOfAll => world.hosts.iter_mut().for_each(|host| host.stop(true)),
            Fault::CleanStop => host.close(),
            Fault::Snapshot => world.hosts[0].take_snapshot(),
            Fault::Restore => world.hosts[0].restore(),
            Fault::Wipe => self.wipe(world, node),
            Fault::Pause => host.paused_until = until,
            Fault::DiskStall => host.stalled_until = until,
            Fault::MetadataDelay => host.uninformed_until = until,
            Fault::Partition => {
                world.blocked.extend((0..count).flat_map(|each| [(node, each), (each, node)]))
            }
            Fault::OneWayPartition => drop(world.blocked.insert((node, other))),
            Fault::FalseSuspicion => drop(world.decide(Request::Fence(node))),
            Fault::Reconnect => host.running.iter_mut().for_each(|it| it.replicator.reconnected(other)),
            Fault::Trim => {
                let Some((replica, info)) = host.replica(key) else { return };
                let start = info.high_watermark.0.saturating_sub(self.random.below(20));
                drop(replica.partition().trim(Offset(start)));
                world.history.of(key).trimmed = world.history.of(key).trimmed.max(start);
            }
            Fault::Reassign => {
                let target = (0..2 + self.random.below(2) as NodeId).map(|step| (node + step) % count);
                world.decide(Request::Reassign(key, target.collect()));
            }
            Fault::CancelReassignment => drop(world.decide(Request::CancelReassignment(key))),
            Fault::Corruption => {
                if let Some(process) = host.running.as_mut().filter(|_| !self.has_wipes) {
                    process.replicator.report_corrupt(key);
                }
            }
            Fault::PreferredElection => drop(world.decide(Request::ElectPreferred(key))),
            Fault::UncleanElection => {
                if world.hosts.iter().all(|host| is_known(world, host))
                    && world.decide(Request::ElectUnclean(key))
                {
                    (world.history.of(key).is_void, self.is_degraded) = (true, true);
                }
            }
        }
    }

    /// `min.insync.replicas` is 2, so one disk may be lost at a time.
    fn wipe(&mut self, world: &mut World, node: NodeId) {
        let awaits_repair = |isr: &[NodeId]| isr.len() < 2 && self.is_degraded;
        if world.hosts.iter().all(|host| is_known(world, host))
            && !world.partitions().iter().any(|(_, it)| awaits_repair(&it.isr))
        {
            world.hosts[node as usize].stop(true);
            world.hosts[node as usize] = Host::new(node, &mut self.random);
            self.is_degraded = true;
        }
    }
}
