//! Nodes, a faulty network, and a controller. A list stands in for the replicated metadata log.

use std::collections::BTreeSet;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use thalweg::Record;
use thalweg_cluster::controller::{Controller, Request};
use thalweg_cluster::image::{Assignment, Change, NodeId, PartitionKey};
use thalweg_cluster::replication::Frame;
use thalweg_io::sim::SimRandom;

use crate::history::{History, Written, key_of};
use crate::host::{COMPACTED, Host};

const TICK: Duration = Duration::from_millis(10);
const TURNS_PER_TICK: usize = 12;
/// A healthy cluster settles within this many ticks.
const RECOVERY_TICKS: u64 = 3000;

#[derive(Clone)]
enum Packet {
    Frame(Frame),
    Request(Request),
}

/// The chances that a packet is lost, repeated, or late.
#[derive(Clone, Copy, Default)]
pub(crate) struct Noise {
    pub loss: f64,
    pub repeat: f64,
    pub late: f64,
}

pub(crate) struct World {
    pub hosts: Vec<Host>,
    pub controller: Controller,
    pub metadata: Vec<Vec<Change>>,
    pub history: History,
    pub now: u64,
    pub frame_noise: Noise,
    pub request_noise: Noise,
    /// Senders and receivers between which nothing passes.
    pub blocked: BTreeSet<(NodeId, NodeId)>,
    pub frames_sent: u64,
    pub random: SimRandom,
    in_flight: Vec<(u64, Packet)>,
    records: u64,
}

impl World {
    /// Three or four registered nodes.
    pub(crate) fn without_topics(seed: u64) -> World {
        let mut random = SimRandom::new(seed, "world");
        let mut world = World {
            hosts: (0..3 + random.below(2) as NodeId).map(|id| Host::new(id, &mut random)).collect(),
            controller: Controller::default(),
            metadata: Vec::new(),
            history: History::default(),
            now: 0,
            frame_noise: Noise::default(),
            request_noise: Noise::default(),
            blocked: BTreeSet::new(),
            frames_sent: 0,
            random,
            in_flight: Vec::new(),
            records: 0,
        };
        world.hosts.iter_mut().for_each(|host| host.start(&mut world.random));
        (0..3).for_each(|_| world.tick());
        world
    }

    /// With two topics that have three replicas of each partition.
    pub(crate) fn new(seed: u64) -> World {
        let mut world = World::without_topics(seed);
        for (topic, partitions) in [(1, 2), (COMPACTED, 1)] {
            assert!(world.decide(Request::CreateTopic {
                topic,
                partitions,
                replication_factor: 3,
                min_isr: 2
            }));
        }
        world
    }

    /// Returns whether the controller took the request.
    pub(crate) fn decide(&mut self, request: Request) -> bool {
        let Ok(changes) = self.controller.decide(request) else { return false };
        self.metadata.extend(Some(changes).filter(|changes| !changes.is_empty()));
        true
    }

    pub(crate) fn partitions(&self) -> Vec<(PartitionKey, Assignment)> {
        self.controller.image().partitions.clone().into_iter().collect()
    }

    /// Writes with `acks=all` to some of the nodes that take themselves for a leader.
    pub(crate) fn produce(&mut self) {
        for (key, _) in self.partitions() {
            for index in 0..self.hosts.len() {
                if self.hosts[index].paused_until <= self.now && self.random.chance(0.5) {
                    self.append(index, key);
                }
            }
        }
    }

    pub(crate) fn append(&mut self, index: usize, key: PartitionKey) -> Option<()> {
        let process = self.hosts[index].running.as_mut()?;
        let leader = process.replicator.leadership(key).filter(|it| it.has_enough_replicas())?;
        let numbers = self.records..self.records + 1 + self.random.below(3);
        let repeats = 1 + self.random.below(200) as usize;
        let record =
            |number: u64| Record::new(number.to_le_bytes().repeat(repeats)).with_key(vec![key_of(number)]);
        let ticket = leader.append(numbers.clone().map(record).collect::<Vec<_>>());
        self.records = numbers.end;
        process.producers.push(Box::pin(async move {
            let offsets = ticket.await.ok()?.remove(0);
            leader.committed(offsets.end).await.ok()?;
            Some(Written { key, offset: offsets.start.0, numbers })
        }));
        Some(())
    }

    pub(crate) fn tick(&mut self) {
        self.now += 1;
        let is_paused = |node: NodeId| self.hosts[node as usize].paused_until > self.now;
        let is_due = |(due, packet): &mut (u64, Packet)| {
            *due <= self.now && !matches!(packet, Packet::Frame(frame) if is_paused(frame.to()))
        };
        for (_, packet) in Vec::from_iter(self.in_flight.extract_if(.., is_due)) {
            match packet {
                Packet::Request(request) => drop(self.decide(request)),
                Packet::Frame(frame) => {
                    if let Some(process) = &mut self.hosts[frame.to() as usize].running {
                        process.replicator.receive(frame);
                    }
                }
            }
        }
        (0..self.hosts.len()).for_each(|index| self.run_host(index));
        self.check_electable();
    }

    fn run_host(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let Some(process) = host.running.as_mut().filter(|_| host.paused_until <= self.now) else { return };
        let count = if host.uninformed_until > self.now { 0 } else { 1 + self.random.below(30) as usize };
        for changes in self.metadata[process.applied..].iter().take(count) {
            process.replicator.apply(changes);
            process.applied += 1;
        }
        let (waker, mut packets) = (&mut Context::from_waker(Waker::noop()), Vec::new());
        for _ in 0..2 {
            for _ in 0..TURNS_PER_TICK / 2 {
                if !process.shard.turn() && host.stalled_until <= self.now {
                    host.disk.advance_us(500);
                }
            }
            let output = process.replicator.poll(waker, TICK * self.now as u32);
            process.deadline = output.deadline;
            self.frames_sent += output.frames.len() as u64;
            let frames =
                output.frames.into_iter().filter(|frame| !self.blocked.contains(&(host.id, frame.to())));
            packets.extend(frames.map(Packet::Frame).chain(output.requests.into_iter().map(Packet::Request)));
        }
        process.producers.retain_mut(|producer| {
            let Poll::Ready(written) = producer.poll_unpin(waker) else { return true };
            written.into_iter().for_each(|written| self.history.acknowledge(written));
            false
        });
        packets.into_iter().for_each(|packet| self.send(packet));
    }

    fn send(&mut self, packet: Packet) {
        let noise = if matches!(packet, Packet::Frame(_)) { self.frame_noise } else { self.request_noise };
        let copies = u8::from(!self.random.chance(noise.loss)) + u8::from(self.random.chance(noise.repeat));
        for copy in 0..copies {
            let delay = if copy > 0 || self.random.chance(noise.late) { self.random.below(40) } else { 0 };
            self.in_flight.push((self.now + 1 + delay, packet.clone()));
        }
    }

    /// Each member of an ISR has flushed every committed record, unless its disk was just wiped or is an old
    /// copy.
    fn check_electable(&mut self) {
        for (key, assignment) in self.partitions() {
            let committed = self.history.committed_end(key);
            assert!(
                !assignment.isr.is_empty() || self.history.of(key).is_void,
                "{key}: no replica is electable"
            );
            for node in assignment.isr {
                let host = &mut self.hosts[node as usize];
                let is_wiped = self.controller.image().nodes[&node].registration.directory != host.directory;
                if host.running.is_some() && !is_wiped && !host.is_restored && committed > 0 {
                    let flushed = host.replica(key).map_or(0, |(_, info)| info.flushed.0);
                    assert!(
                        flushed >= committed,
                        "{key}: node {node} is in sync with {flushed} of {committed}"
                    );
                }
            }
        }
    }

    /// Ends all faults. Every partition must then get a full ISR, take a write, and agree on all its
    /// replicas.
    pub(crate) fn recover(&mut self) {
        (self.frame_noise, self.request_noise) = Default::default();
        self.blocked.clear();
        for index in 0..self.hosts.len() {
            self.hosts[index].start(&mut self.random);
            self.decide(Request::Unfence(index as NodeId));
        }
        let (deadline, quiet_from) = (self.now + RECOVERY_TICKS, self.now + 50);
        for (key, _) in self.partitions() {
            // A request that was still on its way may have changed a leader since the last partition.
            while self.now < quiet_from || !self.is_in_sync() {
                assert!(self.now < deadline, "the ISRs do not recover: {:?}", self.partitions());
                self.tick();
            }
            let assignment = self.controller.image().partitions[&key].clone();
            // This also replaces a high watermark that the faults have lost.
            let before = self.history.acks;
            self.append(assignment.leader.unwrap() as usize, key).expect("the leader takes a write");
            while self.history.acks == before || !self.has_converged(key) {
                assert!(self.now < deadline, "{key} does not converge: {:?}", self.partitions());
                self.tick();
            }
            let nodes = self.controller.image().partitions[&key].replicas.clone();
            let read = |node: &NodeId| self.hosts[*node as usize].read(key, u64::MAX).unwrap();
            let replicas: Vec<_> = nodes.iter().map(read).collect();
            self.history.check(key, &replicas);
        }
    }

    fn is_in_sync(&self) -> bool {
        let is_led = |key, leader: NodeId| {
            let process = self.hosts[leader as usize].running.as_ref().unwrap();
            let leadership =
                process.replicator.leadership(key).filter(|_| process.applied == self.metadata.len());
            leadership.is_some_and(|it| it.high_watermark().is_some() && it.has_enough_replicas())
        };
        let is_full = |it: &Assignment| it.isr.len() == it.replicas.len() && it.target.is_none();
        self.partitions()
            .iter()
            .all(|(key, it)| is_full(it) && it.leader.is_some_and(|node| is_led(*key, node)))
    }

    fn has_converged(&mut self, key: PartitionKey) -> bool {
        let nodes = self.controller.image().partitions[&key].replicas.clone();
        let infos = nodes.iter().map(|node| self.hosts[*node as usize].replica(key).map(|(_, info)| info));
        let ends: BTreeSet<_> = infos
            .flat_map(|info| [info.as_ref().map(|it| it.log_end), info.map(|it| it.high_watermark)])
            .collect();
        ends.len() == 1
    }
}
