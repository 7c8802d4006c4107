//! Opens and accepts connections, up to the end of the greeting.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::{CertificateDer, ServerName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg_raft::openraft::Stream;
use thalweg_remote::internal::names::Names;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::ids::ClusterId;
use crate::image::NodeId;
use crate::net::{TcpStream, resolve};
use crate::peer::discovery::{Announcement, ClusterName, Discovered};
use crate::peer::tls::{Tls, dns_name, names_node};
use crate::peer::wire::{self, HEADER_BYTES, malformed, within};

/// The last byte is the version of the protocol. The greeting and its response keep their form in all.
const MAGIC: [u8; 8] = *b"TLWPER\x00\x01";
const ANNOUNCEMENT_MAGIC: [u8; 8] = *b"TLWANN\x00\x01";
const GREETING_BYTES_MAX: usize = 4096;
/// Enough for an address of every member.
const DISCOVERED_BYTES_MAX: usize = 512 << 10;
/// The TLS server name for a node whose id is not known.
const SEED_NAME: &str = "seed.thalweg";
const TLS_HINT: &str = "while some nodes have no cluster.tls, the others need cluster.tls.optional";
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeats and receipts detect a failed connection sooner. This closes those that have neither.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Purpose {
    Requests,
    Frames,
    Raft,
    /// As `Requests`, but to the Raft listener, which does not share a thread with clients.
    Heartbeat,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub cluster: ClusterId,
    pub from: NodeId,
    pub directory: u128,
    pub to: NodeId,
    pub purpose: Purpose,
    /// None from a node of feature level 1, which is told why it is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Process>,
    /// The cluster's name, as the caller knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether the caller wants receipts for its frames. A peer that sends them responds with `true`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub receipts: bool,
}

/// One run of a node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    pub incarnation: u64,
    pub feature_level_max: u32,
}

impl Greeting {
    pub(crate) fn feature_level_max(&self) -> u32 {
        self.process.map_or(1, |process| process.feature_level_max)
    }
}

/// Why a node does not accept a greeting.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Rejection {
    #[error("this node has been removed from the cluster; empty its data directory before you add it again")]
    Removed,
    #[error("{}", .0.escape_debug())]
    Other(String),
}

impl Rejection {
    /// The peer's rejection, if that is why a connection failed.
    pub(crate) fn of(error: &io::Error) -> Option<&Rejection> {
        error.get_ref()?.downcast_ref()
    }

    /// Whether a connection failed because the peer gave this reason.
    pub(crate) fn is(error: &io::Error, reason: &str) -> bool {
        Rejection::of(error).is_some_and(|rejection| rejection.to_string() == reason)
    }
}

/// One node's side of its connections.
pub(crate) struct Transport {
    pub node: NodeId,
    pub directory: u128,
    pub tls: Option<Tls>,
    pub allow_plaintext: bool,
    pub name: ClusterName,
    pub hosts: Names,
}

/// Opens connections for a node that knows its cluster.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub transport: Arc<Transport>,
    pub cluster: ClusterId,
    pub process: Option<Process>,
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_timeout(CONNECTION_TIMEOUT)
}

async fn send_json(stream: &mut Box<dyn Stream>, value: &impl Serialize) -> io::Result<()> {
    wire::send(stream, [&[0; HEADER_BYTES][..], &serde_json::to_vec(value)?].concat()).await
}

/// A connection, with the peer's certificate if it uses TLS.
type Connection = (Box<dyn Stream>, Option<CertificateDer<'static>>);

/// The first message of a connection.
enum Opening {
    Greeting(Result<Greeting, Rejection>),
    Announcement(Announcement),
}

/// Sends the first message, and returns the response.
async fn open<T: DeserializeOwned>(
    stream: &mut Box<dyn Stream>,
    magic: [u8; 8],
    message: &impl Serialize,
    response_bytes_max: usize,
) -> io::Result<T> {
    stream.write_all(&magic).await?;
    send_json(stream, message).await?;
    let response = wire::receive(stream, response_bytes_max).await.map_err(|error| {
        let hint = "is it a node's listener, and do both or neither use cluster.tls?";
        io::Error::new(error.kind(), format!("no response to the greeting ({error}): {hint}"))
    })?;
    serde_json::from_slice::<Result<T, Rejection>>(&response)?.map_err(io::Error::other)
}

impl Dialer {
    pub(crate) async fn dial(
        &self,
        to: NodeId,
        address: &str,
        purpose: Purpose,
    ) -> io::Result<Box<dyn Stream>> {
        Ok(self.dial_with(to, address, purpose, false).await?.0)
    }

    /// Also returns whether the peer sends the `receipts` that were asked for.
    pub(super) async fn dial_with(
        &self,
        to: NodeId,
        address: &str,
        purpose: Purpose,
        receipts: bool,
    ) -> io::Result<(Box<dyn Stream>, bool)> {
        let addresses = self.transport.resolve(address).await?;
        let Transport { node: from, directory, .. } = *self.transport;
        let greeting = Greeting {
            cluster: self.cluster.clone(),
            from,
            directory,
            to,
            purpose,
            process: self.process,
            name: self.transport.name.get(),
            receipts,
        };
        within(GREETING_TIMEOUT, async {
            let (mut stream, certificate) = self.transport.connect(dns_name(to), &addresses).await?;
            self.transport.check_name(certificate.as_ref(), to).map_err(io::Error::other)?;
            let response: Option<bool> = open(&mut stream, MAGIC, &greeting, GREETING_BYTES_MAX).await?;
            Ok((stream, response == Some(true)))
        })
        .await
    }
}

impl Transport {
    /// Only the first lookup of a name can take long. Make it outside the timeout of a connection.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        resolve(&self.hosts, address).await
    }

    /// Announces this node to whichever node listens at `address`. It has no timeout.
    pub(crate) async fn announce(&self, address: &str, own: &Announcement) -> io::Result<Discovered> {
        let addresses = self.resolve(address).await?;
        let (mut stream, certificate) = self.connect(SEED_NAME.to_owned(), &addresses).await?;
        let response: Discovered = open(&mut stream, ANNOUNCEMENT_MAGIC, own, DISCOVERED_BYTES_MAX).await?;
        self.check_name(certificate.as_ref(), response.node()).map_err(io::Error::other)?;
        Ok(response)
    }

    fn check_name(&self, certificate: Option<&CertificateDer<'_>>, node: NodeId) -> Result<(), Rejection> {
        if !certificate.map_or(self.tls.as_ref().is_none_or(Tls::is_optional), |it| names_node(it, node)) {
            return Err(Rejection::Other(format!("the certificate is not that of node {node}")));
        }
        Ok(())
    }

    /// The caller must [check the name](Self::check_name) in the certificate.
    async fn connect(&self, server_name: String, addresses: &[SocketAddr]) -> io::Result<Connection> {
        let open = || async {
            let stream = TcpStream::connect(addresses).await?;
            configure(&stream).map(|()| stream)
        };
        if let Some(tls) = &self.tls {
            let name =
                ServerName::try_from(server_name).map_err(|_| malformed("the node's id is invalid"))?;
            match tls.current().connector.connect(name, open().await?).await {
                Ok(stream) => {
                    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
                    return Ok((Box::new(stream), certificate));
                }
                // A node without TLS hangs up. A refused certificate is invalid data, and must not be hidden.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
                Err(_) if tls.is_optional() => {}
                Err(error) => return Err(io::Error::new(error.kind(), format!("{error}; {TLS_HINT}"))),
            }
        }
        if !self.allow_plaintext && addresses.iter().any(|it| !it.ip().is_loopback()) {
            return Err(io::Error::other(
                "it is not on loopback: set cluster.tls or cluster.allow_plaintext",
            ));
        }
        Ok((Box::new(open().await?), None))
    }

    /// The server's side of the TLS handshake, if the connection has one.
    async fn handshake(&self, stream: TcpStream) -> io::Result<Connection> {
        let mut stream: Box<dyn Stream> = Box::new(stream);
        let Some(tls) = &self.tls else { return Ok((stream, None)) };
        if tls.is_optional() {
            let mut buffered = BufReader::new(stream);
            if buffered.fill_buf().await?.first() == MAGIC.first() {
                return Ok((Box::new(buffered), None));
            }
            stream = Box::new(buffered);
        }
        let stream = tls.current().acceptor.accept(stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        Ok((Box::new(stream), certificate))
    }

    /// Reads a greeting, and responds as `judge` says. An error is what the peer was told, if anything. An
    /// announcement gets its response from `respond`, and ends the connection.
    pub(crate) async fn accept<F: Future<Output = Result<(), Rejection>>>(
        &self,
        stream: TcpStream,
        judge: impl FnOnce(Greeting) -> F,
        respond: impl FnOnce(Announcement) -> Result<Discovered, Rejection>,
    ) -> io::Result<Option<(Box<dyn Stream>, Greeting)>> {
        within(GREETING_TIMEOUT, async {
            configure(&stream)?;
            let (mut stream, certificate) = self.handshake(stream).await?;
            let greeting = match read_opening(&mut stream).await? {
                Opening::Greeting(greeting) => greeting,
                Opening::Announcement(caller) => {
                    let response =
                        self.check_name(certificate.as_ref(), caller.from).and_then(|()| respond(caller));
                    return send_json(&mut stream, &response).await.map(|()| None);
                }
            };
            let judging = async {
                let greeting = greeting?;
                let Greeting { from, to, .. } = greeting;
                self.check_name(certificate.as_ref(), from)?;
                if to != self.node {
                    return Err(Rejection::Other(format!("this is node {}, not node {to}", self.node)));
                }
                judge(greeting.clone()).await.map(|()| greeting)
            };
            let judged = judging.await;
            send_json(&mut stream, &judged.as_ref().map(|it| it.receipts.then_some(true))).await?;
            Ok(Some((stream, judged.map_err(io::Error::other)?)))
        })
        .await
    }
}

async fn read_opening(stream: &mut Box<dyn Stream>) -> io::Result<Opening> {
    let mut magic = [0; MAGIC.len()];
    stream.read_exact(&mut magic).await?;
    if magic[..7] != MAGIC[..7] && magic != ANNOUNCEMENT_MAGIC {
        return Err(malformed("the peer is not a Thalweg node, or it uses TLS and this node does not"));
    }
    let payload = wire::receive(stream, GREETING_BYTES_MAX).await?;
    if magic == ANNOUNCEMENT_MAGIC {
        return serde_json::from_slice(&payload).map(Opening::Announcement).map_err(malformed);
    } else if magic != MAGIC {
        let (own, other) = (MAGIC[7], magic[7]);
        return Ok(Opening::Greeting(Err(Rejection::Other(format!(
            "the nodes are incompatible: one speaks version {own} of the peer protocol, the other {other}"
        )))));
    }
    Ok(Opening::Greeting(Ok(serde_json::from_slice(&payload).map_err(malformed)?)))
}

#[test]
fn the_golden_greetings_are_read_and_written() {
    crate::golden::check_json::<Greeting>(include_str!("../../golden/greeting.jsonl"));
}
