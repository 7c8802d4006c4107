//! What clients ask for: one file per kind of request. A handler takes the request as decoded and gives the
//! response; what is wrong with a part of it stands in that part.

mod alter_configs;
mod authorized;
mod client;
mod config_resource;
mod create_partitions;
mod create_topics;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_configs;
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

use std::collections::HashSet;
use std::hash::Hash;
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
}

/// The items that a request names more than once.
fn duplicates<T: Copy + Eq + Hash>(items: impl Iterator<Item = T>) -> HashSet<T> {
    let mut seen = HashSet::new();
    items.filter(|item| !seen.insert(*item)).collect()
}
