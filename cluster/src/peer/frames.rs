//! Both ends of a connection for replication frames. The receiver responds with receipts, if the greeting
//! has asked for them. A release before 0.1.3 neither asks for receipts nor sends any.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use thalweg_io::mutex::lock;
use thalweg_raft::openraft::Stream;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use crate::messages::Lane;
use crate::peer::delivery::Delivery;
use crate::peer::wire::{self, HEADER_BYTES, malformed, within};
use crate::replication::Frame;

/// In place of a lane, it marks a probe, which is only padding.
const PROBE: u8 = 2;
/// More than a jumbo frame holds, so that a probe takes a packet of the largest size.
pub(super) const PROBE_BYTES: usize = 10_000;
/// The [step](super::delivery) of live frames: 2 Mbit/s at the default failure timeout. No client waits for a
/// replica that is catching up, so its connection only has to make progress.
pub(super) const LIVE_STEP_BYTES: usize = 128 << 10;
const RECEIPT_DELAY: Duration = Duration::from_millis(50);
const RECEIPT_BYTES_MAX: usize = 64;
/// A connection that is silent for this long is closed. A live peer opens it again.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(600);

/// The bytes that have arrived since the greeting, and whether the receiver has stopped reading.
pub(super) type Receipt = (u64, bool);

/// The sending end. It outlives its connections.
pub(super) struct Sender {
    delivery: Mutex<Delivery>,
    /// Asks the connection to send a probe.
    pub probe: Notify,
    /// Asks for a probe as large as a step, which tests the bandwidth.
    pub load: Notify,
}

pub(super) fn probe(bytes: usize) -> Vec<u8> {
    let mut probe = vec![0; bytes];
    probe[HEADER_BYTES] = PROBE;
    probe
}

impl Sender {
    pub(super) fn new(step_bytes: usize) -> Sender {
        let delivery = Mutex::new(Delivery::new(step_bytes as u64));
        Sender { delivery, probe: Notify::new(), load: Notify::new() }
    }

    pub(super) fn delivery(&self) -> MutexGuard<'_, Delivery> {
        lock(&self.delivery)
    }

    fn encode(&self, lane: Lane, frame: &Frame) -> Vec<Vec<u8>> {
        let mut prefix = [0; HEADER_BYTES + 1];
        prefix[HEADER_BYTES] = lane as u8;
        self.delivery().is_encoding = true;
        let parts = frame.encode(&prefix);
        self.delivery().is_encoding = false;
        parts
    }

    /// Uses a connection until it fails.
    pub(super) async fn run(
        &self,
        stream: Box<dyn Stream>,
        has_receipts: bool,
        queue: &mut mpsc::Receiver<(Lane, Frame)>,
    ) -> io::Result<()> {
        self.delivery().opened(has_receipts);
        let (input, mut output) = tokio::io::split(stream);
        let sending = async {
            let (mut parts, mut frame) = (Vec::from_iter(has_receipts.then(|| probe(PROBE_BYTES))), None);
            // The peer would close an idle connection, and a new one restarts every stream.
            let mut keepalive = interval_at(Instant::now() + IDLE_MAX / 4, IDLE_MAX / 4);
            keepalive.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                for part in parts {
                    if has_receipts {
                        self.delivery().sent(part.len());
                    }
                    wire::send(&mut output, part).await?;
                }
                // A frame occupies the replication window until it is dropped.
                drop(frame.take());
                parts = tokio::select! {
                    biased;
                    () = self.load.notified(), if has_receipts => vec![probe(LIVE_STEP_BYTES)],
                    () = self.probe.notified(), if has_receipts => vec![probe(PROBE_BYTES)],
                    _ = keepalive.tick(), if has_receipts => vec![probe(PROBE_BYTES)],
                    next = queue.recv() => match next {
                        Some((lane, next)) => self.encode(lane, frame.insert(next)),
                        None => return Ok(()),
                    },
                };
            }
        };
        let receiving = async {
            let mut input = BufReader::with_capacity(RECEIPT_BYTES_MAX, input);
            loop {
                let (bytes, is_busy) =
                    wire::decode::<Receipt>(&wire::receive(&mut input, RECEIPT_BYTES_MAX).await?)?;
                self.delivery().received(bytes, is_busy);
            }
        };
        tokio::select! {
            biased;
            ended = receiving => ended,
            ended = sending => ended,
        }
    }
}

/// The receiving end.
#[derive(Default)]
pub(crate) struct Receiver {
    bytes: AtomicU64,
    /// Whether its last read found nothing.
    is_waiting: AtomicBool,
    arrived: Notify,
}

/// The frames that arrive on a connection.
pub(crate) struct Incoming<'a, R>(BufReader<Counted<'a, R>>);

struct Counted<'a, R>(R, &'a Receiver);

impl Receiver {
    pub(crate) fn read<R: AsyncRead + Unpin>(&self, input: R) -> Incoming<'_, R> {
        Incoming(BufReader::new(Counted(input, self)))
    }

    /// Sends receipts while bytes arrive, or while nobody reads them.
    pub(crate) async fn send_receipts(&self, mut output: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut confirmed_bytes = 0;
        loop {
            sleep(RECEIPT_DELAY).await;
            let (bytes, is_busy): Receipt = (self.bytes.load(Relaxed), !self.is_waiting.load(Relaxed));
            if is_busy || bytes > confirmed_bytes {
                wire::send(&mut output, wire::encode(&(bytes, is_busy))).await?;
                confirmed_bytes = bytes;
            }
            if !is_busy {
                self.arrived.notified().await;
            }
        }
    }
}

impl<R: AsyncRead + Unpin> Incoming<'_, R> {
    pub(crate) async fn next(&mut self, bytes_max: usize) -> io::Result<(Lane, Frame)> {
        loop {
            let payload = within(IDLE_MAX, wire::receive(&mut self.0, bytes_max)).await?;
            let (lane, frame) = match payload.split_first() {
                Some((0, frame)) => (Lane::Metadata, frame),
                Some((1, frame)) => (Lane::Data, frame),
                Some((&PROBE, _)) => continue,
                _ => return Err(malformed("a replication frame is for no known replicator")),
            };
            return Ok((lane, Frame::decode(frame).map_err(malformed)?));
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Counted<'_, R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (Counted(input, receiver), before) = (self.get_mut(), buffer.filled().len());
        let polled = Pin::new(input).poll_read(context, buffer);
        receiver.is_waiting.store(polled.is_pending(), Relaxed);
        if polled.is_ready() {
            receiver.bytes.fetch_add((buffer.filled().len() - before) as u64, Relaxed);
            receiver.arrived.notify_one();
        }
        polled
    }
}
