//! Open transactions as the leaders of their partitions know them.

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::{DescribeProducersRequest, TopicName};
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{Checked, partitions, topics};
use crate::txn::coordinators;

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

/// The open transactions of a topic, or of one partition, by partition and start offset.
pub(super) async fn open_in(
    cluster: &mut Cluster,
    topic: &str,
    only: Option<i32>,
) -> anyhow::Result<Vec<Open>> {
    let mut places = partitions(&topics(cluster, Some(&[topic.to_owned()])).await?);
    if let Some(only) = only {
        places.retain(|place| place.partition == only);
        anyhow::ensure!(!places.is_empty(), "topic {topic:?} has no partition {only}");
    }
    let mut found = Vec::new();
    for place in places {
        let asked = TopicRequest::default()
            .with_name(TopicName(topic.to_owned().into()))
            .with_partition_indexes(vec![place.partition]);
        let request = DescribeProducersRequest::default().with_topics(vec![asked]);
        let response = cluster.call(To::Node(place.leader), &request).await?;
        for part in response.topics.into_iter().flat_map(|topic| topic.partitions) {
            Checked(part.error_code, part.error_message.as_ref())
                .or_say(|| format!("producers of {topic}-{}", place.partition))?;
            for producer in part.active_producers.iter().filter(|it| it.current_txn_start_offset >= 0) {
                let producer_id = producer.producer_id.0;
                found.push(Open {
                    topic: topic.to_owned(),
                    partition: place.partition,
                    leader: place.leader,
                    start_offset: producer.current_txn_start_offset,
                    producer_id,
                    producer_epoch: producer.producer_epoch.try_into()?,
                    coordinator_epoch: producer.coordinator_epoch,
                    transactional_id: coordinators::owner(cluster, producer_id, (topic, place.partition))
                        .await?,
                });
            }
        }
    }
    found.sort_by_key(|open| (open.partition, open.start_offset));
    Ok(found)
}
