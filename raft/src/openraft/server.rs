//! The receiving side of the TCP transport.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::type_config::alias::VoteOf;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::entries::NUMBER_END;
use crate::identity::{Claim, Identity, Sender};
use crate::openraft::state_machine::with_meta;
use crate::openraft::types::{MEMBERSHIP_BYTES_MAX, TypeConfig, from_stored, log_id};
use crate::openraft::wire::{
    Append, Appended, FRAME_TIMEOUT, Framed, GREETING, GREETING_WITH_CLAIMS, Request, Response,
    SnapshotHeader, Stream, within,
};
use crate::openraft::{Raft, blocking};
use crate::{EntryType, Error, GroupLog, Result};

/// Further connections wait until one closes.
const CONNECTIONS_MAX: usize = 1024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Answers the other nodes on connections that the program accepts itself. [`serve`] does it for plain TCP.
#[derive(Clone)]
pub struct Server {
    raft: Raft,
    log: GroupLog,
    handler: Arc<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>,
}

/// Answers the other nodes until the future is dropped. `log` is the node's, and receives their snapshots.
/// `handler` answers the program's own [calls](super::Connection::call), such as clients' requests.
///
/// Malformed requests get an error, and so do those of another group's nodes. Peers are not authenticated,
/// and Raft trusts what they say: listen only on a network that you trust.
pub async fn serve<F>(
    listener: TcpListener,
    raft: Raft,
    log: GroupLog,
    handler: impl Fn(Bytes) -> F + Send + Sync + 'static,
) -> !
where
    F: Future<Output = Bytes> + Send + 'static,
{
    let server = Server { raft, log, handler: Arc::new(move |request| handler(request).boxed()) };
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, peer)) => {
                    let _ = stream.set_nodelay(true);
                    connections.spawn(server.clone().connection(Box::new(stream), peer));
                }
                Err(error) => {
                    tracing::warn!(%error, "could not accept a Raft connection; retrying");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            },
        }
    }
}

fn refused(error: impl ToString) -> Error {
    Error::Refused(error.to_string())
}

/// Only an elected leader sends entries and snapshots. Returns its term.
fn leader_term(vote: &VoteOf<TypeConfig>) -> Result<u64> {
    let term = vote.leader_id.term;
    if vote.committed && term < NUMBER_END { Ok(term) } else { Err(refused("the sender is not a leader")) }
}

impl Server {
    /// A server for a node and its log. It gives the program's own calls an empty response.
    #[must_use]
    pub fn new(raft: Raft, log: GroupLog) -> Server {
        Server { raft, log, handler: Arc::new(|_| async { Bytes::new() }.boxed()) }
    }

    /// Answers requests until the connection ends. `peer` is for log messages.
    pub async fn connection(self, stream: Box<dyn Stream>, peer: SocketAddr) {
        let mut framed = Framed::new(stream);
        match self.answer_all(&mut framed).await {
            Err(Error::Timeout) => {}
            Err(Error::Io(error)) if matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe) => {
            }
            Err(error) => {
                tracing::warn!(%peer, %error, "closing a Raft connection");
                let _ = framed.send_message(Claim::Silent, Response::Failed(error.to_string())).await;
            }
        }
    }

    async fn answer_all(&self, framed: &mut Framed) -> Result<!> {
        let mut greeting = [0; GREETING.len()];
        within(FRAME_TIMEOUT, async { Ok(framed.stream.read_exact(&mut greeting).await?) }).await?;
        if greeting == GREETING_WITH_CLAIMS {
            framed.send_message(Claim::Silent, Response::Greeted).await?;
            framed.has_claims = true;
        } else if greeting != GREETING {
            return Err(Error::CorruptRecord(
                "the peer does not speak this version of the protocol".to_owned(),
            ));
        }
        loop {
            let (claim, (target, request)): (_, (Option<u64>, _)) =
                framed.receive_message("a request", IDLE_TIMEOUT).await?;
            // An address may have passed to another node, whose vote must not count as that of the first.
            if let Some(target) = target.filter(|target| target != self.raft.node_id()) {
                return Err(refused(format!("this is node {}, not node {target}", self.raft.node_id())));
            }
            let response = self.answer(claim, request, framed).await?;
            framed.send_message(self.identity().claim(), response).await?;
        }
    }

    fn identity(&self) -> Identity {
        Identity::of(self.log.clone())
    }

    /// Call it before Raft sees a leader's request.
    async fn follow(&self, claim: Claim, vote: &VoteOf<TypeConfig>) -> Result<()> {
        let identity = self.identity();
        identity.follow(claim, leader_term(vote)?)?;
        identity.start_save()?.await
    }

    async fn answer(&self, claim: Claim, request: Request, framed: &mut Framed) -> Result<Response> {
        let raft = &self.raft;
        let is_founding = self.identity().check(claim)? == Sender::Founding;
        Ok(match request {
            // It may be a late founder of this group, which holds back when it learns of a longer log.
            Request::Vote(_) | Request::PreVote(_) if is_founding => {
                let own = raft.with_raft_state(|state| *state.vote_ref()).await.map_err(refused)?;
                let index = self.log.last_index();
                let last = self.log.term(index).ok().map(|term| log_id(term, index));
                Response::Vote(VoteResponse::new(own, last, false))
            }
            _ if is_founding => return Err(self.identity().refusal()),
            Request::Append(append) => {
                let request = self.check_append(append)?;
                self.follow(claim, &request.vote).await?;
                let result = raft.append_entries(request).await.map_err(refused)?;
                Response::Append(Appended::new(result))
            }
            Request::Vote(request) | Request::PreVote(request)
                if request.vote.committed || request.vote.leader_id.term >= NUMBER_END =>
            {
                return Err(refused("the sender is not a candidate"));
            }
            Request::Vote(request) => {
                let own = raft.with_raft_state(|state| *state.vote_ref()).await.map_err(refused)?;
                Response::Vote(raft.vote(request.into_request(own)).await.map_err(refused)?)
            }
            Request::PreVote(request) => {
                let request = VoteRequest::new(request.vote, request.last);
                Response::Vote(raft.pre_vote(request).await.map_err(refused)?)
            }
            Request::TransferLeader(request) => {
                Response::TransferLeader(raft.handle_transfer_leader(request).await.map_err(refused)?)
            }
            Request::Snapshot(header) => self.receive_snapshot(claim, header, framed).await?,
            Request::Call(request) => Response::Call((self.handler)(request).await),
        })
    }

    /// openraft stops permanently if its log refuses entries, so they are checked first.
    fn check_append(&self, append: Append) -> Result<AppendEntriesRequest<TypeConfig>> {
        let Append { vote, previous, commit, entries } = append;
        let (first, previous_term) =
            previous.map_or((0, 0), |id| (id.index.saturating_add(1), id.leader_id.term));
        let term = leader_term(&vote)?;
        if previous.iter().chain(&commit).any(|id| id.index >= NUMBER_END || id.leader_id.term > term) {
            return Err(refused("a log id is ahead of the sender's term"));
        }
        entries.check_append(first, previous_term, term)?;
        entries.check_sizes(self.log.entry_bytes_max())?;
        let changes = entries.0.iter().filter(|entry| entry.entry_type != EntryType::Normal);
        Error::check_size(
            "the memberships of a request",
            changes.map(|it| it.size()).sum(),
            8 * MEMBERSHIP_BYTES_MAX,
        )?;
        let entries = entries.0.into_iter().map(from_stored).collect::<Result<_>>()?;
        Ok(AppendEntriesRequest { vote, prev_log_id: previous, entries, leader_commit: commit })
    }

    async fn receive_snapshot(
        &self,
        claim: Claim,
        header: SnapshotHeader,
        framed: &mut Framed,
    ) -> Result<Response> {
        let SnapshotHeader { vote, applied, bytes, crc } = header;
        if applied.term > leader_term(&vote)? || applied.index >= NUMBER_END - 1 {
            return Err(refused("the snapshot is ahead of the sender's term"));
        }
        Error::check_size("a membership", applied.membership.len() as u64, self.log.entry_bytes_max() / 2)?;
        let (log, mut received) = (self.log.clone(), 0);
        let mut writer = blocking(move || log.snapshot_writer()).await?;
        while received < bytes {
            let chunk = framed.receive(FRAME_TIMEOUT).await?;
            if chunk.is_empty() {
                break;
            }
            received += chunk.len() as u64;
            writer = blocking(move || Ok(writer.write_all(&chunk).map(|()| writer)?)).await?;
        }
        let snapshot = blocking(move || writer.finish(applied)).await?;
        snapshot.check(bytes, crc)?;
        let snapshot = with_meta(snapshot)?;
        self.follow(claim, &vote).await?;
        let installed = self.raft.install_full_snapshot(vote, snapshot).await;
        Ok(Response::Snapshot(installed.map_err(refused)?))
    }
}
