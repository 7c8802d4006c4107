//! Offsets: where partitions start and end, and what a group has committed.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    DeleteRecordsRequest, GroupId, ListOffsetsRequest, OffsetFetchRequest, TopicName,
};

use crate::client::{ClientError, Cluster, To, TopicClient};

/// The last version of OffsetFetch for one group, and the first that can wait for transactions.
const OFFSET_FETCH_VERSION: i16 = 7;

/// A topic's name and a partition's index.
pub type PartitionKey = (String, i32);
/// One leader's response.
pub type PerPartition<T> = Vec<(PartitionKey, Result<T, ClientError>)>;

/// Which records a consumer sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    /// All of them.
    ReadUncommitted = 0,
    /// None of aborted transactions, and none from the oldest open one on.
    ReadCommitted = 1,
}

/// Which offset of a partition is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lookup {
    /// The log start offset.
    Start,
    /// The end of what a consumer sees.
    End(Isolation),
    /// The first record with this time or a later one, ms since 1970. The offset is -1 if there is none.
    Timestamp(i64),
    /// The first record on the broker's disk. Older ones are in its object store (KIP-405).
    DiskStart,
}

/// A group's commit for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// The next offset to read.
    pub offset: i64,
    /// The text that was committed with it.
    pub metadata: String,
    /// The leader epoch that was committed with it, or -1.
    pub leader_epoch: i32,
}

impl Cluster {
    /// Asks a leader for one offset of each partition. Those of a topic must be adjacent.
    ///
    /// # Errors
    /// [`ClientError`] if the leader does not respond.
    pub async fn list_offsets(
        &mut self,
        leader: i32,
        keys: &[PartitionKey],
        lookup: Lookup,
    ) -> Result<PerPartition<i64>, ClientError> {
        let (timestamp, isolation) = match lookup {
            Lookup::Start => (-2, Isolation::ReadUncommitted),
            Lookup::DiskStart => (-4, Isolation::ReadUncommitted),
            Lookup::End(isolation) => (-1, isolation),
            // Negative times have other meanings.
            Lookup::Timestamp(timestamp_ms) => (timestamp_ms.max(0), Isolation::ReadUncommitted),
        };
        let topics = per_topic(keys, |name, indexes| {
            let partitions = Vec::from_iter(indexes.into_iter().map(|index| {
                ListOffsetsPartition::default()
                    .with_partition_index(index)
                    .with_current_leader_epoch(self.leader_epoch(&name, index))
                    .with_timestamp(timestamp)
            }));
            ListOffsetsTopic::default().with_name(name).with_partitions(partitions)
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into()) // a consumer
            .with_isolation_level(isolation as i8)
            .with_topics(topics);
        let mut found = BTreeMap::new();
        for topic in self.call(To::Node(leader), &request).await?.topics {
            let key = |index| (topic.name.to_string(), index);
            found.extend(
                topic.partitions.iter().map(|it| (key(it.partition_index), (it.error_code, it.offset))),
            );
        }
        Ok(results(keys, &found, &format!("offsets at broker {leader}")))
    }

    /// Has a leader delete the records before an offset, which `before` gives by partition. Returns the new
    /// log start offsets.
    ///
    /// # Errors
    /// [`ClientError`] if the leader does not respond. It may have deleted the records.
    pub async fn delete_records(
        &mut self,
        leader: i32,
        keys: &[PartitionKey],
        before: impl Fn(&PartitionKey) -> i64,
    ) -> Result<PerPartition<i64>, ClientError> {
        let topics = per_topic(keys, |name, indexes| {
            let partitions = Vec::from_iter(indexes.into_iter().map(|index| {
                let offset = before(&(name.to_string(), index));
                DeleteRecordsPartition::default().with_partition_index(index).with_offset(offset)
            }));
            DeleteRecordsTopic::default().with_name(name).with_partitions(partitions)
        });
        let request =
            DeleteRecordsRequest::default().with_timeout_ms(self.broker_timeout_ms()).with_topics(topics);
        let mut found = BTreeMap::new();
        for topic in self.call(To::Node(leader), &request).await?.topics {
            let (key, partitions) = (|index| (topic.name.to_string(), index), topic.partitions.iter());
            found.extend(partitions.map(|it| (key(it.partition_index), (it.error_code, it.low_watermark))));
        }
        Ok(results(keys, &found, &format!("deleting records at broker {leader}")))
    }

    /// What `group` has committed, in all partitions or `only` in one. With `stable`, it is a transient
    /// error if an unfinished transaction has another commit.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn committed(
        &mut self,
        group: &str,
        only: Option<PartitionKey>,
        stable: bool,
    ) -> Result<BTreeMap<PartitionKey, Committed>, ClientError> {
        let mut found = self.fetch_offsets(group, only, stable).await?;
        found.retain(|_, committed| committed.offset >= 0);
        Ok(found)
    }

    /// As [`committed`](Self::committed), with the negative offsets, which stand for no position. Some
    /// clients commit one to reset a group.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn fetch_offsets(
        &mut self,
        group: &str,
        only: Option<PartitionKey>,
        stable: bool,
    ) -> Result<BTreeMap<PartitionKey, Committed>, ClientError> {
        let topics = only.map(|(name, index)| {
            let topic = OffsetFetchRequestTopic::default().with_name(TopicName(name.into()));
            vec![topic.with_partition_indexes(vec![index])]
        });
        let connection = self.connection(To::Coordinator(group)).await?;
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(group.to_owned().into()))
            .with_topics(topics)
            .with_require_stable(
                stable && connection.version::<OffsetFetchRequest>()? >= OFFSET_FETCH_VERSION,
            );
        let response = connection.call_up_to(&request, OFFSET_FETCH_VERSION).await?;
        let (what, mut found) = (|| format!("offsets of group {group:?}"), BTreeMap::new());
        ClientError::check(response.error_code, None, what)?;
        for topic in response.topics {
            for it in topic.partitions {
                ClientError::check(it.error_code, None, what)?;
                let (offset, metadata) = (it.committed_offset, it.metadata.unwrap_or_default().to_string());
                let key = (topic.name.to_string(), it.partition_index);
                found.insert(key, Committed { offset, metadata, leader_epoch: it.committed_leader_epoch });
            }
        }
        Ok(found)
    }
}

/// A request's entry for each topic, from its name and the indexes of its partitions.
fn per_topic<T>(keys: &[PartitionKey], entry: impl Fn(TopicName, Vec<i32>) -> T) -> Vec<T> {
    let topics = keys.chunk_by(|a, b| a.0 == b.0);
    topics
        .map(|keys| entry(TopicName(keys[0].0.clone().into()), keys.iter().map(|key| key.1).collect()))
        .collect()
}

/// A result for each of `keys`, from the error codes and the offsets of a response that may omit some.
fn results(
    keys: &[PartitionKey],
    found: &BTreeMap<PartitionKey, (i16, i64)>,
    what: &str,
) -> PerPartition<i64> {
    let result = |key: &PartitionKey| {
        let (code, offset) =
            found.get(key).copied().unwrap_or((ResponseError::UnknownServerError.code(), -1));
        (key.clone(), ClientError::check(code, None, || what.to_owned()).map(|()| offset))
    };
    keys.iter().map(result).collect()
}

impl TopicClient {
    /// One offset of a partition.
    ///
    /// # Errors
    /// An error that is not transient, or has lasted too long.
    pub async fn offset(&mut self, partition: i32, lookup: Lookup) -> Result<i64, ClientError> {
        let keys = [(self.name().to_owned(), partition)];
        loop {
            let results = match self.leader(partition) {
                Ok(leader) => self.cluster.list_offsets(leader, &keys, lookup).await,
                Err(error) => Err(error),
            };
            match results.and_then(|mut results| results.remove(0).1) {
                Ok(offset) => {
                    self.note_success();
                    return Ok(offset);
                }
                Err(error) => self.recover(error).await?,
            }
        }
    }

    /// As [`Cluster::committed`], for one partition. From then on, the client believes no leader that is
    /// older than the commit.
    ///
    /// # Errors
    /// [`ClientError`]. There is no retry.
    pub async fn committed(
        &mut self,
        group: &str,
        partition: i32,
        stable: bool,
    ) -> Result<Option<Committed>, ClientError> {
        let key = (self.name().to_owned(), partition);
        let found = self.cluster.committed(group, Some(key.clone()), stable).await?.remove(&key);
        if let Some(commit) = &found {
            self.cluster.raise_leader_epoch(&key.0, partition, commit.leader_epoch);
        }
        Ok(found)
    }
}
