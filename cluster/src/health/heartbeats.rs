//! Sends heartbeats, and responds to those of other nodes.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::error::NodeError;
use crate::health::{Health, Liveness, TICK};
use crate::image::NodeId;
use crate::local::Local;
use crate::messages::{Call, Heartbeat, REQUEST_BYTES_MAX, Reply};
use crate::peer::transport::{Dialer, Greeting, Purpose};
use crate::peer::wire;

/// A caller waits this long for the response to its greeting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl Health {
    /// Sends heartbeats until the node must stop. It calls `on_tick` with the number of each tick.
    pub(crate) async fn run(self: Arc<Self>, on_tick: impl Fn(u64)) -> Result<(), NodeError> {
        let (mut ticks, mut repeated) = (interval(TICK), JoinSet::new());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for count in 0.. {
            ticks.tick().await;
            while repeated.try_join_next().is_some() {}
            for peer in self.peers.tick() {
                repeated.spawn(self.clone().repeat_heartbeat(peer));
            }
            let voters = self.local.quorum.voters();
            for peer in self.peers.check_links(self.local.id, self.local.applied.end(), &voters) {
                repeated.spawn(self.clone().test_raft_listener(peer));
            }
            self.check_vitals();
            let is_isolated = self.has_lost_contact();
            if self
                .is_isolated
                .send_if_modified(|before| std::mem::replace(before, is_isolated) != is_isolated)
            {
                tracing::info!(is_isolated, "the contact with the cluster has changed");
            }
            self.lease.set(self.lease_end());
            self.check_clock();
            if self.peers.is_disowned() {
                return Err(NodeError::replaced(self.local.id));
            }
            if let Some(reason) = self.local.quorum.failure() {
                return Err(NodeError::Quorum(
                    self.local.log.ended().map_or(reason, |halted| halted.to_string()),
                ));
            }
            on_tick(count);
        }
        Ok(())
    }

    /// Whether most voters are silent, or a node with newer metadata says that this one is fenced.
    fn has_lost_contact(&self) -> bool {
        let (voters, applied) = (self.local.quorum.voters(), self.local.applied.end());
        let peers: Vec<_> = voters.iter().map(|id| self.liveness(*id)).collect();
        let knows_better = |peer: &Liveness| match peer {
            Liveness::Alive(it, _) => it.has_fenced_caller && it.applied > applied,
            _ => false,
        };
        2 * peers.iter().filter(|peer| matches!(peer, Liveness::Dead)).count() >= voters.len().max(1)
            || peers.iter().any(knows_better)
    }

    /// The failure timeout after the last contact with a majority of the voters. A sole voter needs no lease.
    fn lease_end(&self) -> Option<Instant> {
        let voters = self.local.quorum.voters();
        let mut contacts = Vec::from_iter(voters.iter().filter_map(|id| self.peers.confirmed_at(*id)));
        contacts.sort_unstable();
        let needed = voters.len() / 2 + usize::from(!voters.contains(&self.local.id));
        Some(*contacts.iter().nth_back(needed.checked_sub(1)?)? + self.local.config.failure_timeout())
    }

    async fn repeat_heartbeat(self: Arc<Self>, peer: NodeId) {
        let _ = self.send_heartbeat(peer, self.local.config.failure_timeout()).await;
    }

    /// Unlike a repeated heartbeat, this is no sign of life: it must not hide that a peer's link is stuck.
    async fn test_raft_listener(self: Arc<Self>, peer: NodeId) {
        let Local { quorum, dialer, .. } = &*self.local;
        let mut failure = None;
        if let Some(address) = quorum.raft_address(peer) {
            let _ = dialer.transport.resolve(&address).await;
            let asked = wire::within(self.peers.test_timeout(peer), ask(dialer, peer, &address)).await;
            failure =
                asked.err().map(|error| format!("cannot connect to the Raft listener {address}: {error}"));
        }
        self.peers.tested_raft(peer, failure);
    }

    /// Asks which process responds at a member's address now.
    pub(crate) async fn probe(&self, peer: NodeId) -> io::Result<Heartbeat> {
        self.send_heartbeat(peer, PROBE_TIMEOUT).await
    }

    /// Sends one heartbeat to a peer's Raft listener.
    async fn send_heartbeat(&self, peer: NodeId, limit: Duration) -> io::Result<Heartbeat> {
        let Local { quorum, dialer, .. } = &*self.local;
        let (address, asked_at) = (quorum.raft_address(peer).ok_or(ErrorKind::NotFound)?, Instant::now());
        let reply = wire::within(limit, ask(dialer, peer, &address)).await?;
        let (Reply::Heartbeat(heartbeat) | Reply::Vitals(heartbeat, _) | Reply::Timed(heartbeat, ..)) = reply
        else {
            return Err(ErrorKind::InvalidData.into());
        };
        self.peers.responded(peer, reply, asked_at);
        Ok(heartbeat)
    }

    /// A node id is not enough to judge a caller: its successor may be running beside it.
    pub(crate) fn respond(&self, caller: &Greeting, connected_at: Instant) -> Reply {
        let is_other = |incarnation: u64| caller.process.is_some_and(|it| it.incarnation != incarnation);
        if self.peers.incarnation_since(caller.from, connected_at).is_some_and(is_other) {
            return Reply::Replaced;
        }
        let mut heartbeat = self.heartbeat(caller.from);
        if let Some(known) =
            self.local.applied.metadata().image.nodes.get(&caller.from).map(|it| &it.registration)
        {
            heartbeat.has_fenced_caller |= known.directory != caller.directory || is_other(known.incarnation);
        }
        self.with_vitals(heartbeat)
    }

    pub(crate) fn heartbeat(&self, caller: NodeId) -> Heartbeat {
        let Local { id, registration, log, quorum, .. } = &*self.local;
        let is_fenced_in_quorum = !quorum.state().image.is_alive(*id);
        let metadata = self.local.applied.metadata();
        Heartbeat {
            directory: registration.directory,
            incarnation: registration.incarnation,
            applied: metadata.end,
            is_leaving: self.is_stopping.load(Ordering::Relaxed) || log.ended().is_some(),
            is_fenced: !metadata.image.is_alive(*id),
            is_fenced_in_quorum,
            has_fenced_caller: !metadata.image.is_alive(caller),
        }
    }
}

async fn ask(dialer: &Dialer, peer: NodeId, address: &str) -> io::Result<Reply> {
    let mut stream = dialer.dial(peer, address, Purpose::Heartbeat).await?;
    wire::send(&mut stream, wire::encode(&(0_u64, Call::Heartbeat))).await?;
    Ok(wire::decode::<(u64, Reply)>(&wire::receive(&mut stream, REQUEST_BYTES_MAX).await?)?.1)
}

#[cfg(test)]
#[tokio::test]
async fn a_node_responds_to_a_repeated_heartbeat_while_its_client_thread_is_blocked() {
    use crate::config::ClusterConfig;
    use crate::ids::ClusterId;
    use crate::membership::identity::{Identity, Stage};
    use crate::node::RunningNode;

    let dir = tempfile::tempdir().unwrap();
    let engine = thalweg::Engine::open_in_memory(thalweg::Config::small(dir.path())).unwrap();
    let cluster = ClusterId { id: "test".into(), founder: 1, generation: 0 };
    Identity { node: 1, cluster, stage: Stage::Member }.save(dir.path()).unwrap();
    let (port, wal_address) = (tokio::net::TcpSocket::new_v4().unwrap(), ([127, 0, 0, 1], 0).into());
    port.set_reuseaddr(true).and_then(|()| port.bind(wal_address)).unwrap();
    let raft_address = port.local_addr().unwrap();
    let config = ClusterConfig { wal_address, raft_address, ..ClusterConfig::default() };
    let startup = crate::node::Startup::new(|_| Err("there are no seeds".into()));
    let running = RunningNode::open(1, config, &engine, dir.path(), Vec::new(), startup).await.unwrap();

    let dialer = running.node().local().dialer.clone();
    let (peer, _threads) = thalweg_remote::internal::threads::Threads::single("peer").unwrap();
    let (reply, replied) = std::sync::mpsc::channel();
    peer.spawn(async move { reply.send(ask(&dialer, 1, &raft_address.to_string()).await).is_ok() });
    assert!(matches!(replied.recv_timeout(Duration::from_secs(120)), Ok(Ok(Reply::Timed(..)))));
    running.stop().await;
}
