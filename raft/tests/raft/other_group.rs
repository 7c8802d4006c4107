//! An openraft node refuses the nodes of another group, and none of its own.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use thalweg_raft::kv::{MemoryMachine, Query, Transaction};
use thalweg_raft::openraft::upstream::{BasicNode, Config};
use thalweg_raft::openraft::{Command, Dialer, Network, Raft, Server, Stream, start_with};
use thalweg_raft::{GroupLog, Storage};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::Notify;

use crate::hosts::{DEADLINE, frame};

#[derive(Clone, Copy, PartialEq)]
enum Release {
    /// It has no identity, and refuses version 2 of the protocol.
    Earlier,
    Present,
}

/// The servers by their addresses, and the refusals that they have sent.
#[derive(Clone, Default)]
struct Wires(Arc<std::panic::AssertUnwindSafe<Shared>>);

#[derive(Default)]
struct Shared {
    servers: Mutex<BTreeMap<String, (Server, Release)>>,
    refusals: Mutex<Vec<String>>,
    refused: Notify,
}

impl Dialer for Wires {
    fn dial(&self, _: u64, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (wires, found) = (self.clone(), self.0.servers.lock().unwrap().get(address).cloned());
        Box::pin(async move {
            let (client, relayed) = duplex(1 << 16);
            tokio::spawn(wires.relay(relayed, found.ok_or(io::ErrorKind::ConnectionRefused)?));
            Ok(Box::new(client) as Box<dyn Stream>)
        })
    }
}

impl Wires {
    async fn relay(self, mut client: DuplexStream, (server, release): (Server, Release)) -> io::Result<()> {
        let mut greeting = [0; 8];
        client.read_exact(&mut greeting).await?;
        if release == Release::Earlier && greeting[7] != 1 {
            return client.write_all(&frame(b"\0\x07version")).await;
        }
        let (near, far) = duplex(1 << 16);
        tokio::spawn(server.connection(Box::new(far), ([127, 0, 0, 1], 0).into()));
        let ((requests, mut to_client), (mut responses, mut to_server)) = (split(client), split(near));
        let mut requests = greeting.as_slice().chain(requests);
        let responding = async {
            let mut buffer = [0; 4096];
            while let len @ 1.. = responses.read(&mut buffer).await? {
                let text = String::from_utf8_lossy(&buffer[..len]);
                if text.contains("another Raft group") {
                    self.0.refusals.lock().unwrap().push(text.into_owned());
                    self.0.refused.notify_waiters();
                }
                to_client.write_all(&buffer[..len]).await?;
            }
            Ok(())
        };
        tokio::select! {
            ended = responding => ended,
            ended = tokio::io::copy(&mut requests, &mut to_server) => ended.map(drop),
        }
    }

    async fn start(&self, id: u64, address: &str, log: GroupLog, release: Release) -> Node {
        let (machine, network) = (MemoryMachine::default(), Network::with_dialer(self.clone()));
        let network = if release == Release::Earlier {
            thalweg_raft::internal::with_checked_peers(network)
        } else {
            network
        };
        let config = Config { allow_log_reversion: Some(true), ..Config::default() };
        let storage = Storage::open(log.clone(), machine.clone()).unwrap();
        let raft = start_with(id, config, storage, network).await.unwrap();
        let server = Server::new(raft.clone(), log.clone());
        self.0.servers.lock().unwrap().insert(address.to_owned(), (server, release));
        Node { raft, log, machine, address: address.to_owned() }
    }

    async fn start_empty(&self, id: u64, address: &str, release: Release) -> Node {
        self.start(id, address, GroupLog::in_memory(), release).await
    }

    async fn restart(&self, node: Node, release: Release) -> Node {
        node.raft.shutdown().await.unwrap();
        self.start(*node.raft.node_id(), &node.address, node.log, release).await
    }

    /// A leader and a learner, which have the key `name`.
    async fn found(&self, name: &str, releases: [Release; 2]) -> [Node; 2] {
        let leader = self.start_empty(1, &format!("{name} 1"), releases[0]).await;
        let learner = self.start_empty(2, &format!("{name} 2"), releases[1]).await;
        leader.initialize(&[&leader.address]).await;
        leader.put("founded", &leader).await;
        leader.raft.add_learner(2, BasicNode::new(&learner.address), false).await.unwrap();
        leader.put(name, &learner).await;
        [leader, learner]
    }

    /// Founds another group, whose operator gives the address of `victim` for a new learner.
    async fn check_refuses_leader(&self, victim: &Node) {
        assert_eq!(*self.0.refusals.lock().unwrap(), [""; 0]);
        let (other, refused) =
            (self.start_empty(9, "other", Release::Present).await, self.0.refused.notified());
        other.raft.initialize(BTreeMap::from([(9, BasicNode::new("other"))])).await.unwrap();
        other.put("foreign", &other).await;
        other.raft.add_learner(*victim.raft.node_id(), BasicNode::new(&victim.address), false).await.unwrap();
        tokio::time::timeout(DEADLINE, refused).await.unwrap();
        other.raft.shutdown().await.unwrap();
        assert!(self.0.refusals.lock().unwrap()[0].contains("correct the address"));
        assert_eq!(victim.machine.get(b"foreign").unwrap(), None);
    }
}

struct Node {
    raft: Raft,
    log: GroupLog,
    machine: MemoryMachine,
    address: String,
}

impl Node {
    async fn initialize(&self, addresses: &[&str]) {
        let members = BTreeMap::from_iter((1..).zip(addresses.iter().map(BasicNode::new)));
        self.raft.initialize(members).await.unwrap();
    }

    /// Writes a key once this node leads, and waits until `reader` has it.
    async fn put(&self, key: &str, reader: &Node) {
        let command = Command::new(Transaction::new().put(key.to_owned(), "v").encode(), &self.log).unwrap();
        let writing = async {
            loop {
                match self.raft.client_write(command.clone()).await {
                    Ok(written) => return written.log_id.index,
                    Err(error) => assert!(error.forward_to_leader().is_some(), "{error}"),
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let index = tokio::time::timeout(DEADLINE, writing).await.unwrap();
        reader.raft.wait(Some(DEADLINE)).applied_index_at_least(Some(index), key).await.unwrap();
        assert_eq!(reader.machine.get(key.as_bytes()).unwrap().unwrap(), "v");
    }
}

#[tokio::test]
async fn a_replica_refuses_the_leader_of_another_group_and_keeps_following_its_own() {
    let wires = Wires::default();
    let [leader, learner] = wires.found("orders", [Release::Present; 2]).await;
    let learner = wires.restart(learner, Release::Present).await;
    wires.check_refuses_leader(&learner).await;
    leader.put("later", &learner).await;
}

#[tokio::test]
async fn the_founder_of_another_group_gets_no_vote_and_raises_no_term() {
    let wires = Wires::default();
    let [leader, learner] = wires.found("orders", [Release::Present; 2]).await;
    // Without a leader, no lease protects the learner.
    leader.raft.shutdown().await.unwrap();
    let (before, founder) =
        (learner.log.hard_state(), wires.start_empty(1, "users 1", Release::Present).await);
    founder.initialize(&["users 1", &learner.address]).await;
    let waiting = founder.raft.wait(Some(DEADLINE));
    let later = waiting.metrics(|now| now.current_term > before.term + 2, "several elections").await.unwrap();
    assert_eq!((later.current_leader, learner.log.hard_state()), (None, before));
}

#[tokio::test]
async fn a_late_founder_and_a_wiped_member_are_not_refused() {
    let (wires, addresses) = (Wires::default(), ["1", "2", "3"]);
    let first = wires.start_empty(1, "1", Release::Present).await;
    let second = wires.start_empty(2, "2", Release::Present).await;
    second.raft.runtime_config().elect(false);
    first.initialize(&addresses).await;
    first.put("early", &first).await;
    // It founds the group again before the leader reaches it.
    for _ in ["late", "wiped"] {
        let third = wires.start_empty(3, "unreachable", Release::Present).await;
        third.initialize(&addresses).await;
        let server = wires.0.servers.lock().unwrap()["unreachable"].clone();
        wires.0.servers.lock().unwrap().insert("3".to_owned(), server);
        third.raft.wait(Some(DEADLINE)).applied_index_at_least(Some(2), "the entries").await.unwrap();
        assert_eq!(third.machine.get(b"early").unwrap().unwrap(), "v");
        third.raft.shutdown().await.unwrap();
    }
    assert_eq!(*wires.0.refusals.lock().unwrap(), [""; 0]);
}

#[tokio::test]
async fn a_group_is_upgraded_in_either_order_and_then_refuses_another() {
    for upgrades_leader_first in [true, false] {
        let wires = Wires::default();
        let mut nodes = Vec::from(wires.found("orders", [Release::Earlier; 2]).await);
        for at in if upgrades_leader_first { [0, 1] } else { [1, 0] } {
            let upgraded = wires.restart(nodes.remove(at), Release::Present).await;
            nodes.insert(at, upgraded);
            nodes[0].put(&format!("upgraded {at}"), &nodes[1]).await;
        }
        nodes[0].put("agreed", &nodes[1]).await;
        wires.check_refuses_leader(&nodes[1]).await;
    }
}

#[tokio::test]
async fn a_new_group_takes_a_member_of_an_earlier_release() {
    let wires = Wires::default();
    let [leader, learner] = wires.found("orders", [Release::Present, Release::Earlier]).await;
    let learner = wires.restart(learner, Release::Present).await;
    leader.put("upgraded", &learner).await;
    wires.check_refuses_leader(&learner).await;
}

#[tokio::test]
async fn the_only_member_of_an_upgraded_group_has_an_identity_from_its_start() {
    let wires = Wires::default();
    let node = wires.start_empty(1, "orders", Release::Earlier).await;
    node.initialize(&["orders"]).await;
    node.put("order", &node).await;
    wires.check_refuses_leader(&wires.restart(node, Release::Present).await).await;
}

/// These bytes are sent: they never change.
#[tokio::test]
async fn version_2_of_the_protocol_has_the_documented_bytes() {
    let node = Wires::default().start_empty(1, "1", Release::Earlier).await;
    let ((mut client, far), mut responses) = (duplex(1 << 16), Vec::new());
    // The claim of a node without an identity, node 1 as the target, and a call.
    client.write_all(&[&b"TLWRFT\0\x02"[..], &frame(&[1, 1, 1, 5, 0])].concat()).await.unwrap();
    client.shutdown().await.unwrap();
    Server::new(node.raft, node.log).connection(Box::new(far), ([127, 0, 0, 1], 0).into()).await;
    client.read_to_end(&mut responses).await.unwrap();
    assert_eq!(responses, [frame(&[6]), frame(&[0, 5, 0])].concat());
}
