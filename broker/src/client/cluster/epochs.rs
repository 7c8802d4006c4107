//! The newest leader epochs that a client has seen (KIP-320).
//!
//! A Kafka broker that has lost its controller goes on responding from its last state, in which it may still
//! lead. So the client refuses metadata with an older epoch, and sends its epoch with each read, which a
//! former leader then refuses.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use uuid::Uuid;

use super::{Cluster, To};
use crate::client::ClientError;
use crate::client::topic::refused;

/// Kafka's value for an epoch that is not known.
const UNKNOWN: i32 = -1;

/// Each topic's id, and the epochs of its partitions.
#[derive(Default)]
pub(super) struct Epochs(BTreeMap<String, (Uuid, BTreeMap<i32, i32>)>);

impl Epochs {
    /// Keeps the newer epochs of `topic`. Returns a message if it names the leader of an older one.
    fn observe(&mut self, topic: &MetadataResponseTopic) -> Option<String> {
        let name = topic.name.as_ref().filter(|_| topic.error_code == 0)?.as_str();
        let (id, epochs) = self.0.entry(name.to_owned()).or_default();
        // A topic that was created again counts from 0. Old brokers give no id.
        if !topic.topic_id.is_nil() {
            if !id.is_nil() && *id != topic.topic_id {
                epochs.clear();
            }
            *id = topic.topic_id;
        }
        let mut outdated = None;
        for partition in topic.partitions.iter().filter(|it| it.leader_epoch != UNKNOWN) {
            let (index, epoch) = (partition.partition_index, partition.leader_epoch);
            let newest = epochs.entry(index).or_insert(epoch);
            if epoch < *newest && partition.leader_id.0 >= 0 {
                outdated.get_or_insert_with(|| {
                    format!(
                        "partition {index} of {name:?} has leader epoch {epoch} there, but has had {newest}"
                    )
                });
            }
            *newest = epoch.max(*newest);
        }
        outdated
    }
}

impl Cluster {
    /// Asks a broker for metadata, and keeps its leader epochs.
    ///
    /// # Errors
    /// [`ClientError`]. It is a transient one if the broker names a former leader.
    pub async fn metadata(
        &mut self,
        to: To<'_>,
        request: &MetadataRequest,
    ) -> Result<MetadataResponse, ClientError> {
        let connection = self.connection(to).await?;
        let what = format!("{} has outdated metadata", connection.address());
        let response = connection.call(request).await?;
        match response.topics.iter().find_map(|topic| self.epochs.observe(topic)) {
            Some(why) => Err(refused(what, ResponseError::UnknownLeaderEpoch, Some(&why))),
            None => Ok(response),
        }
    }

    /// The newest leader epoch of a partition that this client has seen, or -1.
    #[must_use]
    pub fn leader_epoch(&self, topic: &str, partition: i32) -> i32 {
        self.epochs.0.get(topic).and_then(|(_, epochs)| epochs.get(&partition)).map_or(UNKNOWN, |it| *it)
    }

    /// Takes note of a leader epoch from another source, for a topic whose metadata has been seen.
    pub fn raise_leader_epoch(&mut self, topic: &str, partition: i32, epoch: i32) {
        if let Some((_, epochs)) = self.epochs.0.get_mut(topic) {
            epochs.entry(partition).and_modify(|newest| *newest = epoch.max(*newest));
        }
    }
}

#[test]
fn only_an_older_leader_of_the_same_topic_is_outdated() {
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::messages::metadata_response::MetadataResponsePartition;

    let mut epochs = Epochs::default();
    let mut is_outdated = |id, leader: i32, epoch| {
        let partition =
            MetadataResponsePartition::default().with_leader_id(leader.into()).with_leader_epoch(epoch);
        let topic = MetadataResponseTopic::default().with_name(Some(TopicName("t".into())));
        epochs.observe(&topic.with_topic_id(Uuid::from_u128(id)).with_partitions(vec![partition])).is_some()
    };
    assert!(!is_outdated(0, 1, 4) && !is_outdated(0, 2, 5) && !is_outdated(0, 2, 5));
    assert!(!is_outdated(7, -1, 3) && !is_outdated(7, 1, UNKNOWN));
    assert!(is_outdated(7, 1, 4) && is_outdated(0, 1, 4) && is_outdated(7, 1, 4));
    assert!(!is_outdated(8, 1, 0));
}
