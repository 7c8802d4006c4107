//! Open transactions as the leaders of their partitions know them.

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::{DescribeProducersRequest, ProducerId, TopicName};
use serde::Serialize;
use thalweg_broker::client::{ClientError, Cluster, To};

use crate::broker::{Checked, Gaps, Key, Leaders, PerPartition, topics};
use crate::commands::txn::coordinators;

/// A transaction that has records and no marker in a partition.
#[derive(Serialize)]
pub(super) struct Open {
    pub topic: String,
    pub partition: i32,
    pub leader: i32,
    pub start_offset: i64,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub coordinator_epoch: i32,
    /// None if no coordinator is going to end it, or if the user may not describe its id.
    pub transactional_id: Option<String>,
}

/// The open transactions of a topic, or of one partition, by partition and start offset. The gaps are the
/// leaders and coordinators that have not responded.
pub(super) async fn open_in(
    cluster: &mut Cluster,
    topic: &str,
    only: Option<i32>,
) -> anyhow::Result<(Vec<Open>, Gaps)> {
    let mut leaders = Leaders::of(&topics(cluster, Some(&[topic.to_owned()])).await?);
    if let Some(only) = only {
        leaders.retain(|key| key.1 == only);
        anyhow::ensure!(leaders.iter().count() > 0, "topic {topic:?} has no partition {only}");
    }
    let mut found = Vec::from_iter(leaders.ask(cluster, ask_leader).await.into_values().flatten());
    found.sort_by_key(|open| (open.partition, open.start_offset));
    let mut gaps = leaders.gaps();
    if !found.is_empty() {
        let producers = found.iter().map(|open| ProducerId(open.producer_id)).collect();
        let request = coordinators::only_open().with_producer_id_filters(producers);
        let (listed, missing) = coordinators::list(cluster, &request).await?;
        gaps.add(missing);
        for open in &mut found {
            let place = (topic, open.partition);
            open.transactional_id = coordinators::owner(cluster, &listed, open.producer_id, place).await?;
        }
    }
    Ok((found, gaps))
}

/// The open transactions in those partitions of one topic that a broker leads, without their ids.
async fn ask_leader(
    cluster: &mut Cluster,
    leader: i32,
    keys: &[Key],
) -> Result<PerPartition<Vec<Open>>, ClientError> {
    let Some((topic, _)) = keys.first() else { return Ok(Vec::new()) };
    let asked = TopicRequest::default()
        .with_name(TopicName(topic.clone().into()))
        .with_partition_indexes(keys.iter().map(|key| key.1).collect());
    let request = DescribeProducersRequest::default().with_topics(vec![asked]);
    let response = cluster.call(To::Node(leader), &request).await?;
    let results = response.topics.into_iter().flat_map(|topic| topic.partitions).map(|part| {
        let producers = part.active_producers.iter().filter(|it| it.current_txn_start_offset >= 0);
        let open = producers.map(|producer| Open {
            topic: topic.clone(),
            partition: part.partition_index,
            leader,
            start_offset: producer.current_txn_start_offset,
            producer_id: producer.producer_id.0,
            producer_epoch: producer.producer_epoch.try_into().unwrap_or(-1),
            coordinator_epoch: producer.coordinator_epoch,
            transactional_id: None,
        });
        let checked = Checked(part.error_code, part.error_message.as_ref())
            .or_say(|| format!("producers at broker {leader}"));
        ((topic.clone(), part.partition_index), checked.map(|()| open.collect()))
    });
    Ok(results.collect())
}
