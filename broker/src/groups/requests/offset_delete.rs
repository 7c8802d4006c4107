//! OffsetDelete, version 0.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};
use tokio::sync::oneshot;

use super::outcome::{PartitionExists, code, partition_check};
use crate::groups::Groups;
use crate::groups::consumer::Topics;
use crate::groups::entry::{Forget, Kept, Write};
use crate::groups::group::State;
use crate::groups::table::durable;
use crate::security::{Access, Operation};

/// What is answered once the deletions among it are durable.
type Begun = (Vec<OffsetDeleteResponseTopic>, Option<oneshot::Receiver<bool>>);

impl Groups {
    /// Forgets committed offsets of topics that the group does not read just now (KIP-496). Answered when
    /// that is durable.
    pub(crate) async fn offset_delete(
        &self,
        access: &Access,
        exists: PartitionExists<'_>,
        request: OffsetDeleteRequest,
    ) -> OffsetDeleteResponse {
        let begun = self.allowed_and_named(access, Operation::Delete, &request.group_id).and_then(|()| {
            let begin =
                |kept: &mut Kept, _| begin(kept, self.shared.topics(), access, exists, &request.topics);
            self.shared.visit(&request.group_id, begin).unwrap_or(Err(ResponseError::GroupIdNotFound))
        });
        let response = OffsetDeleteResponse::default();
        let (topics, wait) = match begun {
            Ok(begun) => begun,
            Err(error) => return response.with_error_code(error.code()),
        };
        if let Some(wait) = wait
            && let Err(error) = durable(wait).await
        {
            return response.with_error_code(error.code());
        }
        response.with_topics(topics)
    }
}

fn begin(
    kept: &mut Kept,
    known: &dyn Topics,
    access: &Access,
    exists: PartitionExists<'_>,
    topics: &[OffsetDeleteRequestTopic],
) -> Result<Begun, ResponseError> {
    let consumers = kept.group.protocol_type().is_some_and(|kind| kind.as_str() == "consumer");
    if kept.group.state() != State::Empty && !consumers {
        return Err(ResponseError::NonEmptyGroup);
    }
    let in_use = kept.group.reads(known, topics.iter().map(|topic| topic.name.as_str()));
    let mut deleted = Vec::new();
    let answers = topics.iter().map(|topic| {
        let check = partition_check(access, exists, &topic.name);
        let in_use = in_use.contains(topic.name.as_str());
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let result = check(index).and_then(|()| {
                if in_use {
                    return Err(ResponseError::GroupSubscribedToTopic);
                }
                deleted.push((topic.name.as_str().into(), index));
                Ok(())
            });
            OffsetDeleteResponsePartition::default().with_partition_index(index).with_error_code(code(result))
        });
        let partitions = partitions.collect();
        OffsetDeleteResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions)
    });
    let answers = answers.collect();
    let wait = (!deleted.is_empty()).then(|| kept.write(Write::Forget(Forget::Partitions(deleted))));
    Ok((answers, wait))
}
