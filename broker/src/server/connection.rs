//! One connection: reads requests, starts them, and writes their responses.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::config::FRAME_BYTES_DEFAULT;
use crate::protocol::working_bytes;
use crate::requests::{Client, Prepared, STALLED_AFTER};
use crate::server::listener::Stop;
use crate::services::Broker;
use crate::transport::alarm::Alarm;
use crate::transport::frame::{Frame, FrameError, FrameReader, ReadEvent};
use crate::transport::pieces::Pieces;
use crate::transport::pool::Held;
use crate::transport::progress::{Progress, STALL_TIMEOUT};
use crate::transport::queue::{Queue, Response, Turn, requests_max};
use crate::transport::unsent::Changed;

/// A client has `limits.client_timeout_ms` for every this many bytes of a response.
const SLOW_BYTES: usize = 16 << 20;
/// A request with none in flight before it needs no reservation for this much working memory.
const UNRESERVED_WORKING_BYTES: usize = 16 << 10;
/// How often the broker checks whether others wait for the memory of a stalled client.
const RECHECK_AFTER: Duration = Duration::from_millis(250);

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
    /// The client stopped in a request or a response, and others need its memory.
    #[error(
        "the client stalled for {STALL_TIMEOUT:?} while others waited for memory: raise the memory limit"
    )]
    HoldsMemory,
    /// A slow consumer's response cannot be completed.
    #[error(transparent)]
    Changed(#[from] Changed),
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
    /// A request that has arrived, and the working memory that it needs before it is decoded.
    undecoded: Option<(Frame, usize)>,
    /// A request that is decoded and may not begin yet.
    waiting: Option<Prepared>,
    alarm: Alarm,
    /// The time of the last request or response. Checks in between use it instead of reading the clock.
    active_at: Instant,
    /// When the client was last [established](Client::is_established), or else when it connected.
    established_at: Instant,
    /// The earliest time for the next check whether the client [holds memory](End::HoldsMemory).
    recheck_at: Instant,
}

enum Event {
    Read(ReadEvent),
    Response(Response),
    Timeout(End),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(crate) fn new(stream: S, broker: Arc<Broker>, client: Client) -> Connection<S> {
        // A producer that Kafka would serve is told if its request does not fit the memory limit.
        let oversized_max = if broker.memory.shares.is_limited() { FRAME_BYTES_DEFAULT } else { 0 };
        let reader =
            FrameReader::new(broker.memory.frames.clone(), broker.memory.slow_frames.clone(), oversized_max);
        let now = Instant::now();
        let (queue, alarm) = (Queue::default(), Alarm::new());
        Connection {
            stream,
            broker,
            client,
            reader,
            queue,
            undecoded: None,
            waiting: None,
            alarm,
            active_at: now,
            established_at: now,
            recheck_at: now,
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
        if self.undecoded.is_some() {
            self.decode_when_reserved(stopping.as_mut()).await?;
        }
        self.start_waiting_request();
        match self.next_event(is_stopping, stopping.as_mut()).await? {
            Event::Read(ReadEvent::End) => return Err(End::Closed),
            // The next step computes the new deadline.
            Event::Read(ReadEvent::Partial) => {}
            Event::Read(ReadEvent::Complete(frame)) => self.receive(frame)?,
            Event::Read(ReadEvent::Oversized(len)) => Box::pin(self.receive_oversized(len, stopping)).await?,
            Event::Response(response) => {
                let paused_until = response.paused_until;
                self.write(response).await?;
                if let Some(until) = paused_until {
                    self.pause(until, stopping).await?;
                }
            }
            Event::Timeout(End::Stalled) if !self.client.check_stalled() => {}
            Event::Timeout(End::HoldsMemory) if !self.is_partial_request_in_the_way() => {
                self.recheck_at = Instant::now() + RECHECK_AFTER;
            }
            Event::Timeout(end) => return Err(end),
        }
        Ok(())
    }

    fn receive(&mut self, frame: Frame) -> Result<(), End> {
        self.note_activity();
        let bytes = frame.oversized.map_or(frame.bytes.len() as u64, u64::from);
        self.broker.metrics.traffic.received_bytes.add(4 + bytes);
        let shares = self.broker.memory.shares;
        let needed = if shares.is_limited() { working_bytes(&frame.bytes) } else { 0 };
        if needed as u64 > shares.request_working_bytes_max() {
            return Err(End::Refused(format!("a request names too many topics or partitions for {shares}")));
        } else if needed == 0 || (needed <= UNRESERVED_WORKING_BYTES && self.queue.turn() == Turn::First) {
            return self.decode(frame, Held::default());
        } else if !self.client.is_authenticated(self.active_at) {
            // It would be refused once decoded, but its wait for memory would delay other clients.
            return Err(End::Refused(
                "a request arrived before SASL authentication, or after it expired".into(),
            ));
        }
        self.undecoded = Some((frame, needed));
        Ok(())
    }

    async fn receive_oversized(
        &mut self,
        len: u32,
        stopping: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), End> {
        let (limits, now) = (&self.broker.config.limits, Instant::now());
        let limit = self.client.frame_bytes_max(limits, now);
        if !self.client.is_authenticated(now) {
            return Err(FrameError::Length { len: len.cast_signed(), limit }.into());
        }
        let slow = Duration::from_millis(limits.client_timeout_ms);
        let frame = tokio::select! {
            biased;
            frame = self.reader.discard_records(&mut self.stream, len, limit) => frame?,
            () = stopping => return Err(End::Stopping),
            () = self.alarm.ring(now + slow) => return Err(End::Slow(slow)),
        };
        self.receive(frame)
    }

    /// Decodes the request that has arrived, once it has its working memory. It waits for that only if no
    /// request is in flight, because those hold some, and end only while the connection polls them.
    async fn decode_when_reserved(
        &mut self,
        stopping: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), End> {
        let (Some(pool), Some((_, needed))) = (&self.broker.memory.working, &self.undecoded) else {
            return Ok(());
        };
        let working = match pool.try_reserve(*needed) {
            Some(working) => working,
            None if self.queue.turn() != Turn::First => return Ok(()),
            None if *needed <= UNRESERVED_WORKING_BYTES => Held::default(),
            None => tokio::select! {
                biased;
                working = Box::pin(pool.wait_for_request(*needed)) => working,
                () = stopping => return Err(End::Stopping),
            },
        };
        self.undecoded.take().map_or(Ok(()), |(frame, _)| self.decode(frame, working))
    }

    fn decode(&mut self, frame: Frame, working: Held) -> Result<(), End> {
        self.waiting = Some(self.client.prepare(frame, working, self.active_at).map_err(End::Refused)?);
        Ok(())
    }

    /// Whether the client has stalled in a request whose memory others wait for.
    fn is_partial_request_in_the_way(&self) -> bool {
        let has_stalled = self.reader.stalls_at().is_some_and(|at| at <= Instant::now());
        has_stalled && self.reader.is_wanted()
    }

    /// Whether others wait for memory that the connection holds until this response is written.
    fn is_response_in_the_way(&self, response: &Response) -> bool {
        let memory = &self.broker.memory;
        let has_requests = self.queue.turn() != Turn::First
            || self.waiting.is_some()
            || self.undecoded.is_some()
            || self.reader.has_permit();
        [&response.working, &response.memory].iter().any(|it| memory.is_wanted(it))
            || (has_requests && memory.is_any_wanted())
            || self.reader.is_wanted()
    }

    /// The earlier of a deadline and the next check of a client that stalls at that time.
    fn with_stall_check(&self, deadline: (Instant, End), stalls_at: Option<Instant>) -> (Instant, End) {
        match stalls_at.filter(|_| self.broker.memory.shares.is_limited()).map(|at| at.max(self.recheck_at)) {
            Some(check_at) if check_at < deadline.0 => (check_at, End::HoldsMemory),
            _ => deadline,
        }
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
            let requests_max = requests_max(limits, self.broker.memory.is_short());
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
        let (deadline, reason) = self.with_stall_check(self.deadline(), self.reader.stalls_at());
        // Once the broker stops, what has begun is finished and nothing more is read.
        let (reads, turn) =
            (self.waiting.is_none() && self.undecoded.is_none() && !is_stopping, self.queue.turn());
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
        let (slow, idle) =
            (Duration::from_millis(limits.client_timeout_ms), Duration::from_millis(limits.idle_ms));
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
        let (slow, idle) =
            (Duration::from_millis(limits.client_timeout_ms), Duration::from_millis(limits.idle_ms));
        // The queue must be empty too, because a later response may have reserved memory already.
        if memory.bytes() == 0 && self.queue.turn() == Turn::First {
            return idle;
        }
        let requests = 1 + bytes / SLOW_BYTES.min(limits.frame_bytes_max as usize);
        slow.saturating_mul(requests as u32).min(idle)
    }

    async fn write(&mut self, mut response: Response) -> Result<(), End> {
        self.note_activity();
        if let Some(tiering) = &self.broker.history
            && !tiering.may_respond(self.active_at.into()).await
        {
            return Err(End::Stopping);
        }
        let bytes = response.pieces.iter().map(Bytes::len).sum();
        let timeout = self.write_timeout(bytes, &response.memory);
        self.broker.metrics.traffic.sent_bytes.add(bytes as u64);
        let mut pieces = Pieces::new(std::mem::take(&mut response.pieces));
        let mut since = self.active_at;
        loop {
            self.write_pieces(pieces, &mut response, since, timeout).await?;
            if !response.records.has_dropped() {
                break;
            }
            pieces = Box::pin(response.records.read_again(&self.broker.memory.fetch)).await?;
            since = Instant::now();
        }
        self.reader.restart_timeout();
        response.close.map_or(Ok(()), |reason| Err(End::Refused(reason)))
    }

    /// Writes the part of a response that has been in memory `since` then, unless its records are dropped.
    async fn write_pieces(
        &mut self,
        mut pieces: Pieces,
        response: &mut Response,
        since: Instant,
        timeout: Duration,
    ) -> Result<(), End> {
        let slow = Duration::from_millis(self.broker.config.limits.client_timeout_ms);
        let (mut progress, mut progress_at) = (Progress::default(), since);
        loop {
            let Response { memory, working, records, .. } = &*response;
            let holds_memory = memory.bytes() + working.bytes() > 0 || records.holds_memory();
            let stall = if holds_memory { slow } else { timeout };
            let (deadline, exceeded) = (self.active_at + timeout, timeout).min((progress_at + stall, stall));
            let stalls_at = Some(progress.stalls_at(since));
            let (deadline, reason) = self.with_stall_check((deadline, End::Slow(exceeded)), stalls_at);
            let remaining = pieces.remaining();
            let wanted = async { Box::pin(records.wanted(&self.broker.memory.fetch, since)).await };
            tokio::select! {
                biased;
                written = write_some(&mut self.stream, &mut pieces) => {
                    if written.map_err(FrameError::from)? {
                        return Ok(());
                    }
                    progress.add(remaining - pieces.remaining());
                    progress_at = Instant::now();
                }
                () = wanted, if records.holds_memory() => pieces = response.records.drop_records(pieces),
                () = self.alarm.ring(deadline) => {
                    if !matches!(reason, End::HoldsMemory) || self.is_response_in_the_way(response) {
                        return Err(reason);
                    }
                    self.recheck_at = Instant::now() + RECHECK_AFTER;
                }
            }
        }
    }
}

/// Writes as much as the socket takes at once. Returns whether everything is written and flushed. Cancel
/// safe.
async fn write_some(stream: &mut (impl AsyncWrite + Unpin), pieces: &mut Pieces) -> io::Result<bool> {
    let written = match pieces.remaining() {
        // An earlier call may have been cancelled while TLS still had the end of the response.
        0 => return stream.flush().await.map(|()| true),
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt, BufWriter};

    use super::*;

    #[test]
    fn a_cancelled_flush_is_resumed() {
        // As with TLS, a buffer takes what the socket has no room for.
        let (mut client, socket) = tokio::io::duplex(4);
        let (mut stream, mut pieces) = (BufWriter::new(socket), Pieces::new(vec!["response".into()]));
        let mut write = || write_some(&mut stream, &mut pieces).now_or_never().map(Result::unwrap);
        let mut read = || client.read_u32().now_or_never().map(|it| it.unwrap().to_be_bytes());
        assert_eq!([write(), write()], [None, None]);
        assert_eq!((read(), write(), read()), (Some(*b"resp"), Some(true), Some(*b"onse")));
    }
}
