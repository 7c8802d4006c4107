//! The program's own network: one JSON request per connection, on Unix sockets in the working directory.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::machine::{Ledger, Meta, Snapshot};
use crate::types::{Name, Transfer, Types};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, Meta, Ledger),
    Initialize(BTreeSet<Name>),
    SetVoters(BTreeSet<Name>),
    Write(Transfer),
    /// The voters and the ledger, as far as the node has applied them.
    State,
}

/// openraft's `AppendError`, which has no serde form.
#[derive(Serialize, Deserialize)]
pub(crate) enum Rejection {
    Conflict(LogIdOf<Types>),
    HigherVote(VoteOf<Types>),
}

impl From<AppendError<Types>> for Rejection {
    fn from(error: AppendError<Types>) -> Rejection {
        match error {
            AppendError::Conflict { log_id, .. } => Rejection::Conflict(log_id),
            AppendError::HigherVote(vote) => Rejection::HigherVote(vote),
        }
    }
}

pub(crate) fn socket(node: &Name) -> String {
    format!("{node}.socket")
}

pub(crate) async fn call<T: DeserializeOwned>(node: &Name, request: &Request) -> io::Result<T> {
    let mut response = Vec::new();
    let exchange = async {
        let mut stream = UnixStream::connect(socket(node)).await?;
        stream.write_all(&serde_json::to_vec(request)?).await?;
        stream.shutdown().await?;
        stream.read_to_end(&mut response).await
    };
    tokio::time::timeout(TIMEOUT, exchange).await??;
    serde_json::from_slice::<Result<T, String>>(&response)?.map_err(io::Error::other)
}

pub(crate) struct Network;

pub(crate) struct Peer(Name);

impl Peer {
    async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, Unreachable<Types>> {
        call(&self.0, &request).await.map_err(|error| Unreachable::new(&error))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: Name, _: &openraft::EmptyNode) -> Peer {
        Peer(target)
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Ledger;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(match self.call(Request::Append(request)).await? {
            Ok(matched) => Ok(matched),
            Err(Rejection::Conflict(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            Err(Rejection::HigherVote(vote)) => Err(AppendError::HigherVote(vote)),
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(Request::Vote(request)).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.call(Request::Snapshot(vote, snapshot.meta, snapshot.snapshot)).await?)
    }
}
