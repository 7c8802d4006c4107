//! Accepts the connections of other nodes, and responds to their requests.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use thalweg_raft::openraft::Stream;
use tokio::io::BufReader;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::image::NodeId;
use crate::net::{TcpListener, TcpStream};
use crate::node::driver::Event;
use crate::node::feature_level::unsupported;
use crate::node::handle::SETTLE_TIMEOUT;
use crate::node::messages::{Call, Lane, REQUEST_BYTES_MAX, Reply, Report};
use crate::node::{Node, NodeError, rebuild};
use crate::peer::transport::{Greeting, Purpose, Rejection};
use crate::peer::wire::{self, malformed, within};
use crate::replication::Frame;

/// Connections of each listener that have not completed their greeting, and all of them.
const GREETINGS_MAX: usize = 256;
const CONNECTIONS_MAX: usize = 4096;
/// Requests of one connection that are in progress. Further ones are declined, but never a heartbeat.
const CALLS_MAX: usize = 4096;
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A connection that is silent for this long is closed. A live peer opens it again.
const IDLE_MAX: Duration = Duration::from_secs(600);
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
            let mut warned = warned.lock().unwrap_or_else(PoisonError::into_inner);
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
        (response, unrecorded) = node.hear(caller)?;
        Ok(response)
    };
    let accepted = node
        .0
        .dialer
        .transport
        .accept(stream, |greeting| judge(node, greeting, is_for_raft), respond)
        .await?;
    drop(place);
    if let Some((id, member)) = unrecorded {
        node.record_member(id, member).await;
    }
    let Some((stream, greeting)) = accepted else { return Ok(()) };
    match greeting.purpose {
        Purpose::Requests | Purpose::Heartbeat => respond_to_all(node, stream, &greeting).await,
        Purpose::Frames => receive_frames(node, stream, greeting.from).await,
        Purpose::Raft => {
            node.0.quorum.server().connection(stream, from).await;
            Ok(())
        }
    }
}

fn judge(node: &Node, greeting: &Greeting, is_for_raft: bool) -> Result<(), Rejection> {
    let (own, other, id) = (&node.0.dialer.cluster, &greeting.cluster, node.id());
    let reject = |reason: String| Err(Rejection::Other(reason));
    if (&own.id, own.founder) != (&other.id, other.founder) {
        reject(format!("node {id} belongs to cluster {}, and its peer to another one, {}", own.id, other.id))
    } else if other.generation < own.generation {
        reject(rebuild::outdated(greeting.from))
    } else if other.generation > own.generation {
        rebuild::respond(node, greeting)
    } else if node.0.quorum.state().retired.contains(&greeting.directory) {
        Err(Rejection::Removed)
    } else if greeting.feature_level_max() < node.feature_level() {
        reject(unsupported(greeting.from, greeting.feature_level_max(), node.feature_level()))
    } else if is_for_raft != matches!(greeting.purpose, Purpose::Raft | Purpose::Heartbeat) {
        reject(format!("the addresses of node {id} are swapped: check --wal and --raft"))
    } else {
        Ok(())
    }
}

async fn receive_frames(node: &Node, stream: Box<dyn Stream>, peer: NodeId) -> io::Result<()> {
    // A part of a frame ends with the batch that fills it.
    let bytes_max = node.0.log.limits().batch_bytes_max as usize + REQUEST_BYTES_MAX;
    let (mut input, mut event) = (BufReader::new(stream), Event::Reconnected(peer));
    while node.0.events.send(event).await.is_ok() {
        let payload = within(IDLE_MAX, wire::receive(&mut input, bytes_max)).await?;
        let (lane, frame) = match payload.split_first() {
            Some((0, frame)) => (Lane::Metadata, frame),
            Some((1, frame)) => (Lane::Data, frame),
            _ => return Err(malformed("a replication frame is for no known replicator")),
        };
        let frame = Frame::decode(frame).map_err(malformed)?;
        if frame.from() != peer {
            return Err(malformed(format!("node {peer} has sent a frame as node {}", frame.from())));
        }
        event = Event::Frame(lane, frame);
    }
    Ok(())
}

async fn respond_to_all(node: &Node, stream: Box<dyn Stream>, greeting: &Greeting) -> io::Result<()> {
    let ((input, mut output), (calls, mut called)) = (tokio::io::split(stream), mpsc::channel(1));
    let receiving = async {
        let mut input = BufReader::new(input);
        // A removed or outdated node reconnects, and is then told why.
        while !node.0.quorum.state().retired.contains(&greeting.directory)
            && greeting.feature_level_max() >= node.feature_level()
        {
            let payload = within(IDLE_MAX, wire::receive(&mut input, REQUEST_BYTES_MAX)).await?;
            let (id, call) = wire::decode::<(u64, Call)>(&payload)?;
            if matches!(call, Call::Heartbeat) {
                node.0.peers.called(greeting);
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
                            Call::Heartbeat => Ok(heartbeat(node, greeting, connected_at)),
                            _ if has_room => timeout(CALL_TIMEOUT, node.respond(greeting.from, call)).await,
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

/// A node id is not enough to judge a caller: its successor may be running beside it.
fn heartbeat(node: &Node, caller: &Greeting, connected_at: Instant) -> Reply {
    let is_other = |incarnation: u64| caller.process.is_some_and(|it| it.incarnation != incarnation);
    // Only a caller that names its process knows this response.
    if node.0.peers.incarnation_since(caller.from, connected_at).is_some_and(is_other) {
        return Reply::Replaced;
    }
    let mut heartbeat = node.heartbeat(caller.from);
    if let Some(known) = node.metadata().image.nodes.get(&caller.from).map(|it| &it.registration) {
        heartbeat.has_fenced_caller |= known.directory != caller.directory || is_other(known.incarnation);
    }
    node.with_vitals(heartbeat)
}

impl Node {
    pub(super) async fn respond(&self, caller: NodeId, call: Call) -> Reply {
        match call {
            Call::Heartbeat => Reply::Heartbeat(self.heartbeat(caller)),
            Call::Propose(proposal) => {
                self.ask(|reply| Event::Propose(proposal, reply)).await.unwrap_or(Reply::Unknown)
            }
            Call::Execute(submission) => {
                self.ask(|reply| Event::Execute(submission, reply)).await.unwrap_or(Reply::Unknown)
            }
            Call::Quorum(command) => match self.0.quorum.write(&command).await {
                Ok(outcome) => outcome.map_or_else(Reply::Refused, |()| Reply::Done),
                Err(_) => Reply::Unknown,
            },
            Call::Settle(end) => {
                let mut settled = self.0.settled.subscribe();
                let _ = timeout(SETTLE_TIMEOUT, settled.wait_for(|settled| *settled >= end)).await;
                Reply::Done
            }
            Call::Host(request) => match self.0.service.get() {
                Some(service) => service(request).await.map_or(Reply::Unavailable, Reply::Host),
                None => Reply::Unavailable,
            },
            Call::LastRaftEntry => {
                let (term, index) = self.0.quorum.last_entry();
                Reply::LastRaftEntry { term, index }
            }
            Call::Report => {
                let lag = self.lag().await;
                let metadata = self.metadata();
                Reply::Report(Report { applied: metadata.end, digest: metadata.digest(), lag })
            }
        }
    }
}
