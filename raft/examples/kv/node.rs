//! One node: an engine, a Raft log on it, a key-value machine, and openraft on top.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use thalweg_raft::kv::{Query, RedbMachine, Transaction};
use thalweg_raft::openraft::upstream::async_runtime::WatchReceiver;
use thalweg_raft::openraft::upstream::errors::{
    ChangeMembershipError, ClientWriteError, ForwardToLeader, InitializeError, LinearizableReadError,
    RaftError,
};
use thalweg_raft::openraft::upstream::raft::ClientWriteResponse;
use thalweg_raft::openraft::upstream::{
    BasicNode, ChangeMembers, Config, RaftMetrics, ReadPolicy, SnapshotPolicy,
};
use thalweg_raft::openraft::{Command, Raft, TypeConfig, serve, start};
use thalweg_raft::{Bytes, GroupLog, RaftStore, Storage};
use tokio::net::TcpListener;

use crate::Result;
use crate::protocol::{Request, Response};

/// If this variable is set, the node ends when its standard input does.
pub(crate) const WATCH_PARENT: &str = "KV_WATCH_PARENT";

const ADDRESS_BYTES_MAX: usize = 260;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

type Written =
    std::result::Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

#[derive(Clone)]
struct Node {
    raft: Raft,
    log: GroupLog,
    machine: RedbMachine,
}

pub(crate) async fn run(dir: &Path, id: u64, address: &str) -> Result<()> {
    if std::env::var_os(WATCH_PARENT).is_some() {
        std::thread::spawn(|| {
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            std::process::exit(0);
        });
    }
    let listener = TcpListener::bind(address).await.map_err(|error| format!("{address}: {error}"))?;
    std::fs::create_dir_all(dir)?;
    // Several nodes share this machine, so none pins a core or polls.
    let mut settings = thalweg::Config::new(dir.join("log"));
    (settings.threads.pin, settings.threads.poll_us) = (false, 0);
    (settings.wal.file_bytes, settings.cache.bytes) = (8 << 20, 16 << 20);
    settings.commit.strategy = thalweg::config::CommitSetting::Dsync;
    let engine = thalweg::Engine::open(settings)?;

    let log = RaftStore::open(engine.log())?.group(0)?;
    let machine = RedbMachine::open(dir.join("state.redb"))?;
    let config = Config {
        heartbeat_interval: 250,
        election_timeout_min: 1000,
        election_timeout_max: 2000,
        enable_pre_vote: Some(true),
        // Few entries, so that a demonstration soon needs a snapshot.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(100),
        max_in_snapshot_log_to_keep: 20,
        ..Config::default()
    };
    let raft = start(id, config, Storage::open(log.clone(), machine.clone())?).await?;

    println!("node {id}, process {}, listens on {}", std::process::id(), listener.local_addr()?);
    let node = Node { raft: raft.clone(), log: log.clone(), machine };
    let serving = serve(listener, raft.clone(), log, move |request| node.clone().handle(request));
    let watching = raft.wait(None);
    tokio::select! {
        never = serving => match never {},
        stopped = watching.metrics(|now| now.running_state.is_err(), "a failure") => {
            Err(format!("node {id} has stopped: {:?}", stopped.map(|last| last.running_state)).into())
        }
    }
}

fn redirect(to: &ForwardToLeader<TypeConfig>) -> Response {
    Response::Retry(to.leader_node.as_ref().map(|node| node.addr.clone()))
}

impl Node {
    async fn handle(self, request: Bytes) -> Bytes {
        let response = async { self.answer(postcard::from_bytes(&request)?).await }.await;
        let response = response.unwrap_or_else(|error| Response::Failed(error.to_string()));
        postcard::to_vec(&response).unwrap_or_default().into()
    }

    async fn answer(&self, request: Request) -> Result<Response> {
        let command = |transaction: Transaction| Command::new(transaction.encode(), &self.log);
        let written = match request {
            Request::Get { key } => return self.get(&key).await,
            Request::Initialize(addresses) => return self.initialize(addresses).await,
            Request::Status => return Ok(Response::Done(Some(self.status()))),
            Request::Put { key, value } => {
                self.raft.client_write(command(Transaction::new().put(key, value))?).await
            }
            Request::Delete { key } => self.raft.client_write(command(Transaction::new().delete(key))?).await,
            Request::Remove { id } => self.remove(id).await,
            Request::Add { id, address } => self.add(id, address).await?,
        };
        match written {
            Ok(_) => Ok(Response::Done(None)),
            // A new leader changes the membership only after it has committed an entry.
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::UncommittedLeaderLog(_),
            ))) => Ok(Response::Retry(None)),
            Err(error) => Ok(error.forward_to_leader().map(redirect).ok_or(error.to_string())?),
        }
    }

    /// A node gets a vote only after it has caught up, so that it does not hold up commits.
    async fn add(&self, id: u64, address: String) -> Result<Written> {
        if address.len() > ADDRESS_BYTES_MAX {
            return Err(format!("an address may have at most {ADDRESS_BYTES_MAX} bytes").into());
        }
        let added = match self.raft.add_learner(id, BasicNode::new(address), false).await {
            Ok(response) => Some(response.log_id),
            failed => return Ok(failed),
        };
        let has_caught_up = |now: &RaftMetrics<TypeConfig>| {
            // Only the leader knows. If this node no longer leads, the next step redirects the client.
            now.replication.as_ref().is_none_or(|matched| matched.get(&id).is_some_and(|last| *last >= added))
        };
        if self.raft.wait(Some(CATCH_UP_TIMEOUT)).metrics(has_caught_up, "the new node").await.is_err() {
            return Err(format!("node {id} has not caught up: repeat the command, or remove the node").into());
        }
        Ok(self.raft.change_membership(ChangeMembers::AddVoterIds([id].into()), false).await)
    }

    async fn remove(&self, id: u64) -> Written {
        let is_voter = self.raft.metrics().borrow_watched().membership_config.voter_ids().any(|it| it == id);
        let change = if is_voter { ChangeMembers::RemoveVoters } else { ChangeMembers::RemoveNodes };
        self.raft.change_membership(change([id].into()), false).await
    }

    /// The leader confirms with a majority that it still leads, and waits until its machine has caught up.
    async fn get(&self, key: &str) -> Result<Response> {
        match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(_) => {}
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => return Ok(redirect(&to)),
            Err(RaftError::APIError(_)) => return Ok(Response::Retry(None)),
            Err(error) => return Err(error.into()),
        }
        let value = self.machine.get(key.as_bytes())?.ok_or("the key is absent")?;
        Ok(Response::Done(Some(String::from_utf8_lossy(&value).into_owned())))
    }

    async fn initialize(&self, addresses: BTreeMap<u64, String>) -> Result<Response> {
        let nodes: BTreeMap<_, _> =
            addresses.into_iter().map(|(id, address)| (id, BasicNode::new(address))).collect();
        match self.raft.initialize(nodes).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(Response::Done(None)),
            Err(error) => Err(error.into()),
        }
    }

    fn status(&self) -> String {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let voters: BTreeSet<_> = metrics.membership_config.voter_ids().collect();
        format!(
            "leader={} term={} first={} applied={} snapshot={} voters={voters:?}",
            metrics.current_leader.unwrap_or(0),
            metrics.current_term,
            self.log.first_index(),
            metrics.last_applied.map_or(0, |id| id.index),
            metrics.snapshot.map_or(0, |id| id.index),
        )
    }
}
