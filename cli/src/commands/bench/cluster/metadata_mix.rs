//! The rate of a mix of metadata operations: each client creates topics, alters their retention, takes a
//! replica from them and deletes them, over and over. Unlike a reordering, each changes the nodes' logs too.

use std::time::Instant;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    IncrementalAlterConfigsRequest, TopicName,
};
use thalweg_broker::client::{Cluster, To};
use tokio::task::JoinSet;

use crate::broker::{CHANGE_MS, Checked};
use crate::commands::bench::cluster::Scale;
use crate::commands::bench::cluster::requests::topic_name;
use crate::commands::cluster::local::LocalCluster;

const OPERATIONS_PER_TOPIC: i32 = 4;
const TOPIC_RESOURCE: i8 = 2;

fn check(action: &str, mut codes: impl Iterator<Item = i16>) -> anyhow::Result<()> {
    Ok(Checked(codes.find(|code| *code != 0).unwrap_or(0), None).or_say(|| format!("{action} topics"))?)
}

pub(super) async fn reassign(client: &mut Cluster, topics: Vec<ReassignableTopic>) -> anyhow::Result<()> {
    let request =
        AlterPartitionReassignmentsRequest::default().with_topics(topics).with_timeout_ms(CHANGE_MS);
    let response = client.call(To::Controller, &request).await?;
    let results = response.responses.iter().flat_map(|topic| &topic.partitions);
    check("reassigning", results.map(|it| it.error_code).chain([response.error_code]))
}

/// Sends four requests, each for all of these topics.
async fn life_cycle(client: &mut Cluster, names: Vec<TopicName>) -> anyhow::Result<()> {
    let new = CreatableTopic::default().with_num_partitions(1).with_replication_factor(3);
    let topics = names.iter().map(|name| new.clone().with_name(name.clone())).collect();
    let request = CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(CHANGE_MS);
    let response = client.call(To::Controller, &request).await?;
    check("creating", response.topics.iter().map(|it| it.error_code))?;

    let retention =
        AlterableConfig::default().with_name("retention.ms".into()).with_value(Some("3600000".into()));
    let change =
        AlterConfigsResource::default().with_resource_type(TOPIC_RESOURCE).with_configs(vec![retention]);
    let resources = names.iter().map(|name| change.clone().with_resource_name(name.0.clone())).collect();
    let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
    let response = client.call(To::Controller, &request).await?;
    check("altering", response.responses.iter().map(|it| it.error_code))?;

    let two_replicas = ReassignablePartition::default().with_replicas(Some(vec![1.into(), 2.into()]));
    let shrink = ReassignableTopic::default().with_partitions(vec![two_replicas]);
    let topics = names.iter().map(|name| shrink.clone().with_name(name.clone())).collect();
    reassign(client, topics).await?;

    let topics = names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name))).collect();
    let request = DeleteTopicsRequest::default().with_topics(topics).with_timeout_ms(CHANGE_MS);
    let response = client.call(To::Controller, &request).await?;
    check("deleting", response.responses.iter().map(|it| it.error_code))
}

/// An operation is one topic's part of a request, and each request has `batch` of them.
pub(super) async fn operations_per_s(
    cluster: &mut LocalCluster,
    scale: Scale,
    clients: i32,
    batch: i32,
) -> anyhow::Result<f64> {
    let (start, mut running) = (Instant::now(), JoinSet::new());
    for number in 0..clients {
        let mut client = cluster.connect(1).await?;
        running.spawn(async move {
            let mut topics = 0;
            while start.elapsed() < scale.time / 6 {
                let names =
                    (topics..topics + batch).map(|it| topic_name(&format!("mix-{number}-{it}"))).collect();
                life_cycle(&mut client, names).await?;
                topics += batch;
            }
            anyhow::Ok(topics * OPERATIONS_PER_TOPIC)
        });
    }
    let operations = running.join_all().await.into_iter().sum::<anyhow::Result<i32>>()?;
    Ok(f64::from(operations) / start.elapsed().as_secs_f64())
}
