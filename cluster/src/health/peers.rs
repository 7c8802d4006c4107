//! The links to the other members, and who responds to heartbeats.
//!
//! A peer counts as alive only by round trips, so a one-way partition fails over too. Silence is counted in
//! this node's own ticks: a node that was paused does not take all others for dead.
//!
//! Heartbeats share a connection and threads with clients' work. One that is late is repeated on a connection
//! of its own, between the threads that run Raft, so that a busy node is not taken for dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use thalweg::Offset;
use thalweg::detail::Clock;
use thalweg_io::mutex::lock;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use crate::health::TICK;
use crate::health::clocks::Reading;
use crate::health::link::{LinkHealth, PROBE_TICKS_MIN, Round};
use crate::health::triage::View;
use crate::ids::Member;
use crate::image::NodeId;
use crate::messages::{Call, Heartbeat, Reply, Vitals};
use crate::peer::delivery::TIMEOUT_TICKS_MIN;
use crate::peer::link::Link;
use crate::peer::transport::{Greeting, Process};

/// Heartbeats are sent every so many ticks.
pub(super) const HEARTBEAT_TICKS: u32 = 2;
/// A peer that responds only to repeated heartbeats for this many failure timeouts is not merely busy.
const BUSY_TIMEOUTS_MAX: u32 = 3;
const WARN_EVERY_TICKS: u32 = 100;
/// A node loads so many links for so many failure timeouts. The load would keep a narrow port strained.
const LOADED_LINKS_MAX: usize = 2;
const LOAD_TIMEOUTS_MAX: u32 = 4;

struct Peer {
    link: Arc<Link>,
    link_health: LinkHealth,
    /// An end of this node's metadata that the peer has not applied, and for how long.
    lacks: Option<(Offset, u32)>,
    /// Since its last response.
    silent_ticks: u32,
    /// Since its last response on the link.
    late_ticks: u32,
    /// Since it was last silent or restarted.
    alive_ticks: u32,
    last: Option<Heartbeat>,
    vitals: Option<Vitals>,
    clock: Option<Reading>,
    /// The process that has last sent a heartbeat to this node, if its greeting named it.
    caller: Option<Process>,
    /// The heartbeat in flight, and its age.
    asked: Option<(oneshot::Receiver<Reply>, u32)>,
    /// When that was sent, and the last one that had a response.
    asked_at: Instant,
    confirmed_at: Instant,
    /// Whether its last response said that another process has replaced this one.
    has_disowned: bool,
    /// Why it can't be reached.
    trouble: Option<String>,
    /// Since that was last logged.
    warned_ticks: u32,
}

impl Peer {
    fn check_link(&mut self, node: NodeId, round: &Round) {
        let had_fault = self.link_health.fault().is_some();
        let is_alive = self.silent_ticks < round.timeout_ticks && self.last.is_some();
        if is_alive {
            self.link_health.tick(&self.link, round, self.late_ticks == 0);
        } else {
            self.link_health.forgive(&self.link);
        }
        match (had_fault, self.link_health.fault()) {
            (false, Some(reason)) => tracing::warn!(node, reason, "the link to a node fails"),
            (true, None) if is_alive => tracing::info!(node, "the link to a node works again"),
            _ => {}
        }
    }

    fn check_metadata(&mut self, own: Offset) {
        let applied = self.last.map_or(own, |last| last.applied);
        self.lacks = match self.lacks {
            Some((end, ticks)) if applied < end => Some((end, ticks.saturating_add(1))),
            _ => (applied < own).then_some((own, 0)),
        };
    }

    /// Takes the response to a heartbeat that was sent at `asked_at`.
    fn take(&mut self, reply: Reply, asked_at: Instant) {
        let (heartbeat, vitals, time_ms) = match reply {
            Reply::Heartbeat(heartbeat) => (heartbeat, None, None),
            Reply::Vitals(heartbeat, vitals) => (heartbeat, Some(vitals), None),
            Reply::Timed(heartbeat, vitals, time_ms) => (heartbeat, vitals, Some(time_ms)),
            _ => return,
        };
        // A repeated heartbeat may have overtaken this one.
        if asked_at >= self.confirmed_at {
            if self.last.is_none_or(|last| last.incarnation != heartbeat.incarnation) {
                self.alive_ticks = 0;
            }
            (self.silent_ticks, self.confirmed_at) = (0, asked_at);
            (self.last, self.vitals) = (Some(heartbeat), vitals);
            // The peer has read its clock at some moment of the round trip.
            let is_prompt = asked_at.elapsed() < Duration::from_millis(Clock::TOLERANCE_MS / 2);
            self.clock = time_ms.filter(|_| is_prompt).map(|shown_ms| Reading { shown_ms, at: asked_at });
        }
    }
}

pub(crate) struct Peers {
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    timeout_ticks: u32,
    /// For how long some link has been strained.
    strained_ticks: AtomicU32,
}

/// What a node knows of a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Liveness {
    /// It has responded within the failure timeout, and its process has done so for this long.
    Alive(Heartbeat, Duration),
    /// It has had less than the failure timeout to respond.
    Unknown,
    /// It is silent, or no member.
    Dead,
}

impl Peers {
    pub(super) fn new(failure_timeout: Duration) -> Peers {
        let timeout_ticks = (failure_timeout.as_millis() / TICK.as_millis()) as u32;
        Peers { peers: Mutex::default(), timeout_ticks, strained_ticks: 0.into() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        lock(&self.peers)
    }

    /// Keeps a link to each of `members`, and to no other node.
    pub(crate) fn connect(&self, members: &BTreeMap<NodeId, Member>, start: impl Fn(NodeId, String) -> Link) {
        let mut peers = self.lock();
        peers.retain(|node, peer| members.get(node).is_some_and(|it| it.wal == peer.link.address()));
        for (node, member) in members {
            peers.entry(*node).or_insert_with(|| {
                let link = Arc::new(start(*node, member.wal.clone()));
                Peer {
                    link,
                    link_health: LinkHealth::default(),
                    lacks: None,
                    silent_ticks: 0,
                    alive_ticks: 0,
                    last: None,
                    vitals: None,
                    clock: None,
                    late_ticks: 0,
                    caller: None,
                    asked: None,
                    asked_at: Instant::now(),
                    confirmed_at: Instant::now(),
                    has_disowned: false,
                    trouble: None,
                    warned_ticks: 0,
                }
            });
        }
    }

    pub(crate) fn disconnect(&self) {
        self.lock().clear();
    }

    pub(crate) fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.lock().get(&node).map(|peer| peer.link.clone())
    }

    /// A node has registered a new start, so what was known of its earlier one no longer counts.
    pub(crate) fn restarted(&self, node: NodeId, incarnation: u64) {
        let is_outdated = |peer: &&mut Peer| peer.last.is_none_or(|last| last.incarnation != incarnation);
        if let Some(peer) = self.lock().get_mut(&node).filter(is_outdated) {
            (peer.silent_ticks, peer.alive_ticks, peer.last, peer.vitals) = (0, 0, None, None);
            peer.late_ticks = 0;
        }
    }

    /// Records why a peer can't be reached. It logs that at once, and then every 10 s.
    pub(crate) fn failed(&self, node: NodeId, reason: String) {
        if let Some(peer) = self.lock().get_mut(&node) {
            if peer.trouble.is_none() || peer.warned_ticks >= WARN_EVERY_TICKS {
                let address = peer.link.address();
                tracing::warn!(node, address, reason, "cannot connect to a node; retrying");
                peer.warned_ticks = 0;
            }
            peer.trouble = Some(reason);
        }
    }

    /// A peer has sent a heartbeat on the connection that began with this greeting.
    pub(crate) fn called(&self, greeting: &Greeting) {
        if let Some(peer) = self.lock().get_mut(&greeting.from) {
            peer.caller = greeting.process;
        }
    }

    /// The highest feature level that a peer's running process has stated. None if it does not respond.
    pub(super) fn supported_feature_level(&self, node: NodeId) -> Option<u32> {
        let Liveness::Alive(heartbeat, _) = self.liveness(node) else { return None };
        let running = self.lock().get(&node)?.caller.filter(|it| it.incarnation == heartbeat.incarnation);
        Some(running.map_or(1, |process| process.feature_level_max))
    }

    /// The process that has responded at a member's address to a heartbeat sent after `time`.
    pub(super) fn incarnation_since(&self, node: NodeId, time: Instant) -> Option<u64> {
        Some(self.lock().get(&node).filter(|peer| peer.confirmed_at > time)?.last?.incarnation)
    }

    /// When the last heartbeat to which a peer has responded was sent, or else when it became a member.
    pub(super) fn confirmed_at(&self, node: NodeId) -> Option<Instant> {
        Some(self.lock().get(&node)?.confirmed_at)
    }

    /// A peer refuses this process's connections, because it takes another one for the member.
    pub(crate) fn disowned_by(&self, node: NodeId) {
        if let Some(peer) = self.lock().get_mut(&node) {
            peer.has_disowned = true;
        }
    }

    /// Whether most peers say that this process has been replaced. A single one may have an old member list.
    pub(super) fn is_disowned(&self) -> bool {
        let peers = self.lock();
        2 * peers.values().filter(|peer| peer.has_disowned).count() > peers.len()
    }

    pub(crate) fn trouble(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node)?.trouble.clone()
    }

    /// What fails on the link to a peer that responds to heartbeats.
    pub(crate) fn fault(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node)?.link_health.fault().cloned()
    }

    /// Whether a peer has lacked some of this node's metadata for half of the failure timeout.
    pub(super) fn lacks_metadata(&self, node: NodeId) -> bool {
        self.lock()
            .get(&node)
            .and_then(|it| it.lacks)
            .is_some_and(|(_, ticks)| 2 * ticks >= self.timeout_ticks)
    }

    /// Call it after each [`tick`](Self::tick). Returns the peers whose Raft listeners `own` should test.
    pub(super) fn check_links(&self, own: NodeId, applied: Offset, voters: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let (mut peers, timeout_ticks) = (self.lock(), self.timeout_ticks);
        let doubts = |it: &Peer| it.vitals.iter().any(|it| !it.unreachable.is_empty());
        let is_shaky = peers.values().any(|it| it.link_health.is_suspect());
        let is_in_doubt = is_shaky || peers.values().any(doubts);
        let is_failing = peers.values().any(|it| it.link_health.is_failing);
        let round = Round { timeout_ticks, peers: peers.len(), is_in_doubt, is_shaky, is_failing };
        self.load_other_links(&peers);
        let due = peers.iter_mut().filter_map(|(node, peer)| {
            peer.check_link(*node, &round);
            peer.check_metadata(applied);
            let must_test = peer.late_ticks == 0 && (voters.contains(&own) || peer.link_health.must_retest());
            (must_test && peer.link_health.start_test(&round, voters.contains(node))).then_some(*node)
        });
        due.collect()
    }

    /// A narrow or lossy port shows only on links with a backlog. So when one link is strained, this node
    /// loads others. They fail too if the port is its own, and otherwise the receiver gets the blame.
    fn load_other_links(&self, peers: &BTreeMap<NodeId, Peer>) {
        let strained = Vec::from_iter(peers.iter().filter(|(_, it)| it.link.is_strained(self.timeout_ticks)));
        let ticks = self.strained_ticks.load(Ordering::Relaxed);
        let next = if strained.is_empty() { 0 } else { ticks.saturating_add(1) };
        self.strained_ticks.store(next, Ordering::Relaxed);
        let load_ticks = LOAD_TIMEOUTS_MAX * self.timeout_ticks.max(TIMEOUT_TICKS_MIN);
        if ticks < load_ticks && ticks.is_multiple_of(PROBE_TICKS_MIN) {
            let alive = peers.iter().filter(|(_, it)| it.silent_ticks < self.timeout_ticks);
            let others = alive.filter(|(id, _)| strained.iter().any(|(other, _)| other != id));
            others.take(LOADED_LINKS_MAX).for_each(|(_, it)| it.link.load());
        }
    }

    /// How long a test of a peer's Raft listener may take.
    pub(super) fn test_timeout(&self, node: NodeId) -> Duration {
        let ticks = self.lock().get(&node).map(|peer| peer.link_health.timeout_ticks(self.timeout_ticks));
        TICK * ticks.unwrap_or(self.timeout_ticks)
    }

    pub(super) fn tested_raft(&self, node: NodeId, failure: Option<String>) {
        if let Some(peer) = self.lock().get_mut(&node) {
            peer.link_health.tested(failure);
        }
    }

    /// Collects responses and sends the heartbeats that are due. Returns the peers to which one should be
    /// repeated.
    pub(super) fn tick(&self) -> Vec<NodeId> {
        let (mut late, repeat_ticks) = (Vec::new(), (self.timeout_ticks / 4).max(HEARTBEAT_TICKS));
        for (node, peer) in self.lock().iter_mut() {
            peer.late_ticks = peer.late_ticks.saturating_add(1);
            peer.silent_ticks = peer.silent_ticks.saturating_add(1);
            peer.warned_ticks = peer.warned_ticks.saturating_add(1);
            peer.alive_ticks =
                if peer.silent_ticks < self.timeout_ticks { peer.alive_ticks.saturating_add(1) } else { 0 };
            match peer.asked.take().map(|(mut reply, age)| (reply.try_recv(), reply, age)) {
                Some((Ok(reply), _, age)) => {
                    peer.link_health.heartbeat_took(age);
                    (peer.late_ticks, peer.trouble) = (0, None);
                    peer.has_disowned = matches!(reply, Reply::Replaced);
                    peer.take(reply, peer.asked_at);
                }
                Some((Err(TryRecvError::Empty), _, age)) if age >= self.timeout_ticks => peer.link.reset(),
                Some((Err(TryRecvError::Empty), reply, age)) => peer.asked = Some((reply, age + 1)),
                _ => {}
            }
            if peer.asked.is_none() && peer.late_ticks.saturating_add(1) >= HEARTBEAT_TICKS {
                peer.asked = Some((peer.link.call(Call::Heartbeat), 0));
                peer.asked_at = Instant::now();
            }
            let may_be_busy = (1..=BUSY_TIMEOUTS_MAX * self.timeout_ticks).contains(&peer.late_ticks);
            if may_be_busy && peer.late_ticks.is_multiple_of(repeat_ticks) {
                late.push(*node);
            }
        }
        late
    }

    /// Takes the response to a repeated heartbeat.
    pub(super) fn responded(&self, node: NodeId, reply: Reply, asked_at: Instant) {
        if let Some(peer) = self.lock().get_mut(&node) {
            peer.take(reply, asked_at);
        }
    }

    /// Whether most peers have long responded only to repeated heartbeats. They will soon take this node for
    /// dead. Of two nodes, neither can tell which is stuck.
    pub(crate) fn are_links_stuck(&self) -> bool {
        let (peers, late_ticks) = (self.lock(), (BUSY_TIMEOUTS_MAX - 1) * self.timeout_ticks);
        let stuck =
            peers.values().filter(|it| it.silent_ticks < self.timeout_ticks && it.late_ticks >= late_ticks);
        2 * stuck.count() > peers.len().max(2)
    }

    /// Those of the peers that are alive.
    pub(super) fn vitals(&self) -> View {
        let peers = self.lock();
        let alive = peers.iter().filter(|(_, peer)| peer.silent_ticks < self.timeout_ticks);
        alive.filter_map(|(node, peer)| Some((*node, peer.vitals.clone()?))).collect()
    }

    /// Those of the peers that are not known to be dead.
    pub(super) fn clocks(&self) -> Vec<Option<Reading>> {
        self.lock()
            .values()
            .filter(|peer| peer.silent_ticks < self.timeout_ticks)
            .map(|peer| peer.clock)
            .collect()
    }

    pub(super) fn liveness(&self, node: NodeId) -> Liveness {
        match self.lock().get(&node).filter(|peer| peer.silent_ticks < self.timeout_ticks) {
            Some(Peer { last: Some(last), alive_ticks, .. }) => Liveness::Alive(*last, TICK * *alive_ticks),
            Some(_) => Liveness::Unknown,
            None => Liveness::Dead,
        }
    }
}
