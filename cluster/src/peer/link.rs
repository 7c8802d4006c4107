//! The two connections to one peer. They reconnect by themselves, and drop what can't be sent.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use thalweg_raft::openraft::Stream;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;

use crate::image::NodeId;
use crate::messages::{Call, Lane, REQUEST_BYTES_MAX, Reply};
use crate::peer::transport::{Dialer, Purpose};
use crate::peer::wire::{self, HEADER_BYTES};
use crate::replication::Frame;

const RECONNECT_AFTER: Duration = Duration::from_millis(100);
/// Requests, and frames, that may wait for their connection. The replication window bounds their bytes.
const QUEUE_MAX: usize = 4096;

type Queued = (Call, oneshot::Sender<Reply>);
/// Uses a connection until it fails.
type Serve<T> = fn(Box<dyn Stream>, &mut mpsc::Receiver<T>) -> BoxFuture<'_, io::Result<()>>;

/// What happens to a link.
pub(crate) enum LinkEvent<'a> {
    /// Frames flow again, and some may have been lost.
    Reconnected,
    /// The connection for requests can't be opened.
    Failed(&'a io::Error),
}

struct Peer {
    dialer: Dialer,
    node: NodeId,
    address: String,
    reset: Notify,
    report: Box<dyn Fn(LinkEvent<'_>) + Send + Sync>,
}

/// Dropping it closes the connections.
pub(crate) struct Link {
    peer: Arc<Peer>,
    calls: mpsc::Sender<Queued>,
    frames: mpsc::Sender<(Lane, Frame)>,
    _tasks: JoinSet<Infallible>,
}

impl Link {
    pub(crate) fn start(
        dialer: Dialer,
        node: NodeId,
        address: String,
        report: impl Fn(LinkEvent<'_>) + Send + Sync + 'static,
    ) -> Link {
        let peer = Arc::new(Peer { dialer, node, address, reset: Notify::new(), report: Box::new(report) });
        let ((calls, queued_calls), (frames, queued_frames)) =
            (mpsc::channel(QUEUE_MAX), mpsc::channel(QUEUE_MAX));
        let mut tasks = JoinSet::new();
        tasks.spawn(
            peer.clone().run(Purpose::Requests, queued_calls, |to, queue| exchange(to, queue).boxed()),
        );
        tasks.spawn(
            peer.clone().run(Purpose::Frames, queued_frames, |to, queue| send_frames(to, queue).boxed()),
        );
        Link { peer, calls, frames, _tasks: tasks }
    }

    pub(crate) fn address(&self) -> &str {
        &self.peer.address
    }

    /// Sends a request. The receiver fails if the connection does; it has no timeout.
    pub(crate) fn call(&self, call: Call) -> oneshot::Receiver<Reply> {
        let (reply, replied) = oneshot::channel();
        let _ = self.calls.try_send((call, reply));
        replied
    }

    pub(crate) fn send(&self, lane: Lane, frame: Frame) {
        let _ = self.frames.try_send((lane, frame));
    }

    /// Replaces both connections, because the peer has not responded.
    pub(crate) fn reset(&self) {
        self.peer.reset.notify_waiters();
    }
}

impl Peer {
    async fn run<T>(
        self: Arc<Self>,
        purpose: Purpose,
        mut queue: mpsc::Receiver<T>,
        serve: Serve<T>,
    ) -> Infallible {
        loop {
            let connection = async {
                let dialed = self.dialer.dial(self.node, &self.address, purpose).await;
                match (&dialed, purpose) {
                    (Ok(_), Purpose::Frames) => (self.report)(LinkEvent::Reconnected),
                    (Err(error), Purpose::Requests) => (self.report)(LinkEvent::Failed(error)),
                    _ => {}
                }
                serve(dialed?, &mut queue).await
            };
            tokio::select! {
                ended = connection => tracing::debug!(node = self.node, ?ended, "a connection ended"),
                () = self.reset.notified() => {}
            }
            while queue.try_recv().is_ok() {}
            tokio::time::sleep(RECONNECT_AFTER).await;
        }
    }
}

/// Sends requests as they come, and hands out the responses in any order.
async fn exchange(stream: Box<dyn Stream>, queue: &mut mpsc::Receiver<Queued>) -> io::Result<()> {
    let (input, mut output) = tokio::io::split(stream);
    let waiting = Mutex::new(HashMap::<u64, oneshot::Sender<Reply>>::new());
    let waiting = || waiting.lock().unwrap_or_else(PoisonError::into_inner);
    let sending = async {
        for id in 0_u64.. {
            let Some((call, reply)) = queue.recv().await else { break };
            waiting().insert(id, reply);
            wire::send(&mut output, wire::encode(&(id, call))).await?;
        }
        Ok(())
    };
    let receiving = async {
        let mut input = BufReader::new(input);
        loop {
            let (id, reply): (u64, Reply) =
                wire::decode(&wire::receive(&mut input, REQUEST_BYTES_MAX).await?)?;
            let _ = waiting().remove(&id).map(|caller| caller.send(reply));
        }
    };
    tokio::select! {
        ended = sending => ended,
        ended = receiving => ended,
    }
}

async fn send_frames(
    mut stream: Box<dyn Stream>,
    queue: &mut mpsc::Receiver<(Lane, Frame)>,
) -> io::Result<()> {
    loop {
        let (lane, frame) = tokio::select! {
            Some(next) = queue.recv() => next,
            // The peer sends nothing here, so this is the end of the connection.
            _ = stream.read_u8() => return Err(io::ErrorKind::ConnectionReset.into()),
        };
        let mut prefix = [0; HEADER_BYTES + 1];
        prefix[HEADER_BYTES] = lane as u8;
        for part in frame.encode(&prefix) {
            wire::send(&mut stream, part).await?;
        }
    }
}
