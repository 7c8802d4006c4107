//! A node on a thread of its own.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_proto::ConfChangeI;
use thalweg::AppendError;
use thalweg_io::fork::ProcessLocal;

use crate::raft_rs::{Envelope, Event, Node, RequestId, Status, Transport};
use crate::{Application, Error, Result, Storage};

/// Requests that wait for the node's thread. It handles as many at a time, with one sync.
const QUEUE_MAX: usize = 1024;

/// Ends a request, on the node's thread.
type Finish<A> = Box<dyn FnOnce(&Node<A>, Result<Bytes>) + Send>;
/// Starts a request, on the node's thread.
type Start<A> = Box<dyn FnOnce(&mut Node<A>) -> Result<Option<RequestId>> + Send>;

enum Request<A> {
    Step(Box<Envelope>),
    Call { start: Start<A>, finish: Finish<A>, deadline: Instant },
    Stop,
}

/// A [`Node`] that a thread ticks and drives. The thread sleeps between ticks and messages. Share the handle
/// by reference or in an `Arc`; dropping it stops the node.
pub struct RunningNode<A> {
    requests: ProcessLocal<SyncSender<Request<A>>>,
    thread: ProcessLocal<Option<JoinHandle<Result<Storage<A>>>>>,
    timeout: Duration,
}

impl<A: Application> RunningNode<A> {
    /// Starts the thread. `tick` is the node's unit of time, often 100 ms. Requests fail after `timeout`.
    ///
    /// # Errors
    /// [`Error::Io`] if the thread can't be started.
    pub fn start(
        node: Node<A>,
        mut transport: impl Transport + Send + 'static,
        tick: Duration,
        timeout: Duration,
    ) -> Result<RunningNode<A>> {
        let (requests, queue) = sync_channel(QUEUE_MAX);
        let builder = std::thread::Builder::new().name(format!("raft-{}", node.status().id));
        let work = move || {
            let result = run(node, &mut transport, &queue, tick);
            result.inspect_err(|error| tracing::error!(%error, "a Raft node has stopped"))
        };
        let thread = thalweg_io::signals::blocked(|| builder.spawn(work))?;
        let (requests, thread) = (ProcessLocal::new(requests), ProcessLocal::new(Some(thread)));
        Ok(RunningNode { requests, thread, timeout })
    }

    /// Proposes a command, and waits for its response.
    ///
    /// # Errors
    /// As [`Node::propose`]; [`Error::Timeout`], [`Error::Stopped`].
    pub fn propose(&self, command: impl Into<Bytes>) -> Result<Bytes> {
        let command = command.into();
        self.call(|node| node.propose(command).map(Some), |_, response| response)
    }

    /// Proposes a change of members, and waits until it is applied.
    ///
    /// # Errors
    /// As [`propose`](Self::propose); [`Error::Refused`] for an impossible change.
    pub fn propose_conf_change(&self, change: impl ConfChangeI + Send + 'static) -> Result<()> {
        self.call(|node| node.propose_conf_change(change).map(Some), |_, _| ())
    }

    /// A linearizable read: runs `query` on the node's thread, once the machine has all earlier writes.
    ///
    /// # Errors
    /// As [`propose`](Self::propose).
    pub fn read<T: Send + 'static>(&self, query: impl FnOnce(&A) -> T + Send + 'static) -> Result<T> {
        self.call(|node| node.read().map(Some), |node, _| query(node.storage().application()))
    }

    /// Hands over a peer's message.
    ///
    /// # Errors
    /// [`Error::Refused`] if the queue is full, and the message is dropped; [`Error::Stopped`].
    pub fn step(&self, envelope: Envelope) -> Result<()> {
        self.enqueue(Request::Step(Box::new(envelope)))
    }

    /// Its term, progress and members.
    ///
    /// # Errors
    /// [`Error::Refused`] if the queue is full; [`Error::Timeout`], [`Error::Stopped`].
    pub fn status(&self) -> Result<Status> {
        self.call(|_| Ok(None), |node, _| node.status())
    }

    /// The leader, if this node knows one.
    ///
    /// # Errors
    /// As [`status`](Self::status).
    pub fn leader(&self) -> Result<Option<u64>> {
        self.status().map(|status| status.leader)
    }

    /// Stops the thread, and gives the synced storage back.
    ///
    /// # Errors
    /// What stopped the node before, or the storage's.
    pub fn stop(mut self) -> Result<Storage<A>> {
        self.join()
    }

    fn enqueue(&self, request: Request<A>) -> Result<()> {
        self.check_process()?;
        self.requests.try_send(request).map_err(|error| match error {
            TrySendError::Full(_) => Error::Refused("the node's queue is full".to_owned()),
            TrySendError::Disconnected(_) => Error::Stopped,
        })
    }

    fn call<T: Send + 'static>(
        &self,
        start: impl FnOnce(&mut Node<A>) -> Result<Option<RequestId>> + Send + 'static,
        finish: impl FnOnce(&Node<A>, Bytes) -> T + Send + 'static,
    ) -> Result<T> {
        let (reply, response) = sync_channel(1);
        let finish = move |node: &Node<A>, result: Result<Bytes>| {
            let _ = reply.send(result.map(|response| finish(node, response)));
        };
        let deadline = Instant::now() + self.timeout;
        self.enqueue(Request::Call { start: Box::new(start), finish: Box::new(finish), deadline })?;
        response.recv_timeout(self.timeout).map_err(|error| match error {
            RecvTimeoutError::Timeout => Error::Timeout,
            RecvTimeoutError::Disconnected => Error::Stopped,
        })?
    }
}

impl<A> RunningNode<A> {
    /// A forked child lacks the thread.
    fn check_process(&self) -> Result<()> {
        if self.thread.is_inherited() { Err(AppendError::Forked.into()) } else { Ok(()) }
    }

    fn join(&mut self) -> Result<Storage<A>> {
        self.check_process()?;
        let thread = self.thread.take().ok_or(Error::Stopped)?;
        let _ = self.requests.send(Request::Stop);
        thread.join().map_err(|_| Error::Stopped)?
    }
}

impl<A> Drop for RunningNode<A> {
    fn drop(&mut self) {
        // The thread has logged its error.
        let _ = self.join();
    }
}

fn run<A: Application>(
    mut node: Node<A>,
    transport: &mut dyn Transport,
    queue: &Receiver<Request<A>>,
    tick: Duration,
) -> Result<Storage<A>> {
    let mut waiting: BTreeMap<RequestId, (Instant, Finish<A>)> = BTreeMap::new();
    let mut next_tick = Instant::now() + tick;
    loop {
        let first = queue.recv_timeout(next_tick.saturating_duration_since(Instant::now())).ok();
        for request in first.into_iter().chain(queue.try_iter()).take(QUEUE_MAX) {
            match request {
                Request::Stop => return node.stop(),
                Request::Step(envelope) => {
                    let _ = node
                        .step(*envelope)
                        .inspect_err(|error| tracing::debug!(%error, "dropped a message"));
                }
                Request::Call { start, finish, deadline } => match start(&mut node) {
                    Ok(Some(id)) => drop(waiting.insert(id, (deadline, finish))),
                    result => finish(&node, result.map(|_| Bytes::new())),
                },
            }
        }
        let now = Instant::now();
        if now >= next_tick {
            node.tick();
            // Ticks that a stall has missed are dropped: they would start needless elections.
            next_tick = now + tick;
            let expired = waiting.extract_if(.., |_, (deadline, _)| *deadline <= now);
            expired.for_each(|(_, (_, finish))| finish(&node, Err(Error::Timeout)));
        }
        for event in node.ready(transport)? {
            let (id, result) = match event {
                Event::Applied(id, response) => (id, Ok(response)),
                Event::Readable(id) => (id, Ok(Bytes::new())),
                Event::Rejected(id, reason) => (id, Err(Error::Refused(reason))),
            };
            if let Some((_, finish)) = waiting.remove(&id) {
                finish(&node, result);
            }
        }
    }
}
