//! The links to the other members, and who responds to heartbeats.
//!
//! A peer counts as alive only by round trips, so a one-way partition fails over too. Silence is counted in
//! this node's own ticks: a node that was paused does not take all others for dead.
//!
//! Heartbeats share a connection and threads with clients' work. One that is late is repeated on a connection
//! of its own, between the threads that run Raft, so that a busy node is not taken for dead.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use crate::image::NodeId;
use crate::node::messages::{Call, Heartbeat, REQUEST_BYTES_MAX, Reply, Vitals};
use crate::node::triage::View;
use crate::node::{Member, Node};
use crate::peer::link::Link;
use crate::peer::transport::{Dialer, Greeting, Process, Purpose};
use crate::peer::wire;

pub(super) const TICK: Duration = Duration::from_millis(100);
/// Heartbeats are sent every so many ticks.
const HEARTBEAT_TICKS: u32 = 2;
/// A peer that responds only to repeated heartbeats for this many failure timeouts is not merely busy.
const BUSY_TIMEOUTS_MAX: u32 = 3;
const WARN_EVERY_TICKS: u32 = 100;

struct Peer {
    link: Arc<Link>,
    /// Since its last response.
    silent_ticks: u32,
    /// Since its last response on the link.
    late_ticks: u32,
    /// Since it was last silent or restarted.
    alive_ticks: u32,
    last: Option<Heartbeat>,
    vitals: Option<Vitals>,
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
    /// Takes the response to a heartbeat that was sent at `asked_at`.
    fn take(&mut self, reply: Reply, asked_at: Instant) {
        let (heartbeat, vitals) = match reply {
            Reply::Heartbeat(heartbeat) => (heartbeat, None),
            Reply::Vitals(heartbeat, vitals) => (heartbeat, Some(vitals)),
            _ => return,
        };
        // A repeated heartbeat may have overtaken this one.
        if asked_at >= self.confirmed_at {
            if self.last.is_none_or(|last| last.incarnation != heartbeat.incarnation) {
                self.alive_ticks = 0;
            }
            (self.silent_ticks, self.confirmed_at) = (0, asked_at);
            (self.last, self.vitals) = (Some(heartbeat), vitals);
        }
    }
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
                    vitals: None,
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
            (peer.silent_ticks, peer.alive_ticks, peer.last, peer.vitals) = (0, 0, None, None);
            peer.late_ticks = 0;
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

    /// Collects responses and sends the heartbeats that are due. Returns the peers to which one should be
    /// [repeated](repeat_heartbeat).
    pub(super) fn tick(&self) -> Vec<NodeId> {
        let (mut late, repeat_ticks) = (Vec::new(), (self.timeout_ticks / 4).max(HEARTBEAT_TICKS));
        for (node, peer) in self.lock().iter_mut() {
            peer.late_ticks = peer.late_ticks.saturating_add(1);
            peer.silent_ticks = peer.silent_ticks.saturating_add(1);
            peer.warned_ticks = peer.warned_ticks.saturating_add(1);
            peer.alive_ticks =
                if peer.silent_ticks < self.timeout_ticks { peer.alive_ticks.saturating_add(1) } else { 0 };
            match peer.asked.take().map(|(mut reply, age)| (reply.try_recv(), reply, age)) {
                Some((Ok(reply), ..)) => {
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

    /// Whether most peers have long responded only to repeated heartbeats. They will soon take this node for
    /// dead. Of two nodes, neither can tell which is stuck.
    pub(super) fn are_links_stuck(&self) -> bool {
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

    pub(super) fn health(&self, node: NodeId) -> Health {
        match self.lock().get(&node).filter(|peer| peer.silent_ticks < self.timeout_ticks) {
            Some(Peer { last: Some(last), alive_ticks, .. }) => Health::Alive(*last, TICK * *alive_ticks),
            Some(_) => Health::Unknown,
            None => Health::Dead,
        }
    }
}

/// Sends one heartbeat to a peer's Raft listener.
pub(super) async fn repeat_heartbeat(node: Node, peer: NodeId) {
    let Some(member) = node.members().remove(&peer) else { return };
    let asked_at = Instant::now();
    if let Ok(reply) =
        wire::within(node.0.config.failure_timeout(), ask(&node.0.dialer, peer, &member.raft)).await
        && let Some(peer) = node.0.peers.lock().get_mut(&peer)
    {
        peer.take(reply, asked_at);
    }
}

async fn ask(dialer: &Dialer, peer: NodeId, address: &str) -> std::io::Result<Reply> {
    let mut stream = dialer.dial(peer, address, Purpose::Heartbeat).await?;
    wire::send(&mut stream, wire::encode(&(0_u64, Call::Heartbeat))).await?;
    Ok(wire::decode::<(u64, Reply)>(&wire::receive(&mut stream, REQUEST_BYTES_MAX).await?)?.1)
}

#[tokio::test]
async fn a_node_responds_to_a_repeated_heartbeat_while_its_client_thread_is_blocked() {
    use crate::config::ClusterConfig;
    use crate::node::identity::{Identity, Stage};
    use crate::node::{ClusterId, RunningNode};

    let dir = tempfile::tempdir().unwrap();
    let engine = thalweg::Engine::open_in_memory(thalweg::Config::small(dir.path())).unwrap();
    let cluster = ClusterId { id: "test".into(), founder: 1, generation: 0 };
    Identity { node: 1, cluster, stage: Stage::Member }.save(dir.path()).unwrap();
    let (port, wal_address) = (tokio::net::TcpSocket::new_v4().unwrap(), ([127, 0, 0, 1], 0).into());
    port.set_reuseaddr(true).and_then(|()| port.bind(wal_address)).unwrap();
    let raft_address = port.local_addr().unwrap();
    let config = ClusterConfig { wal_address, raft_address, ..ClusterConfig::default() };
    let running = RunningNode::open(1, config, &engine, dir.path(), Vec::new()).await.unwrap();

    let dialer = running.node().0.dialer.clone();
    let (peer, _threads) = thalweg_remote::threads::Threads::single("peer").unwrap();
    let (reply, replied) = std::sync::mpsc::channel();
    peer.spawn(async move { reply.send(ask(&dialer, 1, &raft_address.to_string()).await).is_ok() });
    assert!(matches!(replied.recv_timeout(Duration::from_secs(120)), Ok(Ok(Reply::Heartbeat(_)))));
    running.stop().await;
}
