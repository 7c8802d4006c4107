//! Requests about topics and the cluster.

use kafka_protocol::ResponseError::TopicAlreadyExists;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, DeleteRecordsRequest,
    DeleteTopicsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
};
use thalweg_broker::cluster::{ClusterOperation, OPERATION_KEY, RESOURCE_TYPE};
use thalweg_cluster::node::ClusterStatus;
use uuid::Uuid;

use super::{Client, Result, To, check, retry, text};
use crate::world::until;

pub(crate) const TOPIC_RESOURCE: i8 = 2;
pub(crate) const BROKER_RESOURCE: i8 = 4;
const TIMEOUT_MS: i32 = 30_000;

impl Client {
    /// Creates a topic with the default replication factor, and returns its id.
    pub(crate) async fn create_topic_at(
        &self,
        node: i32,
        name: &str,
        partitions: i32,
        settings: &[(&str, &str)],
    ) -> Result<Uuid> {
        let config = |(key, value): &(&str, &str)| {
            CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
        };
        let topic = CreatableTopic::default().with_name(text(name)).with_num_partitions(partitions);
        let topic = topic.with_replication_factor(-1).with_configs(settings.iter().map(config).collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
        let created = self.call(node, &request, 7).await?.topics.remove(0);
        check(created.error_code).map(|()| created.topic_id)
    }

    /// Also waits until each partition is served.
    pub(crate) async fn create_topic(&self, name: &str, partitions: i32, settings: &[(&str, &str)]) {
        let created =
            retry(async || self.create_topic_at(self.any_node(), name, partitions, settings).await).await;
        assert!(matches!(created, Ok(_) | Err(TopicAlreadyExists)), "cannot create {name}: {created:?}");
        for partition in 0..partitions {
            self.end_offset(name, partition).await;
        }
    }

    pub(crate) async fn delete_topic(&self, node: i32, id: Uuid) -> Result<()> {
        let topic = DeleteTopicState::default().with_name(None).with_topic_id(id);
        let request = DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
        check(self.call(node, &request, 6).await?.responses[0].error_code)
    }

    pub(crate) async fn delete_records(&self, topic: &str, partition: i32, before: i64) -> Result<()> {
        let send = async |node| self.delete_records_at(node, topic, partition, before).await;
        self.route(To::Leader(topic, partition), send).await
    }

    pub(crate) async fn delete_records_at(
        &self,
        node: i32,
        topic: &str,
        partition: i32,
        before: i64,
    ) -> Result<()> {
        let part = DeleteRecordsPartition::default().with_partition_index(partition).with_offset(before);
        let topics = vec![DeleteRecordsTopic::default().with_name(text(topic)).with_partitions(vec![part])];
        let request = DeleteRecordsRequest::default().with_topics(topics).with_timeout_ms(TIMEOUT_MS);
        check(self.call(node, &request, 2).await?.topics[0].partitions[0].error_code)
    }

    /// Starts to move a partition. The first replica is the preferred leader.
    pub(crate) async fn reassign(&self, node: i32, topic: &str, partition: i32, to: &[i32]) -> Result<()> {
        let replicas = Some(to.iter().copied().map(BrokerId).collect());
        let part = ReassignablePartition::default().with_partition_index(partition).with_replicas(replicas);
        let topics = vec![ReassignableTopic::default().with_name(text(topic)).with_partitions(vec![part])];
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics);
        let response = self.call(node, &request, 0).await?;
        check(response.error_code)?;
        check(response.responses[0].partitions[0].error_code)
    }

    pub(crate) async fn set_config(&self, node: i32, topic: &str, key: &str, value: &str) -> Result<()> {
        self.alter(node, (TOPIC_RESOURCE, topic), key, value).await
    }

    pub(crate) async fn config(&self, node: i32, topic: &str, key: &str) -> Result<String> {
        self.describe(node, (TOPIC_RESOURCE, topic), key).await
    }

    /// How many partitions are not in the topic's storage mode yet.
    pub(crate) async fn partitions_to_move(&self, node: i32, topic: &str) -> Result<u32> {
        let count = self.config(node, topic, "storage.mode.partitions.remaining").await?;
        Ok(count.parse().unwrap_or(0))
    }

    /// Waits until every node knows that all partitions are in this mode.
    pub(crate) async fn await_mode(&self, topic: &str, mode: &str) {
        for node in self.nodes() {
            until(&format!("{topic} is {mode}"), async || {
                self.config(node, topic, "storage.mode").await.is_ok_and(|it| it == mode)
                    && self.partitions_to_move(node, topic).await == Ok(0)
            })
            .await;
        }
    }

    /// What the `thalweg cluster` commands send.
    pub(crate) async fn operate(&self, node: i32, operation: &ClusterOperation) -> Result<()> {
        self.alter(node, (RESOURCE_TYPE, ""), OPERATION_KEY, &serde_json::to_string(operation).unwrap()).await
    }

    pub(crate) async fn status(&self, node: i32) -> Result<ClusterStatus> {
        let json = self.describe(node, (RESOURCE_TYPE, "status"), "status").await?;
        tracing::trace!("status at node {node}: {json}");
        Ok(serde_json::from_str(&json).unwrap())
    }

    async fn alter(&self, node: i32, resource: (i8, &str), key: &str, value: &str) -> Result<()> {
        self.edit(node, resource, &[(key, Some(value))]).await
    }

    /// Sets each key that has a value, and deletes the others.
    pub(crate) async fn edit(
        &self,
        node: i32,
        (kind, name): (i8, &str),
        edits: &[(&str, Option<&str>)],
    ) -> Result<()> {
        let configs = Vec::from_iter(edits.iter().map(|(key, value)| {
            let config = AlterableConfig::default().with_name(text(key)).with_value(value.map(text));
            config.with_config_operation(value.is_none().into())
        }));
        let resource =
            AlterConfigsResource::default().with_resource_type(kind).with_resource_name(text(name));
        let request =
            IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(configs)]);
        check(self.call(node, &request, 1).await?.responses[0].error_code)
    }

    pub(crate) async fn describe(&self, node: i32, resource: (i8, &str), key: &str) -> Result<String> {
        let configs = self.configs(node, resource, Some(key)).await?;
        Ok(configs.first().map_or("", |it| it.value.as_deref().unwrap()).to_owned())
    }

    /// One setting, or all.
    pub(crate) async fn configs(
        &self,
        node: i32,
        (kind, name): (i8, &str),
        key: Option<&str>,
    ) -> Result<Vec<DescribeConfigsResourceResult>> {
        let resource =
            DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(text(name));
        let resources = vec![resource.with_configuration_keys(key.map(|key| vec![text(key)]))];
        let request = DescribeConfigsRequest::default().with_resources(resources);
        let result = self.call(node, &request, 4).await?.results.remove(0);
        check(result.error_code).map(|()| result.configs)
    }
}
