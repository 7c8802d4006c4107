//! The nodes of a test cluster, their network, and their faults.

use std::collections::{BTreeMap, BTreeSet};

use thalweg_io::sim::SimRandom;

use crate::kv::MemoryMachine;
use crate::raft_rs::{Envelope, Event, Node, NodeConfig};
use crate::testing::host::Host;
use crate::testing::safety::Safety;
use crate::{Application, Result};

/// The settings of a [`Cluster`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// The founding members. Their ids count from 1.
    pub nodes: u64,
    /// Decides delays, losses, election timeouts and what a power cut leaves.
    pub seed: u64,
    /// A message takes from one to this many ticks. Default: 1.
    pub delay_ticks_max: u64,
    /// The share of messages that are lost. Default: 0.
    pub loss: f64,
    /// A node takes a snapshot after this many entries, and keeps a quarter of them. Default: 40.
    pub snapshot_entries: u64,
    /// The largest command. Default: 8 KiB.
    pub entry_bytes_max: u32,
}

impl ClusterConfig {
    /// Defaults for this many nodes.
    #[must_use]
    pub fn new(nodes: u64, seed: u64) -> ClusterConfig {
        ClusterConfig {
            nodes,
            seed,
            delay_ticks_max: 1,
            loss: 0.0,
            snapshot_entries: 40,
            entry_bytes_max: 8 << 10,
        }
    }

    /// An election timeout lies between this and twice this.
    fn election_ticks(&self) -> u64 {
        8 + 2 * self.delay_ticks_max
    }
}

/// A message in flight.
struct InFlight {
    due: u64,
    link: (u64, u64),
    bytes: Vec<u8>,
}

/// Nodes on simulated disks. Time passes only in [`tick`](Self::tick), and in the calls that wait for a
/// result.
pub struct Cluster<A = MemoryMachine> {
    config: ClusterConfig,
    machines: Box<dyn FnMut(u64) -> A>,
    hosts: BTreeMap<u64, Host<A>>,
    random: SimRandom,
    in_flight: Vec<InFlight>,
    /// Senders and receivers between which nothing passes.
    blocked: BTreeSet<(u64, u64)>,
    pub(super) events: Vec<Event>,
    safety: Safety,
    now: u64,
}

impl Cluster {
    /// Starts `nodes` members with key-value machines.
    #[must_use]
    pub fn new(nodes: u64, seed: u64) -> Cluster {
        Cluster::with_machines(ClusterConfig::new(nodes, seed), |_| MemoryMachine::default())
    }
}

impl<A: Application> Cluster<A> {
    /// Starts the members. `machines` makes a node's state machine, each time that the node starts.
    pub fn with_machines(config: ClusterConfig, machines: impl FnMut(u64) -> A + 'static) -> Cluster<A> {
        let mut cluster = Cluster {
            machines: Box::new(machines),
            hosts: BTreeMap::new(),
            random: SimRandom::new(config.seed, "cluster"),
            in_flight: Vec::new(),
            blocked: BTreeSet::new(),
            events: Vec::new(),
            safety: Safety::default(),
            now: 0,
            config,
        };
        (0..cluster.config.nodes).for_each(|_| _ = cluster.add_node());
        cluster
    }

    /// Starts a node on an empty disk, and returns its id. It is no member until a change makes it one.
    pub fn add_node(&mut self) -> u64 {
        let id = self.hosts.len() as u64 + 1;
        self.hosts.insert(id, Host::new(self.random.draw()));
        self.restart(id);
        id
    }

    /// The ids of all nodes, running or not.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.hosts.keys().copied().collect()
    }

    /// The ticks so far.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.now
    }

    /// A node, if it is running.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<&Node<A>> {
        self.hosts.get(&id)?.node()
    }

    /// Runs `work` on a node, if it is running: to propose or read without waiting.
    pub fn with_node<T>(&mut self, id: u64, work: impl FnOnce(&mut Node<A>) -> T) -> Option<T> {
        self.hosts.get_mut(&id)?.with(work)
    }

    /// The events of all nodes since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Whether a node is running, and takes itself for the leader.
    #[must_use]
    pub fn is_leader(&self, id: u64) -> bool {
        self.node(id).is_some_and(|node| node.leader() == Some(id))
    }

    /// The term of a node, if it is running.
    #[must_use]
    pub fn term(&self, id: u64) -> Option<u64> {
        self.node(id).map(|node| node.status().term)
    }

    /// Of the nodes that take themselves for the leader, the one with the latest term.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.hosts.keys().copied().filter(|id| self.is_leader(*id)).max_by_key(|id| self.term(*id))
    }

    /// Cuts these nodes off from all others, in both directions.
    pub fn partition(&mut self, side: &[u64]) {
        let others: Vec<_> = self.hosts.keys().copied().filter(|id| !side.contains(id)).collect();
        for (inside, outside) in
            side.iter().flat_map(|inside| others.iter().map(move |other| (*inside, *other)))
        {
            self.block(inside, outside);
            self.block(outside, inside);
        }
    }

    /// Drops the messages from one node to another, but not those back.
    pub fn block(&mut self, from: u64, to: u64) {
        self.blocked.insert((from, to));
    }

    /// Ends all partitions.
    pub fn heal(&mut self) {
        self.blocked.clear();
    }

    /// Kills a node's process. What it has written stays on its disk.
    pub fn kill(&mut self, id: u64) {
        self.hosts.get_mut(&id).into_iter().for_each(Host::stop);
    }

    /// Cuts a node's power after this many more disk operations, which may be in the middle of a save.
    pub fn cut_power(&mut self, id: u64, after_operations: u64) {
        if let Some(host) = self.hosts.get(&id).filter(|host| host.node().is_some()) {
            host.disk.crash_after(after_operations);
        }
    }

    /// Starts a node that is down. It does nothing to one that runs.
    ///
    /// # Panics
    /// If the node does not start, or has lost something that it told its peers.
    pub fn restart(&mut self, id: u64) {
        let founders: Vec<_> = (1..=self.config.nodes).collect();
        while let Some(host) = self.hosts.get_mut(&id).filter(|host| host.node().is_none()) {
            let mut config = NodeConfig::new(id);
            let ticks = self.config.election_ticks();
            (config.raft.election_tick, config.raft.heartbeat_tick) = (ticks as usize, 2);
            (config.snapshot_entries, config.entries_kept) =
                (self.config.snapshot_entries, self.config.snapshot_entries / 4);
            (config.snapshot_timeout_ticks, config.incarnation) = (ticks, self.random.draw());
            let started = host.start(config, self.config.entry_bytes_max, &founders, (self.machines)(id));
            self.check(id, started);
            self.hosts[&id].node().inspect(|node| self.safety.restarted(id, node.storage().log()));
        }
    }

    /// A node may fail only because its power is off.
    fn check(&mut self, id: u64, result: Result<()>) {
        let host = self.hosts.get_mut(&id).expect("the node exists");
        if host.disk.is_off() {
            host.stop();
        } else if let Err(error) = result {
            panic!("node {id} failed: {error}");
        }
    }

    /// Runs the cluster for this many ticks.
    pub fn run(&mut self, ticks: u64) {
        (0..ticks).for_each(|_| self.tick());
    }

    /// Delivers the messages that are due, ticks every node, and lets it carry out what is pending.
    ///
    /// # Panics
    /// If a node breaks a rule of Raft, or fails.
    pub fn tick(&mut self) {
        self.now += 1;
        let mut due: Vec<_> = self.in_flight.extract_if(.., |message| message.due <= self.now).collect();
        due.retain(|message| !self.blocked.contains(&message.link));
        for id in self.ids() {
            let (mut sent, host) = (Vec::new(), self.hosts.get_mut(&id).expect("the node exists"));
            host.run_background();
            let inbox = due.iter().filter(|message| message.link.1 == id);
            let timeout = self.config.election_ticks() + self.random.below(self.config.election_ticks());
            let Some(result) = host.with(|node| run_node(node, inbox, timeout, &mut sent)) else { continue };
            for (envelope, bytes) in sent {
                self.safety.sent(envelope.message());
                let due = self.now + 1 + self.random.below(self.config.delay_ticks_max.max(1));
                if !self.random.chance(self.config.loss) {
                    self.in_flight.push(InFlight { due, link: (id, envelope.to()), bytes });
                }
            }
            let result = result.map(|events| self.events.extend(events));
            self.check(id, result);
        }
    }
}

fn run_node<'a, A: Application>(
    node: &mut Node<A>,
    inbox: impl Iterator<Item = &'a InFlight>,
    election_timeout: u64,
    sent: &mut Vec<(Envelope, Vec<u8>)>,
) -> Result<Vec<Event>> {
    for message in inbox {
        let envelope = Envelope::read_from(&mut &message.bytes[..], node.storage().log())?;
        // A message from a node that was removed, or a proposal without a leader, is dropped.
        let _ = node.step(envelope);
    }
    node.set_election_timeout(election_timeout);
    node.tick();
    let mut written = Ok(());
    let events = node.ready(&mut |envelope: Envelope| {
        let mut bytes = Vec::new();
        match envelope.write_to(&mut bytes) {
            Ok(()) => sent.push((envelope, bytes)),
            Err(error) => written = Err(error),
        }
    });
    written.and(events)
}
