//! How far DeleteRecords has trimmed the replicated partitions, so that every replica learns of it.

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::Node;
use uuid::Uuid;

use crate::metadata::{Change, Command, Draft, Journal};
use crate::refusal::Refusal;

pub(crate) const LOG_STARTS: &str = "log-start/";

/// The key in the metadata log under which something is kept for a partition.
pub(crate) fn partition_record_key(prefix: &str, key: PartitionKey) -> String {
    format!("{prefix}{}/{}", Uuid::from_u128(key.topic), key.index)
}

/// The inverse of [`partition_record_key`].
pub(crate) fn partition_of_record(prefix: &str, key: &str) -> Option<PartitionKey> {
    let (topic, index) = key.strip_prefix(prefix)?.split_once('/')?;
    Some(PartitionKey::new(topic.parse::<Uuid>().ok()?.as_u128(), index.parse().ok()?))
}

/// Tells all replicas of a partition to drop the records before `start`.
pub(crate) async fn set_log_start(node: &Node, partition: PartitionKey, start: u64) -> Result<(), Refusal> {
    Journal::of_cluster(node.clone()).execute(SetLogStart { partition, start }).await?
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SetLogStart {
    partition: PartitionKey,
    start: u64,
}

impl Command for SetLogStart {
    const NAME: &'static str = "set-log-start";
    type Output = Result<(), Refusal>;

    fn validate(&self, draft: &mut Draft<'_>) -> Self::Output {
        if !draft.image.partitions.contains_key(&self.partition) {
            return Err(Refusal::of(ResponseError::UnknownTopicOrPartition));
        }
        let key = partition_record_key(LOG_STARTS, self.partition);
        let start = self.start.max(draft.get(&key).unwrap_or(0));
        draft.write(Change::put(key, &start));
        Ok(())
    }
}
