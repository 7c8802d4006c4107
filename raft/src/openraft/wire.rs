//! The TCP protocol: a greeting, then requests and responses in turn, each in a checksummed frame.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{
    AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use crate::encoding::{FrameHeader, decode, encode};
use crate::entries::Entries;
use crate::identity::Claim;
use crate::openraft::types::TypeConfig;
use crate::{Applied, Error, Result};

/// The last byte is the version.
pub(super) const GREETING: [u8; 8] = *b"TLWRFT\x00\x01";
/// Version 2 puts the sender's [`Claim`] before each request and response. The server confirms this greeting
/// with [`Response::Greeted`]. Releases before 0.2.0 fail instead, and the client then uses version 1.
pub(super) const GREETING_WITH_CLAIMS: [u8; 8] = *b"TLWRFT\x00\x02";
/// The longest that one frame may take, once it has started.
pub(super) const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Append {
    pub vote: VoteOf<TypeConfig>,
    pub previous: Option<LogIdOf<TypeConfig>>,
    pub commit: Option<LogIdOf<TypeConfig>>,
    pub entries: Entries,
}

/// The response to an [`Append`]. The sender knows the log ids, so they are left out.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Appended {
    Success,
    /// No release sends it. It keeps the numbers of the variants below.
    PartialSuccess(Option<LogIdOf<TypeConfig>>),
    Conflict,
    HigherVote(VoteOf<TypeConfig>),
}

impl Appended {
    /// A follower accepts all the entries of a request or none.
    pub(super) fn new(result: AppendResult<TypeConfig>) -> Appended {
        match result {
            Ok(_) => Appended::Success,
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
        }
    }

    /// The result of a request with the entries after `previous` up to `last`, if this can respond to it.
    pub(super) fn into_result(
        self,
        previous: Option<LogIdOf<TypeConfig>>,
        last: Option<LogIdOf<TypeConfig>>,
    ) -> Option<AppendResult<TypeConfig>> {
        match self {
            Appended::Success => Some(Ok(last)),
            Appended::PartialSuccess(matched) => (previous..=last).contains(&matched).then_some(Ok(matched)),
            Appended::Conflict => Some(Err(AppendError::Conflict { log_id: previous?, hint: None })),
            Appended::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Campaign {
    pub vote: VoteOf<TypeConfig>,
    pub last: Option<LogIdOf<TypeConfig>>,
    /// The leader asked the candidate to take over, so its lease does not apply.
    pub is_transfer: bool,
}

impl Campaign {
    pub(super) fn new(request: VoteRequest<TypeConfig>) -> Campaign {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Campaign { vote, last: last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }

    /// openraft wants to know which leader asked for a transfer. That is the one leader of the term before
    /// the candidate's, so the receiver's `own` vote tells whether it is the leader that it follows.
    pub(super) fn into_request(self, own: VoteOf<TypeConfig>) -> VoteRequest<TypeConfig> {
        let follows = own.committed && self.vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
        let leadership_transfer_from = (self.is_transfer && follows).then_some(own);
        VoteRequest { vote: self.vote, last_log_id: self.last, leadership_transfer_from }
    }
}

/// The snapshot's data follows in frames of its own.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SnapshotHeader {
    pub vote: VoteOf<TypeConfig>,
    pub applied: Applied,
    pub bytes: u64,
    pub crc: u32,
}

/// It is sent after the id of the node that it is meant for, if the sender knows that.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Append(Append),
    Vote(Campaign),
    PreVote(Campaign),
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    Snapshot(SnapshotHeader),
    Call(Bytes),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    /// The server closes the connection after it.
    Failed(String),
    Append(Appended),
    Vote(VoteResponse<TypeConfig>),
    TransferLeader(TransferLeaderResponse<TypeConfig>),
    Snapshot(SnapshotResponse<TypeConfig>),
    Call(Bytes),
    Greeted,
}

pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| Error::Timeout)?
}

/// A connection that carries the protocol, such as TCP or TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static> Stream for S {}

pub(super) struct Framed {
    pub stream: BufReader<Box<dyn Stream>>,
    /// Whether both sides have agreed on version 2.
    pub has_claims: bool,
}

impl Framed {
    pub(super) fn new(stream: Box<dyn Stream>) -> Framed {
        Framed { stream: BufReader::new(stream), has_claims: false }
    }

    /// Sends a request or a response.
    pub(super) async fn send_message(&mut self, claim: Claim, message: impl Serialize) -> Result<()> {
        let payload = if self.has_claims { encode(&(claim.to_number(), message)) } else { encode(&message) };
        self.send(&payload).await
    }

    pub(super) async fn receive_message<T: DeserializeOwned>(
        &mut self,
        what: &str,
        patience: Duration,
    ) -> Result<(Claim, T)> {
        let payload = self.receive(patience).await?;
        let (claim, message) =
            if self.has_claims { decode(what, &payload)? } else { (0, decode(what, &payload)?) };
        Ok((Claim::from_number(claim), message))
    }

    pub(super) async fn send(&mut self, payload: &[u8]) -> Result<()> {
        let frame = [&FrameHeader::of(payload)?.0[..], payload].concat();
        within(FRAME_TIMEOUT, async {
            self.stream.write_all(&frame).await?;
            Ok(self.stream.flush().await?)
        })
        .await
    }

    /// Waits for the next frame to start for at most `patience`.
    pub(super) async fn receive(&mut self, patience: Duration) -> Result<Vec<u8>> {
        let (mut header, mut payload) = (FrameHeader([0; 8]), Vec::new());
        within(patience, async { Ok(self.stream.read_exact(&mut header.0).await?) }).await?;
        let mut body = (&mut self.stream).take(header.len()?);
        within(FRAME_TIMEOUT, async { Ok(body.read_to_end(&mut payload).await?) }).await?;
        header.check(payload)
    }
}
