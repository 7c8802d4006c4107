//! OffsetCommit, versions 2 to 9. Version 1 arrives here as version 2: see `protocol/legacy.rs`.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};
use tokio::sync::oneshot;

use super::outcome::{PartitionExists, code, partition_check};
use crate::groups::Groups;
use crate::groups::entry::{Kept, Write};
use crate::groups::offsets::Committed;
use crate::groups::table::durable;
use crate::security::{Access, Operation};

/// What is answered once the commits among it are durable.
type Begun = (Vec<OffsetCommitResponseTopic>, Option<oneshot::Receiver<bool>>);

/// Longest that an offset is kept because its client said so, ms, unless all are kept longer. What is there
/// for ever adds up.
const RETENTION_MS_MAX: u64 = 30 * 86_400_000;
/// The first version whose clients understand `STALE_MEMBER_EPOCH`.
const MEMBER_EPOCHS_SINCE: i16 = 9;

impl Groups {
    /// Stores how far a group has come, and responds when that is durable. An old version is refused for the
    /// consumer protocol.
    pub(crate) async fn offset_commit(
        &self,
        access: &Access,
        exists: PartitionExists<'_>,
        version: i16,
        request: OffsetCommitRequest,
    ) -> OffsetCommitResponse {
        if let Err(error) = self.allowed(access, Operation::Read, &request.group_id) {
            let refused = request.topics.iter().map(|topic| answer(topic, |_| Err(error)));
            return OffsetCommitResponse::default().with_topics(refused.collect());
        }
        let begun = self.begin_commit(access, exists, version, &request);
        let (mut topics, wait) = begun.unwrap_or_else(|error| {
            // What is wrong with a partition takes precedence over what is wrong with the group.
            let refused = request.topics.iter().map(|topic| {
                let check = partition_check(access, exists, &topic.name);
                answer(topic, |partition| check(partition.partition_index).and(Err(error)))
            });
            (refused.collect(), None)
        });
        if let Some(wait) = wait
            && let Err(error) = durable(wait).await
        {
            let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
            for partition in partitions.filter(|partition| partition.error_code == 0) {
                partition.error_code = error.code();
            }
        }
        OffsetCommitResponse::default().with_topics(topics)
    }

    fn begin_commit(
        &self,
        access: &Access,
        exists: PartitionExists<'_>,
        version: i16,
        request: &OffsetCommitRequest,
    ) -> Result<Begun, ResponseError> {
        let metadata_max = self.shared.config().offset_metadata_bytes_max as usize;
        let retention_ms_max = self.shared.config().offsets_retention_or_default_ms().max(RETENTION_MS_MAX);
        let retention_ms = u64::try_from(request.retention_time_ms).ok().map(|ms| ms.min(retention_ms_max));
        let generation = request.generation_id_or_member_epoch;
        let real_ms = self.shared.clock.real_ms();
        let begin = |kept: &mut Kept, now_ms: u64| {
            let ids = (&request.member_id, request.group_instance_id.as_ref());
            let member = kept.group.may_commit(now_ms, ids, generation, version >= MEMBER_EPOCHS_SINCE);
            let (mut commits, mut coming) = (Vec::new(), kept.offsets.coming());
            let topics = request.topics.iter().map(|topic| {
                let check = partition_check(access, exists, &topic.name);
                let (topic_id, mut counted) =
                    (self.shared.id_to_store(&request.group_id, &topic.name), false);
                answer(topic, |partition| {
                    // Asked under the group's lock, so that nothing comes after a deleted topic's
                    // offsets are forgotten.
                    check(partition.partition_index)?;
                    member?;
                    // Kafka counts the characters of a Java string, whatever the setting's name says.
                    let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
                    if metadata.encode_utf16().count() > metadata_max {
                        return Err(ResponseError::OffsetMetadataTooLarge);
                    }
                    let place = (topic.name.as_str().into(), partition.partition_index);
                    let committed = Committed { topic_id, ..committed(partition, real_ms, retention_ms) };
                    if !coming.grow(kept.offsets.growth(&place, &committed, counted)) {
                        return Err(ResponseError::InvalidCommitOffsetSize);
                    }
                    counted = true;
                    commits.push((place, committed));
                    Ok(())
                })
            });
            let topics = topics.collect();
            (topics, (!commits.is_empty()).then(|| kept.write(Write::Commit(commits, coming))))
        };
        if generation < 0 {
            return self.shared.visit_or_make(&request.group_id, begin);
        }
        self.shared.visit(&request.group_id, begin).ok_or(ResponseError::IllegalGeneration)
    }
}

fn committed(partition: &OffsetCommitRequestPartition, now_ms: u64, retention_ms: Option<u64>) -> Committed {
    Committed {
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: partition.committed_metadata.as_deref().unwrap_or_default().to_owned(),
        committed_ms: now_ms,
        // Up to version 4 a client may say it; -1 leaves it to the broker.
        expires_ms: retention_ms.map(|kept_ms| now_ms.saturating_add(kept_ms)),
        topic_id: None,
    }
}

fn answer(
    topic: &OffsetCommitRequestTopic,
    mut judge: impl FnMut(&OffsetCommitRequestPartition) -> Result<(), ResponseError>,
) -> OffsetCommitResponseTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        OffsetCommitResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(code(judge(partition)))
    });
    OffsetCommitResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions.collect())
}
