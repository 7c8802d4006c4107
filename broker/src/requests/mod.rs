//! What clients ask for: one file per kind of request. A handler takes the request as decoded and gives the
//! response; what is wrong with a part of it stands in that part.

mod authorized;
mod client;
mod configs;
mod create_partitions;
mod create_topics;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_log_dirs;
mod dispatch;
mod fetch;
mod init_producer_id;
mod list_offsets;
mod metadata;
mod offset_for_leader_epoch;
mod produce;
mod refusal;
mod room;

use std::ops::Deref;
use std::sync::Arc;

use kafka_protocol::ResponseError;

pub(crate) use client::{Client, Prepared};

use crate::broker::Broker;
use crate::security::Access;
use crate::server::alarm::SharedAlarm;
use crate::session::Session;
use crate::topics::TopicPartition;

/// Who asks whom: the same for one request after the other.
pub(crate) struct Caller {
    pub broker: Arc<Broker>,
    pub session: Session,
    pub access: Access,
    alarm: SharedAlarm,
}

/// A request's surroundings: its [`Caller`], and its version.
pub(crate) struct Call {
    caller: Arc<Caller>,
    pub version: i16,
}

impl Caller {
    fn new(broker: Arc<Broker>, session: Session) -> Arc<Caller> {
        let access = broker.security.access(&session.principal, session.peer.ip());
        Arc::new(Caller { broker, session, access, alarm: SharedAlarm::new() })
    }
}

impl Deref for Call {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

impl Call {
    /// A topic's partition.
    fn partition(&self, topic: &str, index: i32) -> Result<Arc<TopicPartition>, ResponseError> {
        let topic = self.broker.topics.topic(topic);
        let partition = topic.as_ref().and_then(|topic| topic.partition(index));
        partition.cloned().ok_or(ResponseError::UnknownTopicOrPartition)
    }

    /// Whether the client knows the leader's epoch, if it says one.
    fn check_epoch(&self, known: i32) -> Result<(), ResponseError> {
        match known {
            -1 | metadata::LEADER_EPOCH => Ok(()),
            _ => Err(ResponseError::UnknownLeaderEpoch),
        }
    }
}
