//! Finds the replica that serves each partition of a fetch.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::batch::Compression;
use crate::catalog::{Topic, key_of};
use crate::fetch_sessions::{FetchKey, Wanted};
use crate::partition::{FetchOffsets, Follower, Isolation, ReadReplica};
use crate::requests::Call;
use crate::requests::fetch::partition::PartitionFetch;
use crate::security::{Operation, Resource};

/// The first version in which a consumer can read zstd (KIP-110).
const ZSTD_SINCE: i16 = 10;

/// It caches the last topic, so it must not outlive a wait.
pub(super) struct Lookup<'a> {
    call: &'a Call,
    /// The consumer's `client.rack`, or empty.
    rack: &'a str,
    last: Option<(FetchKey, Result<Arc<Topic>, ResponseError>)>,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(call: &'a Call, rack: &'a str) -> Lookup<'a> {
        Lookup { call, rack, last: None }
    }

    fn replica(&mut self, wanted: &Wanted) -> Result<ReadReplica, ResponseError> {
        let (call, rack, key) = (self.call, self.rack, &wanted.key);
        self.last.take_if(|(last, _)| last.id != key.id || last.name != key.name);
        let (_, topic) = self.last.get_or_insert_with(|| (key.clone(), find(call, &key.name, key.id)));
        let topic = topic.as_ref().map_err(|error| *error)?;
        // Any other consumer has outdated metadata, and would stay here if it were served.
        let is_near = || {
            !rack.is_empty()
                && call.broker.topology.node().is_ok_and(|node| node.config().rack.as_deref() == Some(rack))
        };
        let replica = match topic.led(key.index) {
            Ok(leader) => ReadReplica::Leader(leader.clone()),
            Err(error) if is_near() => ReadReplica::Follower(call.follower(topic, key.index).ok_or(error)?),
            Err(error) => return Err(error),
        };
        replica.check_position(wanted.leader_epoch, wanted.offset).map(|()| replica)
    }

    /// The leader, for a consumer that knows it, and so has come here because of a redirect.
    fn known_leader(&self, key: &FetchKey, client_epoch: i32) -> Option<i32> {
        let topology = &self.call.broker.topology;
        let epoch = u32::try_from(client_epoch).ok().filter(|_| !self.rack.is_empty())?;
        let topic = find(self.call, &key.name, key.id).ok()?;
        let replicas = topology.replicas(key_of(&topic, key.index));
        replicas.leader.filter(|leader| replicas.epoch == Some(epoch) && *leader != topology.id())
    }

    /// After `NOT_LEADER_OR_FOLLOWER`, kafka-python stays with a follower until the redirect expires.
    pub(super) fn redirect_to_leader(&self, partition: &mut PartitionFetch) {
        if partition.answer.error == ResponseError::NotLeaderOrFollower.code()
            && let Some(leader) = self.known_leader(&partition.key, partition.leader_epoch)
        {
            (partition.answer.error, partition.extra.preferred_replica) = (0, Some(leader));
            partition.answer.batches.clear();
        }
    }

    pub(super) fn partition(&mut self, wanted: Wanted, isolation: Isolation) -> PartitionFetch {
        let replica = self.replica(&wanted);
        let leader = replica.as_ref().ok().and_then(ReadReplica::leader);
        let redirect = leader.and_then(|it| it.redirect(self.call.session.peer, self.rack, wanted.offset));
        PartitionFetch::new(wanted, replica, redirect, isolation)
    }

    /// None if a fetch would fail, or might be redirected.
    pub(super) fn offsets(&mut self, wanted: &Wanted) -> Option<FetchOffsets> {
        let replica = self.replica(wanted).ok()?;
        let stays = replica.leader().is_none_or(|leader| leader.follower_in(self.rack).is_none());
        replica.fetch_offsets(false).ok().filter(|_| stays)
    }
}

impl Call {
    /// This broker's replica of a partition that it does not lead.
    pub(in crate::requests) fn follower(&self, topic: &Topic, index: i32) -> Option<Arc<Follower>> {
        let (topics, key) = (&self.broker.topics, key_of(topic, index));
        let (node, (_, name)) = (self.broker.topology.node().ok()?, topics.registry.locate(key)?);
        let is_tiered = topic.settings.is_tiered() || topics.registry.has_changed_mode(topic);
        Follower::find(node, &topics.producers, (key, &name), is_tiered).map(Arc::new)
    }
}

fn find(call: &Call, name: &str, id: Uuid) -> Result<Arc<Topic>, ResponseError> {
    let by_id = !id.is_nil();
    let may = |name: &str| call.access.allows(Operation::Read, Resource::Topic(name));
    if !by_id && !may(name) {
        return Err(ResponseError::TopicAuthorizationFailed);
    }
    let topic = if by_id { call.broker.topics.readable_by_id(id) } else { call.broker.topics.readable(name) };
    match topic {
        Some(topic) if !may(&topic.name) => Err(ResponseError::TopicAuthorizationFailed),
        Some(topic)
            if call.version < ZSTD_SINCE
                && matches!(topic.settings.compression(), Some((Compression::Zstd, _))) =>
        {
            Err(ResponseError::UnsupportedCompressionType)
        }
        Some(topic) => Ok(topic),
        None if by_id => Err(ResponseError::UnknownTopicId),
        None => Err(ResponseError::UnknownTopicOrPartition),
    }
}
