//! The producers of the benchmarks against brokers. Each connection sends a batch to each partition in turn,
//! and follows the leaders when they move.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use thalweg_bench::kafka::batch_of;
use thalweg_bench::load::{Loaded, histogram, note};
use thalweg_broker::client::{ClientError, Cluster, To};
use tokio::task::JoinSet;

use crate::broker::{CHANGE_MS, Checked, Connector, topics};

const RETRY_AFTER: Duration = Duration::from_millis(20);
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
            producers.push(Producer::connect(connector, topic, self.acks, values, index).await?);
        }
        let start = Instant::now();
        let mut running: JoinSet<_> = producers.into_iter().map(|each| each.run(start + self.time)).collect();
        let mut total = Measured::new();
        while let Some(measured) = running.join_next().await {
            total.add(&measured??)?;
        }
        total.loaded.time = start.elapsed();
        Ok(total)
    }
}

/// Writes one record with `acks=all` to the topic's first partition, without a retry.
pub(super) async fn produce_one(cluster: Cluster, topic: MetadataResponseTopic) -> anyhow::Result<()> {
    let batch = batch_of(vec![Bytes::from_static(b"x")]).map_err(|error| anyhow!(error))?;
    ensure!(!topic.partitions.is_empty(), "the topic has no partitions yet");
    Route { cluster, topic }.produce(0, &batch, -1).await
}

/// Connections, and the leaders that the brokers reported when those were made.
pub(super) struct Route {
    pub(super) cluster: Cluster,
    pub(super) topic: MetadataResponseTopic,
}

impl Route {
    async fn open(connector: &Connector, name: &String) -> anyhow::Result<Route> {
        let mut cluster = connector.connect().await?;
        let found = topics(&mut cluster, Some(std::slice::from_ref(name))).await?.pop();
        let topic = found.filter(|topic| !topic.partitions.is_empty());
        Ok(Route { cluster, topic: topic.with_context(|| format!("topic {name:?} has no partitions"))? })
    }

    pub(super) async fn produce(&mut self, turn: usize, batch: &Bytes, acks: i16) -> anyhow::Result<()> {
        let partition = &self.topic.partitions[turn % self.topic.partitions.len()];
        let index = partition.partition_index;
        let data = PartitionProduceData::default().with_index(index).with_records(Some(batch.clone()));
        let topic = TopicProduceData::default()
            .with_name(self.topic.name.clone().unwrap_or_default())
            .with_topic_id(self.topic.topic_id)
            .with_partition_data(vec![data]);
        let request =
            ProduceRequest::default().with_acks(acks).with_timeout_ms(CHANGE_MS).with_topic_data(vec![topic]);
        let connection = self.cluster.connection(To::Node(partition.leader_id.0)).await?;
        if acks == 0 {
            return Ok(connection.send(&request).await?);
        }
        let response = connection.call(&request).await?;
        let result = response.responses.iter().find_map(|topic| topic.partition_responses.first());
        let result = result.context("the broker's response does not mention the partition")?;
        Ok(Checked(result.error_code, result.error_message.as_ref())
            .or_say(|| format!("partition {index}"))?)
    }
}

struct Producer {
    connector: Connector,
    topic: String,
    acks: i16,
    values: Vec<Bytes>,
    turn: usize,
    /// None after a failure.
    route: Option<Route>,
}

impl Producer {
    /// Each batch will hold `values`. Producers with different `index` start at different partitions.
    async fn connect(
        connector: &Connector,
        topic: &str,
        acks: i16,
        values: Vec<Bytes>,
        index: u32,
    ) -> anyhow::Result<Producer> {
        let (connector, topic) = (connector.clone(), topic.to_owned());
        let route = Some(Route::open(&connector, &topic).await?);
        Ok(Producer { connector, topic, acks, values, turn: index as usize, route })
    }

    async fn run(mut self, end: Instant) -> anyhow::Result<Measured> {
        let mut measured = Measured::new();
        while Instant::now() < end {
            let batch = batch_of(self.values.clone()).map_err(|error| anyhow!(error))?;
            let expiry = end.min(Instant::now() + BATCH_LIFETIME);
            while let Some(start) = Some(Instant::now()).filter(|now| *now < expiry) {
                measured.retries += self.deliver(&batch, start + self.connector.timeout()).await?;
                note(&mut measured.loaded.latency, start.elapsed());
                measured.loaded.records += self.values.len() as u64;
                self.turn += 1;
            }
        }
        Ok(measured)
    }

    /// Sends a batch until a broker takes it, and returns the number of retries.
    async fn deliver(&mut self, batch: &Bytes, deadline: Instant) -> anyhow::Result<u64> {
        let mut retries = 0;
        while let Err(error) = self.attempt(batch).await {
            if !is_retriable(&error) || Instant::now() >= deadline {
                return Err(error.context(format!("cannot produce to {:?}", self.topic)));
            }
            retries += 1;
            tokio::time::sleep(RETRY_AFTER).await;
        }
        Ok(retries)
    }

    async fn attempt(&mut self, batch: &Bytes) -> anyhow::Result<()> {
        let mut route = match self.route.take() {
            Some(route) => route,
            None => Route::open(&self.connector, &self.topic).await?,
        };
        route.produce(self.turn, batch, self.acks).await?;
        self.route = Some(route);
        Ok(())
    }
}

fn is_retriable(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ClientError::Refused { code, .. }) => code.is_retriable(),
        Some(ClientError::Connect { .. } | ClientError::Closed { .. } | ClientError::Late { .. }) => true,
        _ => false,
    }
}
