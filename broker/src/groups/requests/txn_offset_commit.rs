//! TxnOffsetCommit, versions 0 to 5.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};

use super::outcome::{PartitionExists, code, partition_check};
use crate::groups::Groups;
use crate::groups::entry::{Kept, Write};
use crate::groups::offsets::Committed;
use crate::groups::table::durable;
use crate::producers::{Origin, Stamp};
use crate::security::{Access, Operation, Resource};

impl Groups {
    /// Stores offsets that count once their transaction commits. `verification` asks its coordinator.
    pub(crate) async fn txn_offset_commit(
        &self,
        access: &Access,
        exists: PartitionExists<'_>,
        request: &TxnOffsetCommitRequest,
        origin: &Origin,
        verification: impl Future<Output = Result<Stamp, ResponseError>>,
    ) -> TxnOffsetCommitResponse {
        let committing = async {
            if !access.allows(Operation::Write, Resource::TransactionalId(&request.transactional_id)) {
                return Err(ResponseError::TransactionalIdAuthorizationFailed);
            }
            let group = &request.group_id;
            self.allowed(access, Operation::Read, group)?;
            let (epoch, stamp) = (self.coordinator_epoch(group)?, verification.await?);
            let begin = |kept: &mut Kept, now_ms| {
                // Another node may have taken the marker meanwhile.
                if self.coordinator_epoch(group)? != epoch {
                    return Err(ResponseError::NotCoordinator);
                }
                check_member(kept, now_ms, request)?;
                let fence = (group.to_string(), request.producer_id.0);
                let passed = self.shared.fences().pass(fence, request.producer_epoch, stamp);
                if passed.is_err() || !kept.pending.connection(request.producer_id.0).advance(origin) {
                    return Err(ResponseError::CoordinatorLoadInProgress);
                }
                let (topics, write) =
                    self.add_pending(kept, self.shared.clock.real_ms(), (access, exists), request);
                Ok((topics, kept.write(write)))
            };
            let (topics, writing) = match request.generation_id_or_member_epoch {
                ..0 => self.shared.visit_or_make(group, begin)??,
                _ => self.shared.visit(group, begin).ok_or(ResponseError::IllegalGeneration)??,
            };
            durable(writing).await.map(|()| topics)
        };
        let refuse = |error| request.topics.iter().map(|topic| respond(topic, |_| Err(error))).collect();
        TxnOffsetCommitResponse::default().with_topics(committing.await.unwrap_or_else(refuse))
    }

    fn add_pending(
        &self,
        kept: &mut Kept,
        now_ms: u64,
        (access, exists): (&Access, PartitionExists<'_>),
        request: &TxnOffsetCommitRequest,
    ) -> (Vec<TxnOffsetCommitResponseTopic>, Write) {
        let (producer, mut added) = (request.producer_id.0, Vec::new());
        let topics = request.topics.iter().map(|topic| {
            let check = partition_check(access, exists, &topic.name);
            let topic_id = self.shared.id_to_store(&request.group_id, &topic.name);
            respond(topic, |partition| {
                check(partition.partition_index)?;
                let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
                if metadata.encode_utf16().count() > self.shared.config().offset_metadata_bytes_max as usize {
                    return Err(ResponseError::OffsetMetadataTooLarge);
                }
                let place = (topic.name.as_str().into(), partition.partition_index);
                let committed = Committed {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: metadata.to_owned(),
                    committed_ms: kept.pending.time_after_others(producer, &place, now_ms),
                    expires_ms: None,
                    topic_id,
                };
                let pending = kept.pending.of(producer, &kept.offsets);
                if !pending.coming().grow(pending.growth(&place, &committed, false)) {
                    return Err(ResponseError::InvalidCommitOffsetSize);
                }
                pending.insert(place.clone(), committed);
                added.push(place);
                Ok(())
            })
        });
        (topics.collect(), Write::Pending(producer, added))
    }
}

/// Fences a member that has lost its partitions (KIP-447). Older clients do not say who they are.
fn check_member(kept: &mut Kept, now_ms: u64, request: &TxnOffsetCommitRequest) -> Result<(), ResponseError> {
    let (member, instance) = (&request.member_id, request.group_instance_id.as_ref());
    if request.generation_id_or_member_epoch < 0 && member.is_empty() && instance.is_none() {
        return Ok(());
    }
    match kept.group.may_commit(now_ms, (member, instance), request.generation_id_or_member_epoch, true) {
        // Producers know only the classic error.
        Err(ResponseError::StaleMemberEpoch) => Err(ResponseError::IllegalGeneration),
        Err(ResponseError::RebalanceInProgress) => Ok(()),
        checked => checked,
    }
}

fn respond(
    topic: &TxnOffsetCommitRequestTopic,
    mut judge: impl FnMut(&TxnOffsetCommitRequestPartition) -> Result<(), ResponseError>,
) -> TxnOffsetCommitResponseTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(code(judge(partition)))
    });
    TxnOffsetCommitResponseTopic::default()
        .with_name(topic.name.clone())
        .with_partitions(partitions.collect())
}
