//! Producers that keep requests in flight, and one thread that serves them all.
//!
//! They pipeline frames that are encoded once, so that the client adds almost nothing to the broker's cost.
//! The producer of `bench produce` is a full client instead: it authenticates, follows leaders and retries.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{RecvFlags, recv};

use crate::Result;
use crate::kafka::client::{Client, Load};
use crate::kafka::frames;
use crate::load::{Loaded, histogram, note};

/// Longest wait for an answer: a broker that has none by then will have none.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// Room for answers: one takes less than 100 bytes.
const ANSWERS_BYTES: usize = 16 << 10;

/// Produce requests, one for each partition, that are sent in turn.
pub(super) struct Requests {
    frames: Vec<Bytes>,
    /// Records in each.
    records: u32,
    next: usize,
}

impl Requests {
    /// `records` at once to each of the partitions of a topic.
    pub(super) fn new(topic: &str, partitions: i32, records: u32) -> Result<Requests> {
        let batch = frames::batch(records)?;
        let frames = (0..partitions).map(|partition| frames::produce(topic, partition, &batch));
        Ok(Requests { frames: frames.collect::<Result<_>>()?, records, next: 0 })
    }

    fn next(&mut self) -> (i32, &Bytes) {
        let at = self.next;
        self.next = (at + 1) % self.frames.len();
        (at as i32, &self.frames[at])
    }
}

/// One producer's connection.
pub(super) struct Producer {
    stream: TcpStream,
    /// Where bytes arrive, and those that are no whole answer yet.
    room: Vec<u8>,
    read: BytesMut,
    /// Requests that have no answer yet: when each was sent, and its number.
    flying: VecDeque<(Instant, i32)>,
}

impl Producer {
    pub(super) fn connect(address: SocketAddr) -> Result<Producer> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let room = vec![0; ANSWERS_BYTES];
        Ok(Producer { stream, room, read: BytesMut::new(), flying: VecDeque::new() })
    }

    /// Sends until `in_flight` requests have no answer, all in one write.
    pub(super) fn send(&mut self, requests: &mut Requests, in_flight: usize, now: Instant) -> Result<()> {
        let mut frames = Vec::with_capacity(in_flight.saturating_sub(self.flying.len()));
        while self.flying.len() < in_flight {
            let (number, frame) = requests.next();
            self.flying.push_back((now, number));
            frames.push(frame.clone());
        }
        let mut slices: Vec<IoSlice<'_>> = frames.iter().map(|frame| IoSlice::new(frame)).collect();
        let mut left = &mut slices[..];
        while !left.is_empty() {
            let written = self.stream.write_vectored(left)?;
            if written == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero).into());
            }
            IoSlice::advance_slices(&mut left, written);
        }
        Ok(())
    }

    /// Takes the answers that are there, and waits for one if `wait`; tells `answered` when each request
    /// was sent.
    pub(super) fn take(&mut self, wait: bool, mut answered: impl FnMut(Instant)) -> Result<()> {
        let flags = if wait { RecvFlags::empty() } else { RecvFlags::DONTWAIT };
        match recv(&self.stream, &mut self.room[..], flags) {
            Ok((0, _)) => return Err("the broker closed the connection".into()),
            Ok((len, _)) => self.read.extend_from_slice(&self.room[..len]),
            Err(rustix::io::Errno::AGAIN) if !wait => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        while let Some(answer) = frames::take(&mut self.read) {
            let (since, number) = self.flying.pop_front().ok_or("received a response without a request")?;
            frames::check_produced(answer, number)?;
            answered(since);
        }
        Ok(())
    }

    /// Requests without an answer.
    pub(super) fn in_flight(&self) -> usize {
        self.flying.len()
    }
}

/// As many producers as the requests in flight take, on this thread.
pub(super) struct Producers(pub(super) SocketAddr);

/// Most requests in flight of one producer. A larger load is spread over more connections.
const EACH_MAX: usize = 16;

impl Client for Producers {
    fn name(&self) -> (&'static str, &'static str) {
        ("kafka", "broker")
    }

    fn makes_batches(&self) -> bool {
        false
    }

    fn send(&mut self, load: &Load<'_>, time: Duration) -> Result<Loaded> {
        let mut requests = Requests::new(load.topic, load.partitions, load.records)?;
        let count = load.in_flight.div_ceil(EACH_MAX);
        let producers = (0..count).map(|_| Producer::connect(self.0));
        closed(&mut producers.collect::<Result<Vec<_>>>()?, &mut requests, load.in_flight / count, time)
    }
}

/// Keeps `each` requests of every producer in flight.
pub(super) fn closed(
    producers: &mut [Producer],
    requests: &mut Requests,
    each: usize,
    time: Duration,
) -> Result<Loaded> {
    let mut latency = histogram();
    let begin = Instant::now();
    let mut now = begin;
    loop {
        if now.duration_since(begin) < time {
            producers.iter_mut().try_for_each(|producer| producer.send(requests, each, now))?;
        }
        if producers.iter().all(|producer| producer.in_flight() == 0) {
            break;
        }
        let lone = producers.len() == 1;
        if !lone {
            wait_for_any(producers)?;
        }
        let mut took = None;
        for producer in producers.iter_mut().filter(|producer| producer.in_flight() > 0) {
            // One look at the clock for all that came together.
            producer.take(lone, |since| {
                note(&mut latency, took.get_or_insert_with(Instant::now).duration_since(since));
            })?;
        }
        now = Instant::now();
    }
    Ok(Loaded { records: latency.len() * u64::from(requests.records), time: begin.elapsed(), latency })
}

/// Sends one request at each of the times `due`, and waits for all responses.
pub(super) fn paced(
    address: SocketAddr,
    requests: &mut Requests,
    due: impl Iterator<Item = Instant>,
) -> Result<()> {
    let mut producer = Producer::connect(address)?;
    for due in due {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        producer.take(false, |_| {})?;
        producer.send(requests, producer.in_flight() + 1, Instant::now())?;
    }
    while producer.in_flight() > 0 {
        producer.take(true, |_| {})?;
    }
    Ok(())
}

fn wait_for_any(producers: &[Producer]) -> Result<()> {
    let mut polled: Vec<_> =
        producers.iter().map(|producer| PollFd::new(&producer.stream, PollFlags::IN)).collect();
    if poll(&mut polled, Some(&PATIENCE.try_into()?))? == 0 {
        return Err(format!("no response from the broker within {PATIENCE:?}").into());
    }
    Ok(())
}
