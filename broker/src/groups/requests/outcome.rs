//! How results become Kafka's error codes, and what they depend on outside of groups.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::GroupId;

use crate::groups::Groups;
use crate::security::{Access, Operation, Resource};

/// Whether a topic has a partition. It is asked while a group is locked: it must answer from memory, and not
/// call groups.
pub(crate) type PartitionExists<'a> = &'a (dyn Fn(&str, i32) -> bool + Sync);

/// The error code of a result; 0 is none.
pub(super) fn code(result: Result<(), ResponseError>) -> i16 {
    result.err().map_or(0, |error| error.code())
}

impl Groups {
    /// Refuses a client that may not do that to a group, or that has come to the wrong node.
    pub(super) fn allowed(
        &self,
        access: &Access,
        operation: Operation,
        group: &GroupId,
    ) -> Result<(), ResponseError> {
        if !access.allows(operation, Resource::Group(group)) {
            return Err(ResponseError::GroupAuthorizationFailed);
        }
        self.shared.check_coordinator(group)
    }

    /// Like [`allowed`](Self::allowed), for requests that also need a group id. The empty id is valid only
    /// for committing and fetching offsets and for describing and deleting groups.
    pub(super) fn allowed_and_named(
        &self,
        access: &Access,
        operation: Operation,
        group: &GroupId,
    ) -> Result<(), ResponseError> {
        self.allowed(access, operation, group)?;
        if group.is_empty() { Err(ResponseError::InvalidGroupId) } else { Ok(()) }
    }
}

/// The check for each partition of `topic` whose offset a client commits or deletes.
pub(super) fn partition_check<'a>(
    access: &Access,
    exists: PartitionExists<'a>,
    topic: &'a str,
) -> impl Fn(i32) -> Result<(), ResponseError> + use<'a> {
    let readable = access.allows(Operation::Read, Resource::Topic(topic));
    move |partition| {
        if !readable {
            return Err(ResponseError::TopicAuthorizationFailed);
        }
        if exists(topic, partition) { Ok(()) } else { Err(ResponseError::UnknownTopicOrPartition) }
    }
}
