//! The connections to one peer. They reconnect by themselves, and drop what can't be sent.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg_io::mutex::lock;
use thalweg_raft::openraft::Stream;
use tokio::io::BufReader;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;

use crate::image::NodeId;
use crate::messages::{Call, Lane, REQUEST_BYTES_MAX, Reply};
use crate::peer::delivery::Fault;
use crate::peer::frames::{LIVE_STEP_BYTES, PROBE_BYTES, Sender};
use crate::peer::transport::{Dialer, Purpose};
use crate::peer::wire;
use crate::replication::Frame;

const RECONNECT_AFTER: Duration = Duration::from_millis(100);
/// Requests, and frames, that may wait for their connection. The replication window bounds their bytes.
const QUEUE_MAX: usize = 4096;

type Queued = (Call, oneshot::Sender<Reply>);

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

/// A connection for frames.
struct Channel {
    sender: Sender,
    reset: Notify,
    queue: mpsc::Sender<(Lane, Frame)>,
}

/// Dropping it closes the connections.
pub(crate) struct Link {
    peer: Arc<Peer>,
    calls: mpsc::Sender<Queued>,
    live: Arc<Channel>,
    copies: Arc<Channel>,
    _tasks: JoinSet<!>,
}

impl Link {
    pub(crate) fn start(
        dialer: Dialer,
        node: NodeId,
        address: String,
        report: impl Fn(LinkEvent<'_>) + Send + Sync + 'static,
    ) -> Link {
        let peer = Arc::new(Peer { dialer, node, address, reset: Notify::new(), report: Box::new(report) });
        let ((calls, queued_calls), mut tasks) = (mpsc::channel(QUEUE_MAX), JoinSet::new());
        tasks.spawn(peer.clone().send_requests(queued_calls));
        let [live, copies] = [LIVE_STEP_BYTES, PROBE_BYTES].map(|step_bytes| {
            let (queue, queued) = mpsc::channel(QUEUE_MAX);
            let channel = Arc::new(Channel { sender: Sender::new(step_bytes), reset: Notify::new(), queue });
            tasks.spawn(peer.clone().send_frames(channel.clone(), queued));
            channel
        });
        Link { peer, calls, live, copies, _tasks: tasks }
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

    /// A node can do nothing without the metadata log, so that never waits behind copies.
    pub(crate) fn send(&self, lane: Lane, frame: Frame) {
        let channel = if lane == Lane::Data && frame.is_copy() { &self.copies } else { &self.live };
        let _ = channel.queue.try_send((lane, frame));
    }

    /// Tests the connection for live frames, which may be idle or carry only small ones.
    pub(crate) fn probe(&self) {
        if !self.live.sender.delivery().is_waiting() {
            self.live.sender.probe.notify_one();
        }
    }

    /// Tests the bandwidth of the connection for live frames, unless it has a backlog already.
    pub(crate) fn load(&self) {
        if !self.live.sender.delivery().is_waiting() {
            self.live.sender.load.notify_one();
        }
    }

    /// Whether a connection for frames is well on its way to a fault.
    pub(crate) fn is_strained(&self, timeout_ticks: u32) -> bool {
        [&self.live, &self.copies].iter().any(|it| it.sender.delivery().is_strained(timeout_ticks))
    }

    /// Replaces all connections, because the peer has not responded.
    pub(crate) fn reset(&self) {
        [&self.peer.reset, &self.live.reset, &self.copies.reset].into_iter().for_each(Notify::notify_waiters);
    }

    /// Judges the connections for frames, and replaces one that is silent. Call it at each tick.
    pub(crate) fn check_delivery(&self, timeout_ticks: u32, has_responded: bool) -> Option<Fault> {
        let [live, copies] = [&self.live, &self.copies].map(|channel| {
            let (fault, must_reset) = channel.sender.delivery().tick(timeout_ticks, has_responded);
            if must_reset {
                channel.reset.notify_waiters();
            }
            fault
        });
        live.or(copies)
    }

    /// Holds nothing so far against the connections, because the peer is or was down.
    pub(crate) fn forgive(&self) {
        [&self.live, &self.copies].into_iter().for_each(|channel| channel.sender.delivery().forgive());
    }
}

impl Peer {
    async fn send_requests(self: Arc<Self>, mut queue: mpsc::Receiver<Queued>) -> ! {
        loop {
            let dialing = self.dialer.dial(self.node, &self.address, Purpose::Requests);
            match until_reset(&self.reset, dialing).await {
                Ok(stream) => self.log_end(until_reset(&self.reset, exchange(stream, &mut queue)).await),
                Err(error) => (self.report)(LinkEvent::Failed(&error)),
            }
            pause(&mut queue).await;
        }
    }

    async fn send_frames(
        self: Arc<Self>,
        channel: Arc<Channel>,
        mut queue: mpsc::Receiver<(Lane, Frame)>,
    ) -> ! {
        loop {
            let connection = async {
                let (stream, has_receipts) =
                    self.dialer.dial_with(self.node, &self.address, Purpose::Frames, true).await?;
                (self.report)(LinkEvent::Reconnected);
                channel.sender.run(stream, has_receipts, &mut queue).await
            };
            self.log_end(until_reset(&channel.reset, connection).await);
            channel.sender.delivery().closed();
            pause(&mut queue).await;
        }
    }

    fn log_end(&self, ended: io::Result<()>) {
        tracing::debug!(node = self.node, ?ended, "a connection ended");
    }
}

async fn until_reset<T>(reset: &Notify, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::select! {
        biased;
        () = reset.notified() => Err(io::Error::new(io::ErrorKind::TimedOut, "no response in time")),
        result = work => result,
    }
}

async fn pause<T>(queue: &mut mpsc::Receiver<T>) {
    while queue.try_recv().is_ok() {}
    tokio::time::sleep(RECONNECT_AFTER).await;
}

/// Sends requests as they come, and hands out the responses in any order.
async fn exchange(stream: Box<dyn Stream>, queue: &mut mpsc::Receiver<Queued>) -> io::Result<()> {
    let (input, mut output) = tokio::io::split(stream);
    let waiting = Mutex::new(HashMap::<u64, oneshot::Sender<Reply>>::new());
    let waiting = || lock(&waiting);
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
