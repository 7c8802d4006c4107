//! What the cluster's benchmark asks of the brokers.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest, TopicName};
use thalweg_bench::kafka::batch_of;
use thalweg_broker::client::{Cluster, Settings, To};
use thalweg_cluster::node::{ClusterStatus, NodeState};

use crate::broker::{CHANGE_MS, Checked};
use crate::commands::bench::load::{produce, producer};
use crate::commands::cluster::read_status;

const RETRY_AFTER: Duration = Duration::from_millis(20);
const RETRY_FOR: Duration = Duration::from_secs(120);
/// A request to a paused leader is given up after this long, so that the new leader is found soon.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) fn topic_name(name: &str) -> TopicName {
    TopicName(name.to_owned().into())
}

pub(super) async fn retry<T>(mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_AFTER).await,
            done => return done,
        }
    }
}

/// The topic has the default replication factor, which is 3 in the cluster.
pub(super) async fn create_topic(client: &mut Cluster, name: &str, partitions: usize) -> anyhow::Result<()> {
    create_topic_with(client, name, partitions, &[]).await
}

pub(in crate::commands::bench) async fn create_topic_with(
    client: &mut Cluster,
    name: &str,
    partitions: usize,
    settings: &[(&'static str, String)],
) -> anyhow::Result<()> {
    let config = |(key, value): &(&'static str, String)| {
        CreatableTopicConfig::default().with_name((*key).into()).with_value(Some(value.clone().into()))
    };
    let topic = CreatableTopic::default().with_name(topic_name(name)).with_replication_factor(-1);
    let topics = vec![
        topic.with_configs(settings.iter().map(config).collect()).with_num_partitions(partitions.try_into()?),
    ];
    let request = CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(CHANGE_MS);
    let result = client.call(To::Any, &request).await?.topics.pop().context("the response is empty")?;
    Ok(Checked(result.error_code, result.error_message.as_ref()).or_say(|| format!("creating {name:?}"))?)
}

pub(in crate::commands::bench) async fn delete_topic(client: &mut Cluster, name: &str) -> anyhow::Result<()> {
    let topics = vec![DeleteTopicState::default().with_name(Some(topic_name(name)))];
    let request = DeleteTopicsRequest::default().with_topics(topics).with_timeout_ms(CHANGE_MS);
    let result = client.call(To::Any, &request).await?.responses.pop().context("the response is empty")?;
    Ok(Checked(result.error_code, result.error_message.as_ref()).or_say(|| format!("deleting {name:?}"))?)
}

/// The topic is created if it does not exist, as for a producer.
pub(super) async fn describe(client: &mut Cluster, name: &str) -> anyhow::Result<MetadataResponseTopic> {
    let topics = vec![MetadataRequestTopic::default().with_name(Some(topic_name(name)))];
    let request = MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(true);
    let topic = client.call(To::Any, &request).await?.topics.pop().context("the response is empty")?;
    Checked(topic.error_code, None).or_say(|| format!("describing {name:?}"))?;
    Ok(topic)
}

/// Asks the broker at `address` for the leader of a partition, until that has committed a record.
pub(super) async fn produce_until_acknowledged(
    address: &str,
    name: &str,
    index: usize,
) -> anyhow::Result<()> {
    let settings = Settings { timeout: ATTEMPT_TIMEOUT, ..Settings::default() };
    let batch = batch_of(vec!["x".into()]).map_err(|error| anyhow!(error))?;
    retry(async || {
        let mut client = Cluster::connect(address, settings.clone()).await?;
        describe(&mut client, name).await?;
        produce(&mut producer(client, name, -1, Duration::ZERO).await?, index.try_into()?, &batch).await
    })
    .await
}

/// Waits until all nodes are up and all replicas are in sync.
pub(super) async fn healthy(address: &str) -> anyhow::Result<ClusterStatus> {
    retry(async || {
        tokio::time::sleep(10 * RETRY_AFTER).await;
        let status = read_status(&mut Cluster::connect(address, Settings::default()).await?).await?;
        let is_up = status.nodes.iter().all(|node| node.state == NodeState::Up);
        ensure!(is_up && status.under_replicated + status.offline == 0, "the cluster does not recover");
        Ok(status)
    })
    .await
}
