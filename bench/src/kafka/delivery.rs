//! The latency from a fixed-rate producer to a consumer that waits in a long poll.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use hdrhistogram::Histogram;
use thalweg_broker::batch::BatchHeader;
use thalweg_broker::topics::Topic;

use crate::Result;
use crate::kafka::frames;
use crate::kafka::sender::{PATIENCE, Sender};
use crate::load::{histogram, note};

/// The delay before the first record, which lets the consumer begin its long poll.
const LEAD: Duration = Duration::from_millis(20);

/// Sends `per_s` records a second to a topic of one partition. Returns the latencies from when each record
/// was due until the consumer received it.
pub(super) fn deliver(
    address: SocketAddr,
    topic: &Topic,
    per_s: u32,
    time: Duration,
) -> Result<Histogram<u64>> {
    let total = (f64::from(per_s) * time.as_secs_f64()).max(1.0) as u32;
    let mut sender = Sender::connect(address, &topic.name, 1, 1)?;
    let end = topic.partition(0).ok_or("the topic has no partitions")?.high_watermark();
    let mut consumer = Consumer::connect(address, &topic.name, end)?;
    let begin = Instant::now() + LEAD;
    let due = |index: u32| begin + Duration::from_secs(1) * index / per_s;
    thread::scope(|scope| {
        let consuming = scope.spawn(move || {
            let (mut latency, mut taken) = (histogram(), 0);
            while taken < total {
                let records = consumer.poll()?;
                let now = Instant::now();
                for index in taken..taken + records {
                    note(&mut latency, now.saturating_duration_since(due(index)));
                }
                taken += records;
            }
            Ok(latency)
        });
        sender.paced((0..total).map(due))?;
        consuming.join().map_err(|_| "the consumer panicked")?
    })
}

/// A consumer of partition 0.
pub(crate) struct Consumer {
    stream: TcpStream,
    topic: String,
    next: i64,
}

impl Consumer {
    /// Connects to read from offset `next` on.
    pub(crate) fn connect(address: SocketAddr, topic: &str, next: i64) -> Result<Consumer> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Consumer { stream, topic: topic.to_owned(), next })
    }

    /// Fetches new records, and returns their number.
    pub(crate) fn poll(&mut self) -> Result<u32> {
        self.stream.write_all(&frames::fetch(&self.topic, self.next)?)?;
        let mut len = [0; 4];
        self.stream.read_exact(&mut len)?;
        let mut answer = vec![0; u32::from_be_bytes(len) as usize];
        self.stream.read_exact(&mut answer)?;
        let (mut batches, mut records) = (frames::fetched(Bytes::from(answer))?, 0);
        while !batches.is_empty() {
            let header = BatchHeader::read(&batches)?;
            if header.base_offset != self.next {
                return Err(format!("fetched offset {}, expected {}", header.base_offset, self.next).into());
            }
            self.next += i64::from(header.count);
            records += header.count.unsigned_abs();
            batches.advance(header.len.min(batches.len()));
        }
        Ok(records)
    }
}
