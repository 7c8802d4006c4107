//! One node. This is the only file that knows Thalweg.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use openraft::{Config, Raft, SnapshotPolicy};
use thalweg_raft::RaftStore;
use thalweg_raft::openraft_0_10::LogStore;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use crate::Outcome;
use crate::machine::{Machine, Snapshot};
use crate::network::{Network, Rejection, Request, socket};
use crate::types::{Name, Types};

pub(crate) async fn run(name: Name) -> Outcome {
    let (dir, socket) = (PathBuf::from(&name.0), socket(&name));
    std::fs::create_dir_all(&dir)?;
    let config = Config {
        heartbeat_interval: 200,
        election_timeout_min: 600,
        election_timeout_max: 1200,
        install_snapshot_timeout: 10_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(20),
        max_in_snapshot_log_to_keep: 5,
        ..Config::default()
    };
    let (config, machine) = (Arc::new(config.validate()?), Machine::new(&dir));

    let engine = thalweg::Engine::open(thalweg::Config::new(dir.join("log")))?;
    let log_store = LogStore::<Types>::new(RaftStore::open(engine.log())?.group(0)?);
    let raft = Raft::new(name, config, Network, log_store, machine.clone()).await?;

    // A killed node leaves its socket behind.
    let _ = std::fs::remove_file(&socket);
    let listener = UnixListener::bind(socket)?;
    loop {
        tokio::spawn(respond(listener.accept().await?.0, raft.clone(), machine.clone()));
    }
}

fn json(result: Result<impl serde::Serialize, impl ToString>) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&result.map_err(|error| error.to_string()))
}

async fn respond(mut stream: UnixStream, raft: Raft<Types, Machine>, machine: Machine) -> io::Result<()> {
    let mut request = Vec::new();
    stream.read_to_end(&mut request).await?;
    let response = match serde_json::from_slice(&request)? {
        Request::Append(request) => {
            json(raft.append_entries(request).await.map(|result| result.map_err(Rejection::from)))
        }
        Request::Vote(request) => json(raft.vote(request).await),
        Request::Snapshot(vote, meta, snapshot) => {
            json(raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await)
        }
        Request::Initialize(_) if matches!(raft.is_initialized().await, Ok(true)) => json(io::Result::Ok(())),
        Request::Initialize(voters) => {
            let members = voters.into_iter().map(|name| (name, openraft::EmptyNode::default()));
            json(raft.initialize(std::collections::BTreeMap::from_iter(members)).await)
        }
        Request::SetVoters(voters) => json(raft.change_membership(voters, false).await.map(drop)),
        Request::Write(transfer) => json(raft.client_write(transfer).await.map(drop)),
        Request::State => {
            let state = machine.state.lock().await;
            let voters: Vec<_> = state.meta.last_membership.membership().voter_ids().collect();
            json(io::Result::Ok((voters, &state.snapshot)))
        }
    };
    stream.write_all(&response?).await
}
