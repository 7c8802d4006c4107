//! What idle partitions cost a consumer that has a fetch session.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{CreateTopicsRequest, FetchRequest};
use thalweg_bench::kafka::batch_of;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{CHANGE_MS, Checked};
use crate::commands::bench::cluster::requests::{create_topic, delete_topic, describe, retry, topic_name};
use crate::commands::bench::cluster::{Report, Scale};
use crate::commands::bench::fetcher::{FETCH_BYTES, Fetcher};
use crate::commands::bench::load::{produce, producer};
use crate::commands::cluster::local::LocalCluster;

const BUSY: &str = "busy";
const IDLE: &str = "idle";
/// The two consumers take turns, so that a drift of the disk affects both.
const TURNS: u32 = 5;
const WAIT_MS: i32 = 30_000;

fn partitions_at(topic: &str, count: i32, offset: i64) -> FetchTopic {
    let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(FETCH_BYTES);
    let partitions = (0..count).map(|index| partition.clone().with_partition(index));
    FetchTopic::default().with_topic(topic_name(topic)).with_partitions(partitions.collect())
}

struct Consumer {
    fetcher: Fetcher,
    session: i32,
    epoch: i32,
    latencies: Vec<Duration>,
}

impl Consumer {
    /// Opens a session with the busy partition and so many idle ones.
    fn connect(address: &str, idle: i32) -> anyhow::Result<Consumer> {
        let fetcher = Fetcher::connect(address)?;
        let mut consumer = Consumer { fetcher, session: 0, epoch: 0, latencies: Vec::new() };
        for topics in [vec![partitions_at(BUSY, 1, 0), partitions_at(IDLE, idle, 0)], Vec::new()] {
            consumer.send(topics, 0)?;
            if let Err(error) = consumer.receive() {
                // Retries would fill the broker's cache.
                consumer.epoch = -1;
                consumer.send(Vec::new(), 0).and_then(|()| consumer.fetcher.receive())?;
                return Err(error);
            }
        }
        Ok(consumer)
    }

    fn send(&mut self, topics: Vec<FetchTopic>, wait_ms: i32) -> anyhow::Result<()> {
        let request = FetchRequest::default().with_session_id(self.session).with_session_epoch(self.epoch);
        self.fetcher.send(&request.with_topics(topics).with_min_bytes(1).with_max_wait_ms(wait_ms))
    }

    /// Returns whether the response has records.
    fn receive(&mut self) -> anyhow::Result<bool> {
        let response = self.fetcher.receive()?;
        (self.session, self.epoch) = (response.session_id, self.epoch + 1);
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let code = partitions.clone().map(|it| it.error_code).find(|code| *code != 0);
        Checked(code.unwrap_or(response.error_code), None).or_say(|| "fetching".into())?;
        ensure!(self.session != 0, "the broker has declined a fetch session");
        Ok(partitions.any(|it| it.records.as_ref().is_some_and(|records| !records.is_empty())))
    }

    fn median_ms(mut self) -> f64 {
        self.latencies.sort_unstable();
        self.latencies[self.latencies.len() / 2].as_secs_f64() * 1e3
    }
}

/// All are on one node, so that they share the session of the busy partition.
async fn create_idle(client: &mut Cluster, count: i32, node: i32) -> anyhow::Result<()> {
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![node.into()]);
    let assignments = (0..count).map(|index| assignment.clone().with_partition_index(index));
    let topic = CreatableTopic::default().with_num_partitions(-1).with_replication_factor(-1);
    let topics = vec![topic.with_name(topic_name(IDLE)).with_assignments(assignments.collect())];
    let request = CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(CHANGE_MS);
    let result = client.call(To::Any, &request).await?.topics.pop().context("the response is empty")?;
    Ok(Checked(result.error_code, result.error_message.as_ref()).or_say(|| format!("creating {IDLE:?}"))?)
}

pub(super) async fn measure(
    cluster: &mut LocalCluster,
    scale: Scale,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (mut client, idle) = (cluster.connect(1).await?, 10 * scale.many as i32);
    create_topic(&mut client, BUSY, 1).await?;
    let topic = describe(&mut client, BUSY).await?;
    let leader = topic.partitions.first().map(|it| it.leader_id.0).filter(|leader| *leader > 0);
    let leader = leader.context("the busy partition has no leader")?;
    create_idle(&mut client, idle, leader).await?;
    let mut wide = retry(async || Consumer::connect(cluster.address(leader), idle)).await?;
    let mut alone = Consumer::connect(cluster.address(leader), 0)?;
    let batch = batch_of(vec![Bytes::from(vec![b'x'; 1024])]).map_err(|error| anyhow!(error))?;
    let (mut producer, mut offset) =
        (producer(cluster.connect(1).await?, BUSY, -1, Duration::ZERO).await?, 0);
    for _ in 0..TURNS {
        for consumer in [&mut alone, &mut wide] {
            let end = Instant::now() + scale.time / 6 / TURNS;
            while consumer.latencies.is_empty() || Instant::now() < end {
                let start = Instant::now();
                consumer.send(vec![partitions_at(BUSY, 1, offset)], WAIT_MS)?;
                produce(&mut producer, 0, &batch).await?;
                ensure!(consumer.receive()?, "a fetch at offset {offset} has returned nothing");
                consumer.latencies.push(start.elapsed());
                offset += 1;
            }
        }
    }
    let (alone_ms, wide_ms) = (alone.median_ms(), wide.median_ms());
    report.add(&format!("one busy partition for a consumer of {idle} idle ones, p50"), wide_ms, "ms")?;
    report.add("  against a consumer of that one alone", wide_ms / alone_ms, "x")?;
    delete_topic(&mut client, IDLE).await?;
    delete_topic(&mut client, BUSY).await
}
