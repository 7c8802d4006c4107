//! The load of the benchmarks against brokers. Each producer sends a batch to each partition in turn.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use thalweg_bench::kafka::batch_of;
use thalweg_bench::load::{Loaded, histogram, note};
use thalweg_broker::client::{Cluster, Producer, ProducerOptions, TopicClient};
use tokio::task::JoinSet;

use crate::broker::Connector;

/// A batch is reused for this long, so that encoding costs little and its timestamps stay recent.
const BATCH_LIFETIME: Duration = Duration::from_secs(1);

pub(super) struct Measured {
    /// The latencies are those of batches, including their retries.
    pub(super) loaded: Loaded,
    pub(super) retries: u64,
}

impl Measured {
    pub(super) fn new() -> Measured {
        Measured { loaded: Loaded { records: 0, time: Duration::ZERO, latency: histogram() }, retries: 0 }
    }

    pub(super) fn add(&mut self, other: &Measured) -> anyhow::Result<()> {
        self.loaded.records += other.loaded.records;
        self.retries += other.retries;
        Ok(self.loaded.latency.add(&other.loaded.latency)?)
    }
}

/// A closed loop of producers.
#[derive(Clone, Copy)]
pub(super) struct Load {
    /// Records in flight, over all connections.
    pub(super) concurrency: u32,
    pub(super) connections: u32,
    pub(super) message_bytes: usize,
    pub(super) acks: i16,
    pub(super) time: Duration,
}

impl Load {
    /// Connects all producers, and then runs them.
    pub(super) async fn run(self, connector: &Connector, topic: &str) -> anyhow::Result<Measured> {
        let (value, mut producers) = (Bytes::from(vec![b'x'; self.message_bytes]), Vec::new());
        for index in 0..self.connections {
            let values = vec![value.clone(); ((self.concurrency + index) / self.connections) as usize];
            let producer =
                producer(connector.connect().await?, topic, self.acks, connector.timeout()).await?;
            producers.push((producer, values, index));
        }
        let start = Instant::now();
        let run = |(producer, values, index)| closed_loop(producer, values, index, start + self.time);
        let mut running: JoinSet<_> = producers.into_iter().map(run).collect();
        let mut total = Measured::new();
        while let Some(measured) = running.join_next().await {
            total.add(&measured?.with_context(|| format!("cannot produce to {topic:?}"))?)?;
        }
        total.loaded.time = start.elapsed();
        Ok(total)
    }
}

pub(super) async fn producer(
    cluster: Cluster,
    topic: &str,
    acks: i16,
    retry_for: Duration,
) -> anyhow::Result<Producer> {
    let mut options = ProducerOptions::default();
    options.acks = acks;
    Ok(Producer::new(TopicClient::open(cluster, topic, retry_for).await?, options))
}

/// Writes one batch, and waits until a broker has taken it.
pub(super) async fn produce(producer: &mut Producer, partition: i32, batch: &Bytes) -> anyhow::Result<()> {
    anyhow::ensure!(partition < producer.partitions(), "the topic has no partition {partition} yet");
    producer.append_batch(partition, batch.clone())?;
    while let Some(delivery) = producer.deliver().await? {
        delivery.result?;
    }
    Ok(())
}

/// Each batch holds `values`. Producers with different `turn` start at different partitions.
async fn closed_loop(
    mut producer: Producer,
    values: Vec<Bytes>,
    turn: u32,
    end: Instant,
) -> anyhow::Result<Measured> {
    let mut measured = Measured::new();
    let mut partition = (turn % producer.partitions().unsigned_abs()).cast_signed();
    while Instant::now() < end {
        let batch = batch_of(values.clone()).map_err(|error| anyhow!(error))?;
        let expiry = end.min(Instant::now() + BATCH_LIFETIME);
        while let Some(start) = Some(Instant::now()).filter(|now| *now < expiry) {
            produce(&mut producer, partition, &batch).await?;
            note(&mut measured.loaded.latency, start.elapsed());
            measured.loaded.records += values.len() as u64;
            partition = (partition + 1) % producer.partitions();
        }
    }
    measured.retries = producer.topic().retries();
    Ok(measured)
}
