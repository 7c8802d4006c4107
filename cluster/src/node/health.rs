//! The links to the other members, and who responds to heartbeats.
//!
//! A peer counts as alive only by round trips, so a one-way partition fails over too. Silence is counted in
//! this node's own ticks: a node that was paused does not take all others for dead.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use crate::image::NodeId;
use crate::node::Member;
use crate::node::messages::{Call, Heartbeat, Reply};
use crate::peer::link::Link;
use crate::peer::transport::{Greeting, Process};

pub(super) const TICK: Duration = Duration::from_millis(100);
/// Heartbeats are sent every so many ticks.
const HEARTBEAT_TICKS: u32 = 2;
const WARN_EVERY_TICKS: u32 = 100;

struct Peer {
    link: Arc<Link>,
    /// Since its last response.
    silent_ticks: u32,
    /// Since it was last silent or restarted.
    alive_ticks: u32,
    last: Option<Heartbeat>,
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

pub(super) struct Peers {
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    timeout_ticks: u32,
}

/// The time until which a node may assume that it has not been fenced. Unlike ticks, it runs out while the
/// node is paused.
pub(super) struct Lease {
    origin: Instant,
    until_ms: AtomicU64,
}

impl Lease {
    pub(super) fn new() -> Lease {
        Lease { origin: Instant::now(), until_ms: u64::MAX.into() }
    }

    /// Without an end, it never runs out.
    pub(super) fn set(&self, until: Option<Instant>) {
        self.until_ms.store(
            until.map_or(u64::MAX, |until| (until - self.origin).as_millis() as u64),
            Ordering::Release,
        );
    }

    pub(super) fn has_expired(&self) -> bool {
        self.origin.elapsed().as_millis() as u64 >= self.until_ms.load(Ordering::Acquire)
    }
}

/// What a node knows of a peer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Health {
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
        Peers { peers: Mutex::default(), timeout_ticks }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a link to each of `members`, and to no other node.
    pub(super) fn connect(&self, members: &BTreeMap<NodeId, Member>, start: impl Fn(NodeId, String) -> Link) {
        let mut peers = self.lock();
        peers.retain(|node, peer| members.get(node).is_some_and(|it| it.wal == peer.link.address()));
        for (node, member) in members {
            peers.entry(*node).or_insert_with(|| {
                let link = Arc::new(start(*node, member.wal.clone()));
                Peer {
                    link,
                    silent_ticks: 0,
                    alive_ticks: 0,
                    last: None,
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

    pub(super) fn disconnect(&self) {
        self.lock().clear();
    }

    pub(super) fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.lock().get(&node).map(|peer| peer.link.clone())
    }

    /// A node has registered a new start, so what was known of its earlier one no longer counts.
    pub(super) fn restarted(&self, node: NodeId, incarnation: u64) {
        let is_outdated = |peer: &&mut Peer| peer.last.is_none_or(|last| last.incarnation != incarnation);
        if let Some(peer) = self.lock().get_mut(&node).filter(is_outdated) {
            (peer.silent_ticks, peer.alive_ticks, peer.last) = (0, 0, None);
        }
    }

    /// Records why a peer can't be reached. It logs that at once, and then every 10 s.
    pub(super) fn failed(&self, node: NodeId, reason: String) {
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
    pub(super) fn called(&self, greeting: &Greeting) {
        if let Some(peer) = self.lock().get_mut(&greeting.from) {
            peer.caller = greeting.process;
        }
    }

    /// The highest feature level that a peer's running process has stated. None if it does not respond.
    pub(super) fn supported_feature_level(&self, node: NodeId) -> Option<u32> {
        let Health::Alive(heartbeat, _) = self.health(node) else { return None };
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

    /// Whether most peers say that this process has been replaced. A single one may have an old member list.
    pub(super) fn is_disowned(&self) -> bool {
        let peers = self.lock();
        2 * peers.values().filter(|peer| peer.has_disowned).count() > peers.len()
    }

    pub(super) fn trouble(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node)?.trouble.clone()
    }

    /// Collects responses and sends the heartbeats that are due.
    pub(super) fn tick(&self) {
        for peer in self.lock().values_mut() {
            peer.silent_ticks = peer.silent_ticks.saturating_add(1);
            peer.warned_ticks = peer.warned_ticks.saturating_add(1);
            peer.alive_ticks =
                if peer.silent_ticks < self.timeout_ticks { peer.alive_ticks.saturating_add(1) } else { 0 };
            match peer.asked.take().map(|(mut reply, age)| (reply.try_recv(), reply, age)) {
                Some((Ok(Reply::Heartbeat(heartbeat)), ..)) => {
                    if peer.last.is_none_or(|last| last.incarnation != heartbeat.incarnation) {
                        peer.alive_ticks = 0;
                    }
                    (peer.silent_ticks, peer.last, peer.trouble) = (0, Some(heartbeat), None);
                    (peer.confirmed_at, peer.has_disowned) = (peer.asked_at, false);
                }
                Some((Ok(Reply::Replaced), ..)) => peer.has_disowned = true,
                Some((Err(TryRecvError::Empty), _, age)) if age >= self.timeout_ticks => peer.link.reset(),
                Some((Err(TryRecvError::Empty), reply, age)) => peer.asked = Some((reply, age + 1)),
                _ => {}
            }
            if peer.asked.is_none() && peer.silent_ticks + 1 >= HEARTBEAT_TICKS {
                peer.asked = Some((peer.link.call(Call::Heartbeat), 0));
                peer.asked_at = Instant::now();
            }
        }
    }

    pub(super) fn health(&self, node: NodeId) -> Health {
        match self.lock().get(&node).filter(|peer| peer.silent_ticks < self.timeout_ticks) {
            Some(Peer { last: Some(last), alive_ticks, .. }) => Health::Alive(*last, TICK * *alive_ticks),
            Some(_) => Health::Unknown,
            None => Health::Dead,
        }
    }
}
