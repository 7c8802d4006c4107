//! One connection: reads requests, starts them, and writes their responses.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::requests::{Client, Prepared, STALLED_AFTER};
use crate::server::listener::Stop;
use crate::services::Broker;
use crate::transport::alarm::Alarm;
use crate::transport::frame::{FrameError, FrameReader, ReadEvent};
use crate::transport::outgoing::Held;
use crate::transport::pieces::Pieces;
use crate::transport::queue::{Queue, Response, Turn, requests_max};

/// A client has `limits.client_timeout_ms` for every this many bytes of a response.
const SLOW_BYTES: usize = 16 << 20;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    /// The client closed it.
    #[error("closed by the client")]
    Closed,
    /// The client sent no request for `limits.idle_ms`.
    #[error("no request for {0:?} (limits.idle_ms)")]
    Idle(Duration),
    /// The client took too long to finish a request, to authenticate or to read a response.
    #[error("the client did not finish a request, authenticate or read a response within {0:?}")]
    Slow(Duration),
    /// See [`Client::check_stalled`].
    #[error("the producer may be waiting for a group coordinator that has moved")]
    Stalled,
    /// The broker stops.
    #[error("the broker is shutting down")]
    Stopping,
    /// The broker closed the connection for this reason, such as an invalid request.
    #[error("{0}")]
    Refused(String),
    /// An I/O error or an invalid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// The state of one client connection.
pub(crate) struct Connection<S> {
    stream: S,
    broker: Arc<Broker>,
    client: Client,
    reader: FrameReader,
    queue: Queue,
    /// A request that has arrived and may not begin yet.
    waiting: Option<Prepared>,
    alarm: Alarm,
    /// The time of the last request or response. Checks in between use it instead of reading the clock.
    active_at: Instant,
    /// When the client was last [established](Client::is_established), or else when it connected.
    established_at: Instant,
}

enum Event {
    Read(ReadEvent),
    Response(Response),
    Timeout(End),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(crate) fn new(stream: S, broker: Arc<Broker>, client: Client) -> Connection<S> {
        let reader = FrameReader::new(broker.request_memory.clone());
        let now = Instant::now();
        let (queue, alarm) = (Queue::default(), Alarm::new());
        Connection {
            stream,
            broker,
            client,
            reader,
            queue,
            waiting: None,
            alarm,
            active_at: now,
            established_at: now,
        }
    }

    /// Serves the client until either side ends the connection.
    pub(crate) async fn serve(mut self, stop: Stop) -> End {
        // One future serves all requests, which is cheaper than registering a waiter for each.
        let mut signal = stop.clone();
        let mut stopping = pin!(signal.wait());
        let end = loop {
            match self.step(stop.is_requested(), stopping.as_mut()).await {
                Ok(()) => {}
                Err(end) => break end,
            }
        };
        let queue = std::mem::take(&mut self.queue);
        drop(self);
        // Not spawned, so that the connection counts against the limit until its requests end. Otherwise a
        // client could pile up requests in flight by reconnecting.
        queue.abandon().await;
        end
    }

    /// Handles one event. `stopping` resolves when the broker begins to shut down.
    async fn step(
        &mut self,
        is_stopping: bool,
        mut stopping: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), End> {
        self.start_waiting_request();
        match self.next_event(is_stopping, stopping.as_mut()).await? {
            Event::Read(ReadEvent::End) => return Err(End::Closed),
            // The next step computes the new deadline.
            Event::Read(ReadEvent::Partial) => {}
            Event::Read(ReadEvent::Complete(frame)) => {
                self.note_activity();
                self.broker.metrics.traffic.received_bytes.add(4 + frame.bytes.len() as u64);
                self.waiting = Some(self.client.prepare(frame, self.active_at).map_err(End::Refused)?);
            }
            Event::Response(response) => {
                let paused_until = response.paused_until;
                self.write(response).await?;
                if let Some(until) = paused_until {
                    self.pause(until, stopping).await?;
                }
            }
            Event::Timeout(End::Stalled) if !self.client.check_stalled() => {}
            Event::Timeout(end) => return Err(end),
        }
        Ok(())
    }

    /// If the session has expired since the last activity, the time to re-authenticate starts now: an idle
    /// client renews its session only when it has a request to send (KIP-368).
    fn note_activity(&mut self) {
        let before = std::mem::replace(&mut self.active_at, Instant::now());
        if self.client.is_established(before) {
            self.established_at = self.active_at;
        }
    }

    /// Throttles the client. No request is in flight, because none starts after one that causes a pause.
    async fn pause(
        &mut self,
        until: Instant,
        stopping: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), End> {
        tokio::select! {
            () = self.alarm.ring(until) => {}
            () = stopping => return Err(End::Stopping),
        }
        // The pause does not count against the client's timeouts.
        self.note_activity();
        self.reader.restart_timeout();
        Ok(())
    }

    /// Starts the waiting request, if the queue admits it.
    fn start_waiting_request(&mut self) {
        let limits = &self.broker.config.limits;
        let may_start = self.waiting.as_ref().is_some_and(|next| {
            let requests_max = requests_max(limits, self.broker.request_memory.available_permits());
            self.queue.can_start(
                next.kind(),
                next.bytes(),
                requests_max,
                limits.connection_bytes_max as usize,
            )
        });
        if may_start && let Some(next) = self.waiting.take() {
            self.queue.push(next.start(&self.broker.metrics));
            self.reader.restart_timeout();
        }
    }

    async fn next_event(
        &mut self,
        is_stopping: bool,
        stopping: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Event, End> {
        let len_max = self.client.frame_bytes_max(&self.broker.config.limits, self.active_at);
        let (deadline, reason) = self.deadline();
        // Once the broker stops, what has begun is finished and nothing more is read.
        let (reads, turn) = (self.waiting.is_none() && !is_stopping, self.queue.turn());
        let idle = turn == Turn::First;
        // A partial request may hold a permit for its full size, so it times out even while others are in
        // flight.
        let awaits_client = idle || reads && self.reader.partial_since().is_some();
        let arriving = self.reader.next(&mut self.stream, len_max, turn);
        tokio::select! {
            // Send a ready response before reading more requests.
            biased;
            response = self.queue.next(), if !idle => Ok(Event::Response(response)),
            arrived = arriving, if reads => Ok(Event::Read(arrived?)),
            () = stopping, if idle => Err(End::Stopping),
            () = self.alarm.ring(deadline), if awaits_client => Ok(Event::Timeout(reason)),
        }
    }

    /// The client's next deadline, and the reason to close the connection if it passes.
    fn deadline(&self) -> (Instant, End) {
        let limits = &self.broker.config.limits;
        let (slow, idle) = (Duration::from_millis(limits.slow_ms), Duration::from_millis(limits.idle_ms));
        match self.reader.partial_since() {
            Some(since) => (since + slow, End::Slow(slow)),
            None if self.client.is_established(self.active_at) => {
                match self.client.watched_since().map(|since| since.max(self.active_at) + STALLED_AFTER) {
                    Some(check_at) if check_at < self.active_at + idle => (check_at, End::Stalled),
                    _ => (self.active_at + idle, End::Idle(idle)),
                }
            }
            // Requests do not extend the deadline of a client that still has to authenticate.
            None => (self.established_at + slow, End::Slow(slow)),
        }
    }

    /// How long the client may take to read a whole response. It is short if the response holds memory that
    /// other requests than fetches wait for.
    fn write_timeout(&self, bytes: usize, memory: &Held) -> Duration {
        let limits = &self.broker.config.limits;
        let (slow, idle) = (Duration::from_millis(limits.slow_ms), Duration::from_millis(limits.idle_ms));
        // The queue must be empty too, because a later response may have reserved memory already.
        if memory.bytes() == 0 && self.queue.turn() == Turn::First {
            return idle;
        }
        let requests = 1 + bytes / SLOW_BYTES.min(limits.frame_bytes_max as usize);
        slow.saturating_mul(requests as u32).min(idle)
    }

    async fn write(&mut self, response: Response) -> Result<(), End> {
        self.note_activity();
        if let Some(tiering) = &self.broker.history
            && !tiering.may_respond(self.active_at.into()).await
        {
            return Err(End::Stopping);
        }
        let bytes = response.pieces.iter().map(Bytes::len).sum();
        let timeout = self.write_timeout(bytes, &response.memory);
        self.broker.metrics.traffic.sent_bytes.add(bytes as u64);
        let holds_memory = response.memory.bytes() > 0 || !response.fetch_memory.is_empty();
        let slow = Duration::from_millis(self.broker.config.limits.slow_ms);
        let stall = if holds_memory { slow } else { timeout };
        let (mut pieces, mut progress_at) = (Pieces::new(response.pieces), self.active_at);
        loop {
            let (deadline, exceeded) = (self.active_at + timeout, timeout).min((progress_at + stall, stall));
            let is_done = tokio::select! {
                biased;
                written = write_some(&mut self.stream, &mut pieces) => written.map_err(FrameError::from)?,
                () = self.alarm.ring(deadline) => return Err(End::Slow(exceeded)),
            };
            if is_done {
                break;
            }
            progress_at = Instant::now();
        }
        self.reader.restart_timeout();
        response.close.map_or(Ok(()), |reason| Err(End::Refused(reason)))
    }
}

/// Writes as much as the socket takes at once. Returns whether everything is written and flushed.
async fn write_some(stream: &mut (impl AsyncWrite + Unpin), pieces: &mut Pieces) -> io::Result<bool> {
    let written = match pieces.remaining() {
        0 => return Ok(true),
        // `send` has a shorter path through the kernel than `writev`.
        bytes if bytes == pieces.chunk().len() => {
            stream.write(pieces.chunk()).await.inspect(|written| pieces.advance(*written))?
        }
        _ => stream.write_buf(pieces).await?,
    };
    match (written, pieces.remaining()) {
        (0, _) => Err(io::ErrorKind::WriteZero.into()),
        (_, 0) => stream.flush().await.map(|()| true),
        _ => Ok(false),
    }
}
