//! Drives the broker crate's producers from the caller's thread: in a closed loop, or by the clock.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use thalweg_broker::client::{Cluster, Producer, ProducerOptions, Settings, TopicClient};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::Result;
use crate::kafka::client::{Client, Load};
use crate::kafka::frames;
use crate::load::{Loaded, histogram, note};

/// The timeout for a response.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// Most requests in flight of one producer. A larger load is spread over more connections.
const EACH_MAX: usize = 16;
/// A fixed-rate producer reads responses only when more than this many are outstanding, so it never waits.
const UNREAD_MAX: usize = 512;

/// A producer that sends the same batch to each partition of a topic in turn, in a request of its own.
struct Repeater {
    producer: Producer,
    batch: Bytes,
    partition: i32,
    in_flight: usize,
}

impl Repeater {
    fn add(&mut self) -> Result<()> {
        self.producer.append_batch(self.partition, self.batch.clone())?;
        self.partition = (self.partition + 1) % self.producer.partitions();
        self.in_flight += 1;
        Ok(())
    }

    /// Waits for the oldest batch. Returns its records and its latency.
    async fn settle(&mut self) -> Result<(u64, Duration)> {
        let delivery = self.producer.deliver().await?.ok_or("no request is in flight")?;
        delivery.result?;
        self.in_flight -= 1;
        Ok((delivery.records.into(), delivery.latency))
    }

    async fn closed(mut self, in_flight: usize, end: Instant) -> Result<(Repeater, Loaded)> {
        let mut loaded = Loaded { records: 0, time: Duration::ZERO, latency: histogram() };
        loop {
            while self.in_flight < in_flight && Instant::now() < end {
                self.add()?;
            }
            if self.in_flight == 0 {
                return Ok((self, loaded));
            }
            let (records, latency) = self.settle().await?;
            loaded.records += records;
            note(&mut loaded.latency, latency);
        }
    }
}

/// Connected producers, with a runtime on the caller's thread.
pub(super) struct Sender {
    repeaters: Vec<Repeater>,
    runtime: Runtime,
}

impl Sender {
    /// Connects `count` producers, whose batches have so many `records`.
    pub(super) fn connect(address: SocketAddr, topic: &str, records: u32, count: usize) -> Result<Sender> {
        let (runtime, batch) = (Builder::new_current_thread().enable_all().build()?, frames::batch(records)?);
        let mut options = ProducerOptions::default();
        options.request_bytes = 0;
        let connect = async || -> Result<Repeater> {
            let settings = Settings { timeout: PATIENCE, ..Settings::default() };
            let cluster = Cluster::connect(&address.to_string(), settings).await?;
            let producer = Producer::new(TopicClient::open(cluster, topic, Duration::ZERO).await?, options);
            Ok(Repeater { producer, batch: batch.clone(), partition: 0, in_flight: 0 })
        };
        let mut repeaters = (0..count).map(|_| runtime.block_on(connect())).collect::<Result<Vec<_>>>()?;
        for (index, repeater) in repeaters.iter_mut().enumerate() {
            repeater.partition = (index * repeater.producer.partitions() as usize / count) as i32;
        }
        Ok(Sender { repeaters, runtime })
    }

    /// Keeps `each` requests of every producer in flight.
    pub(super) fn closed(&mut self, each: usize, time: Duration) -> Result<Loaded> {
        let Sender { repeaters, runtime } = self;
        runtime.block_on(async {
            let (mut total, begin) = (Loaded { records: 0, time, latency: histogram() }, Instant::now());
            let mut running: JoinSet<_> =
                repeaters.drain(..).map(|it| it.closed(each, begin + time)).collect();
            while let Some(done) = running.join_next().await {
                let (repeater, loaded) = done??;
                total.time = begin.elapsed();
                total.records += loaded.records;
                total.latency.add(loaded.latency)?;
                repeaters.push(repeater);
            }
            Ok(total)
        })
    }

    /// Sends one request at each of the times `due`, and waits for all responses.
    pub(super) fn paced(&mut self, due: impl Iterator<Item = Instant>) -> Result<()> {
        let repeater = self.repeaters.first_mut().ok_or("there is no producer")?;
        self.runtime.block_on(async {
            for due in due {
                // The runtime's timer counts whole milliseconds, and has no other task to run.
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                repeater.add()?;
                repeater.producer.send().await;
                if repeater.in_flight > UNREAD_MAX {
                    repeater.settle().await?;
                }
            }
            while repeater.in_flight > 0 {
                repeater.settle().await?;
            }
            Ok(())
        })
    }
}

/// Sends each batch to a topic of one partition, and waits for all responses.
pub(crate) fn send_all(
    address: SocketAddr,
    topic: &str,
    batches: impl Iterator<Item = Result<Bytes>>,
) -> Result<()> {
    let Sender { mut repeaters, runtime } = Sender::connect(address, topic, 1, 1)?;
    let mut repeater = repeaters.pop().ok_or("there is no producer")?;
    let mut batches = batches.fuse();
    runtime.block_on(async move {
        loop {
            while repeater.in_flight < EACH_MAX
                && let Some(batch) = batches.next()
            {
                repeater.batch = batch?;
                repeater.add()?;
            }
            if repeater.in_flight == 0 {
                return Ok(());
            }
            repeater.settle().await?;
        }
    })
}

/// The built-in client: as many producers on this thread as the requests in flight need.
pub(super) struct Producers(pub(super) SocketAddr);

impl Client for Producers {
    fn name(&self) -> (&'static str, &'static str) {
        ("kafka", "broker")
    }

    fn makes_batches(&self) -> bool {
        false
    }

    fn send(&mut self, load: &Load<'_>, time: Duration) -> Result<Loaded> {
        let count = load.in_flight.div_ceil(EACH_MAX);
        Sender::connect(self.0, load.topic, load.records, count)?.closed(load.in_flight / count, time)
    }
}
