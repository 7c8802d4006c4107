//! OffsetFetch, versions 1 to 9. The member id and epoch of version 9 are for the consumer protocol.

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest, OffsetFetchResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use crate::groups::Groups;
use crate::groups::entry::Kept;
use crate::groups::offsets::Committed;
use crate::security::{Access, Operation, Resource};

/// Topics and partitions that are asked for; none means all.
type Wanted = Option<Vec<(TopicName, Vec<i32>)>>;
/// The answers, in the layout of version 8, which says the same as those before.
type Fetched = Vec<OffsetFetchResponseTopics>;

impl Groups {
    /// Tells how far groups have come. Where nothing was committed the offset is -1, without an error.
    #[must_use]
    pub(crate) fn offset_fetch(
        &self,
        access: &Access,
        version: i16,
        request: OffsetFetchRequest,
    ) -> OffsetFetchResponse {
        let (response, only_stable) = (OffsetFetchResponse::default(), request.require_stable);
        if version >= 8 {
            let mut told = HashSet::new();
            let groups = request.groups.into_iter().filter(|group| told.insert(group.group_id.clone()));
            let groups = groups.map(|group| {
                let wanted = group.topics.map(|topics| {
                    topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
                });
                let answer = OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone());
                let fetched = self.committed(access, &group.group_id, wanted, only_stable);
                let member = group.member_id.as_deref().unwrap_or_default();
                let check =
                    |topics| self.check_fetcher(&group.group_id, member, group.member_epoch).map(|()| topics);
                match fetched.and_then(check) {
                    Ok(topics) => answer.with_topics(topics),
                    Err(error) => answer.with_error_code(error.code()),
                }
            });
            return response.with_groups(groups.collect());
        }
        let wanted: Wanted = request
            .topics
            .map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect());
        match self.committed(access, &request.group_id, wanted.clone(), only_stable) {
            Ok(topics) => response.with_topics(topics.into_iter().map(earlier).collect()),
            Err(error) if version >= 2 => response.with_error_code(error.code()),
            // Version 1 has a place for errors beside each partition only.
            Err(error) => {
                let refused = wanted
                    .unwrap_or_default()
                    .into_iter()
                    .map(|(name, partitions)| earlier(answer(name, partitions, |_| Err(error))));
                response.with_topics(refused.collect())
            }
        }
    }

    /// Tools, and consumers that assign partitions themselves, send no epoch.
    fn check_fetcher(&self, group: &str, member: &str, epoch: i32) -> Result<(), ResponseError> {
        let Some(entry) = self.shared.find(group).filter(|_| epoch >= 0) else { return Ok(()) };
        entry.lock().group.consumer().map_or(Ok(()), |group| group.check_epoch(member, epoch).map(drop))
    }

    fn committed(
        &self,
        access: &Access,
        group: &GroupId,
        wanted: Wanted,
        only_stable: bool,
    ) -> Result<Fetched, ResponseError> {
        self.allowed(access, Operation::Describe, group)?;
        let describes = |topic: &str| access.would_allow(Operation::Describe, Resource::Topic(topic));
        let fetch = |kept: Option<&Kept>| match wanted {
            Some(wanted) => {
                let answers = once_each(wanted).map(|(name, partitions)| {
                    let topic = name.clone();
                    let allowed = access.allows(Operation::Describe, Resource::Topic(&topic));
                    answer(name, partitions, |partition| match allowed {
                        true => kept.map_or(Ok(None), |kept| offset(kept, &topic, partition, only_stable)),
                        false => Err(ResponseError::TopicAuthorizationFailed),
                    })
                });
                answers.collect()
            }
            None => kept.map(|kept| everything(kept, &describes, only_stable)).unwrap_or_default(),
        };
        match self.shared.find(group) {
            Some(entry) => Ok(fetch(Some(&entry.lock()))),
            // It may have been unloaded since the check, and "no offsets" would reset the consumer.
            None => self.shared.check_coordinator(group).map(|()| fetch(None)),
        }
    }
}

/// A consumer that asks for stable offsets retries while a transaction may still change one (KIP-447).
fn offset<'a>(
    kept: &'a Kept,
    topic: &str,
    partition: i32,
    only_stable: bool,
) -> Result<Option<&'a Committed>, ResponseError> {
    match only_stable && kept.pending.contains(topic, partition) {
        true => Err(ResponseError::UnstableOffsetCommit),
        false => Ok(kept.offsets.get(topic, partition)),
    }
}

/// Each partition once, however often it is asked for: an answer may be a thousand times as long as its
/// question.
fn once_each(wanted: Vec<(TopicName, Vec<i32>)>) -> impl Iterator<Item = (TopicName, Vec<i32>)> {
    let mut told = HashSet::new();
    wanted.into_iter().map(move |(name, mut partitions)| {
        partitions.retain(|partition| told.insert((name.clone(), *partition)));
        (name, partitions)
    })
}

/// All that a group has committed, of topics that the client may know of.
fn everything(kept: &Kept, describes: &dyn Fn(&str) -> bool, only_stable: bool) -> Fetched {
    let topics = kept.offsets.topics().filter(|(topic, _)| describes(topic));
    let answers = topics.map(|(topic, partitions)| {
        let name = TopicName(StrBytes::from_string(topic.to_string()));
        answer(name, partitions.keys().copied().collect(), |partition| {
            offset(kept, topic, partition, only_stable)
        })
    });
    answers.collect()
}

fn answer<'a>(
    name: TopicName,
    partitions: Vec<i32>,
    committed: impl Fn(i32) -> Result<Option<&'a Committed>, ResponseError>,
) -> OffsetFetchResponseTopics {
    let partitions = partitions.into_iter().map(|index| {
        let answer = OffsetFetchResponsePartitions::default().with_partition_index(index);
        match committed(index) {
            Ok(Some(committed)) => answer
                .with_committed_offset(committed.offset)
                .with_committed_leader_epoch(committed.leader_epoch)
                .with_metadata(Some(StrBytes::from_string(committed.metadata.clone()))),
            Ok(None) => answer.with_committed_offset(-1),
            Err(error) => answer.with_committed_offset(-1).with_error_code(error.code()),
        }
    });
    OffsetFetchResponseTopics::default().with_name(name).with_partitions(partitions.collect())
}

/// The same in the layout before version 8.
fn earlier(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partitions = topic.partitions.into_iter().map(|partition| {
        OffsetFetchResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_committed_offset(partition.committed_offset)
            .with_committed_leader_epoch(partition.committed_leader_epoch)
            .with_metadata(partition.metadata)
            .with_error_code(partition.error_code)
    });
    OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
}
