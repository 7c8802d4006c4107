//! The frames that nodes exchange, against those that released nodes wrote. Add lines, and never change one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use thalweg_raft::kv::{MemoryMachine, Query, Transaction};
use thalweg_raft::openraft::upstream::network::v2::RaftNetworkV2;
use thalweg_raft::openraft::upstream::network::{RPCOption, RaftNetworkFactory};
use thalweg_raft::openraft::upstream::raft::{AppendEntriesRequest, AppendError, AppendResult};
use thalweg_raft::openraft::upstream::raft::{TransferLeaderError, TransferLeaderRequest};
use thalweg_raft::openraft::upstream::raft::{VoteRequest, VoteResponse};
use thalweg_raft::openraft::upstream::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use thalweg_raft::openraft::upstream::vote::RaftLeaderId;
use thalweg_raft::openraft::upstream::{BasicNode, Config, Entry, EntryPayload, LogId, Membership, Vote};
use thalweg_raft::openraft::{Command, Connection, Network, Raft, TypeConfig, serve, start};
use thalweg_raft::{GroupLog, Storage};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::hosts::DEADLINE;

/// A line for each request (`>`) and each response (`<`), in hexadecimal.
#[derive(Clone, Default)]
struct Transcript(Arc<Mutex<Vec<String>>>);

impl Transcript {
    async fn copy(&self, sign: &str, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let mut buffer = [0; 4096];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            self.add(sign, &buffer[..len]);
            to.write_all(&buffer[..len]).await.unwrap();
        }
    }

    fn add(&self, sign: &str, bytes: &[u8]) {
        let mut lines = self.0.lock().unwrap();
        let mut line = lines.pop_if(|line| line.starts_with(sign)).unwrap_or(sign.to_owned());
        line.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
        lines.push(line);
    }
}

/// Node 1, which never campaigns and whose leader's lease never ends, and a recorded connection to it.
struct Follower {
    raft: Raft,
    machine: MemoryMachine,
    connection: Connection,
    transcript: Transcript,
}

impl Follower {
    async fn start(transcript: &Transcript) -> Follower {
        let (log, machine) = (GroupLog::in_memory(), MemoryMachine::default());
        let config = Config { enable_elect: false, election_timeout_max: 86_400_000, ..Config::default() };
        let raft = start(1, config, Storage::open(log.clone(), machine.clone()).unwrap()).await.unwrap();
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (listener, proxy, recording) = (bind().await, bind().await, transcript.clone());
        let mut server = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let connection = Network::default().new_client(1, &BasicNode::new(proxy.local_addr().unwrap())).await;
        tokio::spawn(serve(listener, raft.clone(), log, |request| async { request }));
        tokio::spawn(async move {
            let mut client = proxy.accept().await.unwrap().0;
            let (client, server) = (client.split(), server.split());
            tokio::join!(recording.copy("> ", client.0, server.1), recording.copy("< ", server.0, client.1));
        });
        Follower { raft, machine, connection, transcript: transcript.clone() }
    }

    /// The connection, for the exchange of this name.
    fn send(&mut self, name: &str) -> &mut Connection {
        self.transcript.0.lock().unwrap().push(format!("# {name}"));
        &mut self.connection
    }

    async fn append(
        &mut self,
        name: &str,
        vote: VoteOf<TypeConfig>,
        prev_log_id: Option<LogIdOf<TypeConfig>>,
        entries: Vec<EntryOf<TypeConfig>>,
    ) -> AppendResult<TypeConfig> {
        let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: id(2) };
        self.send(name).append_entries(request, option()).await.unwrap()
    }

    /// Node 3 asks for a vote.
    async fn vote(&mut self, name: &str, term: u64, is_transfer: bool) -> VoteResponse<TypeConfig> {
        let mut request = VoteRequest::new(Vote::new(term, 3), id(2));
        request.leadership_transfer_from = is_transfer.then(|| Vote::new_committed(term - 1, 2));
        self.send(name).vote(request, option()).await.unwrap()
    }
}

fn option() -> RPCOption {
    RPCOption::new(DEADLINE)
}

fn leader() -> VoteOf<TypeConfig> {
    Vote::new_committed(300, 2)
}

fn id(index: u64) -> Option<LogIdOf<TypeConfig>> {
    Some(LogId::new(leader().leader_id.to_committed(), index))
}

/// A joint membership with a learner, an empty entry and a command.
fn entries() -> Vec<EntryOf<TypeConfig>> {
    let nodes = BTreeMap::from([1, 2, 3, 4].map(|id| (id, BasicNode::new(format!("127.0.0.{id}:0")))));
    let members = Membership::new(vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3])], nodes).unwrap();
    let command = Command::new(Transaction::new().put("k", "v").encode(), &GroupLog::in_memory()).unwrap();
    let payloads = [EntryPayload::Membership(members), EntryPayload::Blank, EntryPayload::Normal(command)];
    (0..).zip(payloads).map(|(index, payload)| Entry { log_id: id(index).unwrap(), payload }).collect()
}

async fn appends(node: &mut Follower) {
    assert_eq!(node.append("greeting and entries", leader(), None, entries()).await, Ok(id(2)));
    assert_eq!(node.append("heartbeat", leader(), id(2), vec![]).await, Ok(id(2)));
    let conflict = AppendError::Conflict { log_id: id(9).unwrap(), hint: None };
    assert_eq!(node.append("conflict", leader(), id(9), vec![]).await, Err(conflict));
    node.raft.wait(Some(DEADLINE)).applied_index(Some(2), "the entries").await.unwrap();
    assert_eq!(node.machine.get(b"k").unwrap().unwrap(), "v");
}

async fn transfers(node: &mut Follower) {
    let mut transfer = async |name, from, to, last| {
        node.send(name).transfer_leader(TransferLeaderRequest::new(from, to, last), option()).await.unwrap()
    };
    let former = Vote::new_committed(299, 2);
    let behind = TransferLeaderError::LogNotFlushed { expected: id(9), actual: id(2) };
    assert_eq!(transfer("transfer to a node that is behind", leader(), 1, id(9)).await, Err(behind));
    let changed = TransferLeaderError::VoteChanged { expected: former, actual: leader() };
    assert_eq!(transfer("transfer from a former leader", former, 1, id(2)).await, Err(changed));
    // From the present leader, this would end the lease.
    assert_eq!(transfer("transfer to another node", former, 3, id(2)).await, Ok(()));
}

async fn votes(node: &mut Follower) {
    let (candidate, refused) = (Vote::new(301, 3), VoteResponse::new(leader(), id(2), false));
    let asked = node.send("pre-vote").pre_vote(VoteRequest::new(candidate, id(2)), option()).await;
    assert_eq!(asked.unwrap(), refused);
    assert_eq!(node.vote("vote during a lease", 301, false).await, refused);
    assert_eq!(node.vote("vote for a transfer", 301, true).await, VoteResponse::new(candidate, id(2), true));
    let higher = AppendError::HigherVote(candidate);
    assert_eq!(node.append("higher vote", leader(), id(2), vec![]).await, Err(higher));
}

async fn snapshot(from: &Follower, to: &mut Follower) {
    from.raft.trigger().snapshot().await.unwrap();
    from.raft.wait(Some(DEADLINE)).snapshot(id(2).unwrap(), "the snapshot").await.unwrap();
    let (snapshot, never) = (from.raft.get_snapshot().await.unwrap().unwrap(), std::future::pending());
    let sent = to.send("greeting and snapshot").full_snapshot(leader(), snapshot, never, option()).await;
    assert_eq!(sent.unwrap().vote, leader());
    assert_eq!(to.machine.get(b"k").unwrap().unwrap(), "v");
}

/// Both ends are real, so each frame is encoded, decoded and acted on.
#[tokio::test]
async fn openraft_nodes_exchange_the_golden_frames() {
    let transcript = Transcript::default();
    let mut node = Follower::start(&transcript).await;
    appends(&mut node).await;
    transfers(&mut node).await;
    votes(&mut node).await;
    assert_eq!(node.send("call").call("hello".into(), DEADLINE).await.unwrap(), "hello");
    let failed = node.send("failure").vote(VoteRequest::new(leader(), None), option()).await.unwrap_err();
    assert!(failed.to_string().contains("not a candidate"), "{failed}");
    snapshot(&node, &mut Follower::start(&transcript).await).await;
    let found = transcript.0.lock().unwrap().join("\n") + "\n";
    assert!(found == include_str!("../golden/openraft.txt"), "the frames are now:\n{found}");
}

#[tokio::test]
async fn a_transfer_from_another_leader_does_not_end_the_lease() {
    let mut node = Follower::start(&Transcript::default()).await;
    node.append("entries", leader(), None, entries()).await.unwrap();
    assert!(!node.vote("vote", 302, true).await.vote_granted);
}

/// Each line has the bytes of a message, and what they mean.
#[cfg(feature = "raft-rs")]
#[test]
fn raft_rs_nodes_read_and_write_the_golden_frames() {
    let mut kinds = BTreeSet::new();
    for line in include_str!("../golden/raft_rs.txt").lines() {
        let (hex, meaning) = line.split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let (bytes, mut written) = (Vec::from_iter((0..hex.len()).step_by(2).map(byte)), Vec::new());
        let read =
            thalweg_raft::raft_rs::Envelope::read_from(&mut &bytes[..], &GroupLog::in_memory()).unwrap();
        read.write_to(&mut written).unwrap();
        assert_eq!((format!("{:?}", read.message()).as_str(), written), (meaning, bytes));
        kinds.insert(read.message().msg_type as i32);
    }
    assert_eq!(kinds.len(), 13);
}
