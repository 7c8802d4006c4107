//! The TCP protocol: a greeting, then requests and responses in turn, each in a checksummed frame.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use crate::encoding::FrameHeader;
use crate::entries::Entries;
use crate::openraft::types::TypeConfig;
use crate::{Applied, Error, Result};

/// The last byte is the version.
pub(super) const GREETING: [u8; 8] = *b"TLWRFT\x00\x01";
/// The longest that one frame may take, once it has started.
pub(super) const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Append {
    pub vote: VoteOf<TypeConfig>,
    pub previous: Option<LogIdOf<TypeConfig>>,
    pub commit: Option<LogIdOf<TypeConfig>>,
    pub entries: Entries,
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
    Vote(VoteRequest<TypeConfig>),
    PreVote(VoteRequest<TypeConfig>),
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    Snapshot(SnapshotHeader),
    Call(Bytes),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    /// The server closes the connection after it.
    Failed(String),
    Append(AppendEntriesResponse<TypeConfig>),
    Vote(VoteResponse<TypeConfig>),
    TransferLeader(TransferLeaderResponse<TypeConfig>),
    Snapshot(SnapshotResponse<TypeConfig>),
    Call(Bytes),
}

pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| Error::Timeout)?
}

/// A connection that carries the protocol, such as TCP or TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static> Stream for S {}

pub(super) struct Framed(pub BufReader<Box<dyn Stream>>);

impl Framed {
    pub(super) fn new(stream: Box<dyn Stream>) -> Framed {
        Framed(BufReader::new(stream))
    }

    pub(super) async fn send(&mut self, payload: &[u8]) -> Result<()> {
        let frame = [&FrameHeader::of(payload)?.0[..], payload].concat();
        within(FRAME_TIMEOUT, async {
            self.0.write_all(&frame).await?;
            Ok(self.0.flush().await?)
        })
        .await
    }

    /// Waits for the next frame to start for at most `patience`.
    pub(super) async fn receive(&mut self, patience: Duration) -> Result<Vec<u8>> {
        let (mut header, mut payload) = (FrameHeader([0; 8]), Vec::new());
        within(patience, async { Ok(self.0.read_exact(&mut header.0).await?) }).await?;
        let mut body = (&mut self.0).take(header.len()?);
        within(FRAME_TIMEOUT, async { Ok(body.read_to_end(&mut payload).await?) }).await?;
        header.check(payload)
    }
}
