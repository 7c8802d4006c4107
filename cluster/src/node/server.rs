//! Accepts the connections of other nodes, and responds to their requests.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use thalweg_io::mutex::lock;
use thalweg_raft::openraft::Stream;
use tokio::io::BufReader;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::calls;
use crate::error::NodeError;
use crate::image::NodeId;
use crate::membership::links::check_greeting;
use crate::messages::{Call, REQUEST_BYTES_MAX, Reply, Report};
use crate::metadata_log::Event;
use crate::net::{TcpListener, TcpStream};
use crate::node::Node;
use crate::peer::frames::{IDLE_MAX, Receiver};
use crate::peer::transport::{Greeting, Purpose};
use crate::peer::wire::{self, malformed, within};

/// Connections of each listener that have not completed their greeting, and all of them.
const GREETINGS_MAX: usize = 256;
const CONNECTIONS_MAX: usize = 4096;
/// Requests of one connection that are in progress. Further ones are declined, but never a heartbeat.
const CALLS_MAX: usize = 4096;
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Accepts connections until the future is dropped.
pub(super) async fn listen(node: Node, listener: TcpListener, is_for_raft: bool) -> Result<(), NodeError> {
    let (mut connections, greetings) = (JoinSet::new(), Arc::new(Semaphore::new(GREETINGS_MAX)));
    let warned = Arc::new(Mutex::new(None::<Instant>));
    loop {
        let accepted = tokio::select! {
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, from)) = accepted else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let place =
            greetings.clone().try_acquire_owned().ok().filter(|_| connections.len() < CONNECTIONS_MAX);
        let Some(place) = place else { continue };
        let (node, warned) = (node.clone(), warned.clone());
        connections.spawn(async move {
            let Err(error) = serve(&node, stream, from, is_for_raft, place).await else { return };
            let mut warned = lock(&warned);
            let is_notable = matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::Other);
            if is_notable && warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                tracing::warn!(%from, %error, "refused or closed a connection on a listener for nodes");
                *warned = Some(Instant::now());
            }
        });
    }
}

async fn serve(
    node: &Node,
    stream: TcpStream,
    from: SocketAddr,
    is_for_raft: bool,
    place: impl Send,
) -> io::Result<()> {
    let mut unrecorded = None;
    let respond = |caller| {
        let response;
        (response, unrecorded) = node.0.membership.hear(caller)?;
        Ok(response)
    };
    let accepted = node
        .local()
        .dialer
        .transport
        .accept(stream, |greeting| check_greeting(&node.0.membership, greeting, is_for_raft), respond)
        .await?;
    drop(place);
    if let Some((id, member)) = unrecorded {
        node.0.membership.record_member(id, member).await;
    }
    let Some((stream, greeting)) = accepted else { return Ok(()) };
    match greeting.purpose {
        Purpose::Requests | Purpose::Heartbeat => respond_to_all(node, stream, &greeting).await,
        Purpose::Frames => receive_frames(node, stream, &greeting).await,
        Purpose::Raft => {
            node.local().quorum.server().connection(stream, from).await;
            Ok(())
        }
    }
}

async fn receive_frames(node: &Node, stream: Box<dyn Stream>, greeting: &Greeting) -> io::Result<()> {
    // A part of a frame ends with the batch that fills it.
    let bytes_max = node.local().log.limits().batch_bytes_max as usize + REQUEST_BYTES_MAX;
    let ((input, output), receiver, peer) = (tokio::io::split(stream), Receiver::default(), greeting.from);
    let receiving = async {
        let (mut frames, mut event) = (receiver.read(input), Event::Reconnected(peer));
        while node.0.metadata_log.events.send(event).await.is_ok() {
            let (lane, frame) = frames.next(bytes_max).await?;
            if frame.from() != peer {
                return Err(malformed(format!("node {peer} has sent a frame as node {}", frame.from())));
            }
            event = Event::Frame(lane, frame);
        }
        Ok(())
    };
    tokio::select! {
        biased;
        // First, because a full socket lets the other branch use up the task's budget at every poll.
        ended = receiver.send_receipts(output), if greeting.receipts => ended,
        ended = receiving => ended,
    }
}

async fn respond_to_all(node: &Node, stream: Box<dyn Stream>, greeting: &Greeting) -> io::Result<()> {
    let ((input, mut output), (calls, mut called)) = (tokio::io::split(stream), mpsc::channel(1));
    let receiving = async {
        let mut input = BufReader::new(input);
        // A removed node reconnects, and is then told why.
        while !node.local().quorum.state().retired.contains(&greeting.directory) {
            let payload = within(IDLE_MAX, wire::receive(&mut input, REQUEST_BYTES_MAX)).await?;
            let (id, call) = wire::decode::<(u64, Call)>(&payload)?;
            if matches!(call, Call::Heartbeat) {
                node.0.health.peers.called(greeting);
            }
            let _ = calls.send((id, call)).await;
        }
        Ok(())
    };
    let responding = async {
        let (mut running, connected_at) = (FuturesUnordered::new(), Instant::now());
        loop {
            tokio::select! {
                Some(response) = running.next() => wire::send(&mut output, response).await?,
                Some((id, call)) = called.recv() => {
                    let has_room = running.len() < CALLS_MAX;
                    running.push(async move {
                        let reply = match call {
                            Call::Heartbeat => Ok(node.0.health.respond(greeting, connected_at)),
                            _ if has_room => timeout(CALL_TIMEOUT, node.respond(call)).await,
                            _ => Ok(Reply::Unavailable),
                        };
                        wire::encode(&(id, reply.unwrap_or(Reply::Unknown)))
                    });
                }
            }
        }
    };
    tokio::select! {
        ended = receiving => ended,
        ended = responding => ended,
    }
}

impl Node {
    /// Sends a request to a node, which may be this one. It has no timeout.
    pub(super) async fn call(&self, node: NodeId, call: Call) -> Reply {
        match node == self.id() {
            true => self.respond(call).await,
            false => calls::call_peer(&self.0.health, node, call).await,
        }
    }

    async fn respond(&self, call: Call) -> Reply {
        match call {
            // The response depends on the caller's connection.
            Call::Heartbeat => Reply::Unavailable,
            Call::Propose(_) | Call::Execute(_) | Call::Settle(_) => self.0.metadata_log.respond(call).await,
            Call::Quorum(command) => calls::respond_to_command(&self.0.health, &command).await,
            Call::Host(request) => match self.0.service.get() {
                Some(service) => service(request).await.map_or(Reply::Unavailable, Reply::Host),
                None => Reply::Unavailable,
            },
            Call::LastRaftEntry => {
                let (term, index) = self.local().quorum.last_entry();
                Reply::LastRaftEntry { term, index }
            }
            // This response tells the caller that the node runs, but has not joined yet.
            Call::Report if !self.0.membership.has_joined() => {
                Reply::Heartbeat(self.0.health.heartbeat(self.id()))
            }
            Call::Report => {
                let lag = self.lag().await;
                let metadata = self.metadata();
                Reply::Report(Report { applied: metadata.end, digest: metadata.digest(), lag })
            }
        }
    }
}
