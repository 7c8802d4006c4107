//! DescribeLogDirs: how much the partitions take, and what is left (KIP-113, KIP-827).

use std::collections::{BTreeMap, HashSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName};

use crate::catalog::key_of;
use crate::protocol::STORE_BYTES_TAG;
use crate::requests::Call;
use crate::security::{Operation, Resource};
use crate::space::Space;

pub(crate) async fn answer(call: &Call, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    if !call.access.allows(Operation::Describe, Resource::Cluster) {
        let code = ResponseError::ClusterAuthorizationFailed.code();
        return DescribeLogDirsResponse::default().with_error_code(code);
    }
    let wants_store = request.unknown_tagged_fields.contains_key(&STORE_BYTES_TAG);
    let asked: Option<BTreeMap<String, HashSet<i32>>> = request.topics.map(|topics| {
        let one = |topic: kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic| {
            (topic.topic.to_string(), topic.partitions.into_iter().collect())
        };
        topics.into_iter().map(one).collect()
    });
    let _one_at_a_time = call.broker.measuring.lock().await;
    let mut topics = Vec::new();
    for topic in call.broker.topics.topics() {
        let wanted = match &asked {
            Some(asked) => match asked.get(&*topic.name) {
                Some(indexes) => Some(indexes),
                None => continue,
            },
            None => None,
        };
        let (mut partitions, mut in_store) = (Vec::new(), Vec::new());
        for partition in &topic.partitions {
            if wanted.is_some_and(|wanted| !wanted.contains(&partition.index)) {
                continue;
            }
            let replica = partition.is_led().then(|| partition.log().clone()).or_else(|| {
                let (_, name) = call.broker.topics.registry.locate(key_of(&topic, partition.index))?;
                call.broker.log.partition(&name).ok()
            });
            let Some(replica) = replica else { continue };
            let Some(info) = replica.describe().await else { continue };
            let bytes = partition.disk_bytes(&info);
            partitions.push(
                DescribeLogDirsPartition::default()
                    .with_partition_index(partition.index)
                    .with_partition_size(bytes as i64),
            );
            if let Some(bytes) = wants_store.then(|| partition.store_bytes_with_wal(&info)).flatten() {
                in_store.extend(partition.index.to_be_bytes().into_iter().chain(bytes.to_be_bytes()));
            }
        }
        let name = TopicName(topic.name.to_string().into());
        let mut described = DescribeLogDirsTopic::default().with_name(name).with_partitions(partitions);
        described.unknown_tagged_fields.extend(wants_store.then(|| (STORE_BYTES_TAG, in_store.into())));
        topics.push(described);
    }
    let dir = &call.broker.config.engine.data_dir;
    let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let (total, usable) =
        Space::of(dir).map_or((-1, -1), |it| (signed(it.total_bytes), signed(it.free_bytes)));
    let result = DescribeLogDirsResult::default()
        .with_log_dir(dir.display().to_string().into())
        .with_topics(topics)
        .with_total_bytes(total)
        .with_usable_bytes(usable);
    DescribeLogDirsResponse::default().with_results(vec![result])
}
