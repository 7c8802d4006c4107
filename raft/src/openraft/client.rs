//! The sending side of the TCP transport.

use std::io::{self, Read};
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::BasicNode;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use crate::entries::Entries;
use crate::identity::Claim;
use crate::openraft::blocking;
use crate::openraft::member::Member;
use crate::openraft::transfers::Transfers;
use crate::openraft::types::{TypeConfig, to_stored};
use crate::openraft::wire::{
    Append, Appended, Campaign, FRAME_TIMEOUT, Framed, GREETING, GREETING_WITH_CLAIMS, Request, Response,
    SnapshotHeader, Stream, within,
};
use crate::{Error, Result, Snapshot};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CHUNK_BYTES: u64 = 256 << 10;
/// The slowest restore that a sender waits for, bytes per second.
const RESTORE_RATE_MIN: u64 = 1 << 20;
const APPEND_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// An append gets another second for so many bytes.
const APPEND_RATE_MIN: u64 = 4 << 10;

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Opens connections in the program's own way, for example with TLS.
pub trait Dialer: Send + Sync + RefUnwindSafe + 'static {
    /// Connects to the node with this id and address.
    fn dial(&self, target: u64, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;
}

/// Connects openraft to the nodes' addresses. By default the traffic is neither encrypted nor authenticated.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Network {
    dialer: Option<Arc<dyn Dialer>>,
    pub(super) transfers: Transfers,
    pub(crate) checks_peers: bool,
    /// Set when a node starts on it.
    pub(super) member: Option<Member>,
}

impl Network {
    /// A network whose connections come from `dialer`. The other nodes pass them to a
    /// [`Server`](super::Server).
    pub fn with_dialer(dialer: impl Dialer) -> Network {
        Network { dialer: Some(Arc::new(dialer)), ..Network::default() }
    }
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Connection {
        let Network { dialer, transfers, member, .. } = self.clone();
        Connection { target: Some(target), dialer, transfers, member, ..Connection::new(&node.addr) }
    }
}

/// A connection to one node. It connects when it is used, and again after a failure.
pub struct Connection {
    address: String,
    target: Option<u64>,
    /// Taken during a request, so that one that fails or is cancelled leaves no half-read frame behind.
    idle: Option<Framed>,
    dialer: Option<Arc<dyn Dialer>>,
    /// Outlives a request that times out: a handshake may take longer than a heartbeat is allowed to.
    connecting: Option<JoinHandle<Result<Framed>>>,
    transfers: Transfers,
    /// The node that sends, unless a client does.
    member: Option<Member>,
    /// What the other node has claimed in its last response.
    peer_claim: Claim,
    /// Whether the node has left the last snapshot without a response.
    is_snapshot_unanswered: bool,
}

impl Connection {
    /// A connection to whichever node listens at `address`.
    pub fn new(address: impl Into<String>) -> Connection {
        Connection {
            address: address.into(),
            target: None,
            idle: None,
            dialer: None,
            connecting: None,
            transfers: Transfers::default(),
            member: None,
            peer_claim: Claim::Silent,
            is_snapshot_unanswered: false,
        }
    }

    /// Sends a request of the program's own to the handler that the node [serves](super::serve) with.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Timeout`], or the node's error as [`Error::Refused`].
    pub async fn call(&mut self, request: Bytes, timeout: Duration) -> Result<Bytes> {
        match self.exchange(Request::Call(request), timeout).await? {
            Response::Call(response) => Ok(response),
            _ => Err(unexpected()),
        }
    }

    async fn connect(&mut self) -> Result<Framed> {
        let connecting = self.connecting.get_or_insert_with(|| {
            let (dialer, address) = (self.dialer.clone().zip(self.target), self.address.clone());
            let dial = move || match &dialer {
                Some((dialer, target)) => dialer.dial(*target, &address),
                None => Box::pin(dial_tcp(address.clone())),
            };
            tokio::spawn(within(CONNECT_TIMEOUT, greet(dial, self.member.is_some())))
        });
        let connected = connecting.await;
        self.connecting = None;
        connected.map_err(io::Error::other)?
    }

    async fn send(&mut self, request: Request) -> Result<Framed> {
        let mut framed = match self.idle.take() {
            Some(framed) => framed,
            None => self.connect().await?,
        };
        let claim = self.member.as_ref().map_or(Claim::Silent, Member::claim);
        framed.send_message(claim, (self.target, request)).await?;
        Ok(framed)
    }

    async fn receive(&mut self, mut framed: Framed, patience: Duration) -> Result<Response> {
        let response;
        (self.peer_claim, response) = framed.receive_message("a response", patience).await?;
        match response {
            Response::Failed(reason) => {
                Err(Error::Refused(format!("{}: {}", self.address, reason.escape_debug())))
            }
            response => {
                self.idle = Some(framed);
                Ok(response)
            }
        }
    }

    async fn exchange(&mut self, request: Request, timeout: Duration) -> Result<Response> {
        within(timeout, async {
            let framed = self.send(request).await?;
            self.receive(framed, timeout).await
        })
        .await
    }

    async fn request_vote(
        &mut self,
        request: Request,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        match self.exchange(request, option.hard_ttl()).await.map_err(rpc_error)? {
            Response::Vote(response) => Ok(response),
            _ => Err(rpc_error(unexpected())),
        }
    }

    async fn stream_snapshot(&mut self, vote: VoteOf<TypeConfig>, snapshot: Snapshot) -> Result<Response> {
        let (applied, bytes, crc) = (snapshot.applied().clone(), snapshot.size(), snapshot.checksum());
        let mut framed = self.send(Request::Snapshot(SnapshotHeader { vote, applied, bytes, crc })).await?;
        // A hung node still accepts connections. If retries counted, the leader would never purge.
        let is_retry = std::mem::replace(&mut self.is_snapshot_unanswered, true);
        let _transfer = (!is_retry).then(|| self.transfers.start());
        let mut reader = snapshot.reader();
        for _ in 0..bytes.div_ceil(CHUNK_BYTES) {
            let read = move || {
                let mut chunk = Vec::new();
                (&mut reader).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
                Ok((reader, chunk))
            };
            let chunk;
            (reader, chunk) = blocking(read).await?;
            framed.send(&chunk).await?;
        }
        let response =
            self.receive(framed, FRAME_TIMEOUT + Duration::from_secs(bytes / RESTORE_RATE_MIN)).await?;
        self.is_snapshot_unanswered = false;
        Ok(response)
    }
}

/// Connects with version 2 of the protocol if the sender has `claims` and the server knows that version.
async fn greet(
    dial: impl Fn() -> BoxFuture<'static, io::Result<Box<dyn Stream>>>,
    claims: bool,
) -> Result<Framed> {
    if claims {
        let mut framed = Framed::new(dial().await?);
        framed.stream.write_all(&GREETING_WITH_CLAIMS).await?;
        framed.stream.flush().await?;
        // Only a refusal leads to version 1. After a broken connection, it would escape the check.
        if let (_, Response::Greeted) = framed.receive_message("a greeting", CONNECT_TIMEOUT).await? {
            return Ok(Framed { has_claims: true, ..framed });
        }
    }
    let mut framed = Framed::new(dial().await?);
    framed.stream.write_all(&GREETING).await?;
    Ok(framed)
}

async fn dial_tcp(address: String) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// A small request fails early, because a node that has lost power may be back at another address.
fn append_timeout(entries: &Entries) -> Duration {
    let bytes: u64 = entries.0.iter().map(crate::Entry::size).sum();
    FRAME_TIMEOUT.min(APPEND_TIMEOUT_MIN + Duration::from_secs(bytes / APPEND_RATE_MIN))
}

fn unexpected() -> Error {
    Error::CorruptRecord("the response is not of the request's kind".to_owned())
}

/// openraft retries a network error at once, and an unreachable node after a backoff.
fn rpc_error(error: Error) -> RPCError<TypeConfig> {
    match error {
        Error::Timeout => NetworkError::new(&error).into(),
        error => Unreachable::new(&error).into(),
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = Snapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let entries = Entries(request.entries.into_iter().map(to_stored).collect());
        // openraft allows one heartbeat interval, in which a slow link could never deliver a large request.
        let timeout = if entries.0.is_empty() { option.hard_ttl() } else { append_timeout(&entries) };
        let append = Append { vote: request.vote, previous, commit: request.leader_commit, entries };
        match self.exchange(Request::Append(append), timeout).await.map_err(rpc_error)? {
            Response::Append(response) => {
                if let Some((member, target)) = self.member.as_ref().zip(self.target)
                    && !matches!(response, Appended::HigherVote(_))
                {
                    let noting = member.followed_by(target, self.peer_claim, request.vote.leader_id.term);
                    noting.await.map_err(rpc_error)?;
                }
                response.into_result(previous, last).ok_or_else(|| rpc_error(unexpected()))
            }
            _ => Err(rpc_error(unexpected())),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(Request::Vote(Campaign::new(request)), option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(Request::PreVote(Campaign::new(request)), option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        match self.exchange(Request::TransferLeader(request), option.hard_ttl()).await.map_err(rpc_error)? {
            Response::TransferLeader(response) => Ok(response),
            _ => Err(rpc_error(unexpected())),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, Snapshot>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // Each frame has a timeout, so the whole may take as long as its size needs.
        let response = tokio::select! {
            closed = cancel => return Err(closed.into()),
            response = self.stream_snapshot(vote, snapshot.snapshot) => response,
        };
        match response {
            Ok(Response::Snapshot(response)) => Ok(response),
            other => Err(Unreachable::new(&other.err().unwrap_or_else(unexpected)).into()),
        }
    }
}
