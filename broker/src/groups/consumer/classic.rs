//! Classic members in a group of the consumer protocol.
//!
//! The coordinator assigns, so none of them is the leader and no request waits for other members. A member's
//! generation is its epoch. It reconciles in JoinGroup, and a heartbeat tells it when to send one.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::embedded::{Subscription, read_subscription, write_assignment};
use super::machine::{ConsumerGroup, PROTOCOL_TYPE, Slot};
use super::member::{ClassicProtocol, Member, Profile};
use super::target::Topics;
use crate::groups::group::{Joined, Joining, Protocol, Refused, Synced, Syncing, owned};

/// Copies protocols out of their request. One that is named twice counts once.
pub(super) fn copy_protocols(protocols: &[Protocol]) -> Vec<ClassicProtocol> {
    let mut copies = Vec::<ClassicProtocol>::new();
    for Protocol { name, metadata } in protocols {
        if copies.iter().all(|copy| copy.name != name.as_str()) {
            copies
                .push(ClassicProtocol { name: name.to_string(), metadata: Bytes::copy_from_slice(metadata) });
        }
    }
    copies
}

impl Member {
    fn protocol(&self) -> Option<StrBytes> {
        self.profile.protocols.first().map(|protocol| StrBytes::from_string(protocol.name.clone()))
    }

    pub(super) fn classic_assignment(&self, topics: &dyn Topics) -> Bytes {
        let subscription = self.profile.protocols.first().map_or(&[][..], |protocol| &protocol.metadata);
        write_assignment(subscription, &self.assigned, topics)
    }
}

impl ConsumerGroup {
    pub(crate) fn classic_join(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        joining: &Joining,
    ) -> Result<Joined, Refused> {
        let refused = |error| Refused { error, member_id: joining.member_id.clone() };
        let subscription = self.read_join(topics, joining).map_err(refused)?;
        let is_new = joining.member_id.is_empty();
        let instance = joining.instance_id.as_deref();
        if is_new && joining.id_required && instance.is_none() {
            let member_id = joining.fresh_id.clone();
            return Err(Refused { error: ResponseError::MemberIdRequired, member_id });
        }
        if !is_new && instance.is_some() {
            self.find(&joining.member_id, instance).map_err(refused)?;
        }
        let id = if is_new { &joining.fresh_id } else { &joining.member_id };
        let profile = Profile {
            id: id.to_string(),
            instance: instance.map(str::to_owned),
            rack: subscription.rack,
            client_id: joining.client_id.to_string(),
            client_host: joining.client_host.to_string(),
            session_timeout_ms: joining.session_timeout_ms,
            rebalance_timeout_ms: joining.rebalance_timeout_ms,
            topics: subscription.topics,
            protocols: copy_protocols(&joining.protocols),
            ..Profile::default()
        };
        let slot = self.slot_for(&profile).and_then(|it| self.admit(now_ms, topics, it, (profile, None)));
        let slot = slot.map_err(|rejection| refused(rejection.error))?;
        self.update_target(now_ms, topics);
        self.reconcile(slot, Some(&Vec::from_iter(subscription.owned)), true);
        // The time for its SyncGroup starts now.
        self.members.entry(slot).and_modify(|member| member.rebalance_ends_ms = None);
        self.renew(now_ms, slot, true);
        self.classic_generation(id).map_err(refused)
    }

    /// The classic members must have a protocol in common, in case the group becomes classic again.
    fn read_join(&self, topics: &dyn Topics, joining: &Joining) -> Result<Subscription, ResponseError> {
        let is_common = |wanted: &Protocol| {
            let mut classic = self.members().map(|member| &member.profile).filter(|it| it.is_classic());
            classic.all(|profile| profile.protocols.iter().any(|it| it.name == wanted.name.as_str()))
        };
        let fits = joining.protocol_type == PROTOCOL_TYPE && joining.protocols.iter().any(is_common);
        let first = joining.protocols.first().filter(|_| fits);
        let subscription = first.and_then(|protocol| read_subscription(&protocol.metadata, topics));
        subscription.ok_or(ResponseError::InconsistentGroupProtocol)
    }

    /// The response to a member's last JoinGroup.
    pub(crate) fn classic_generation(&self, id: &str) -> Result<Joined, ResponseError> {
        let (_, member) = self.find_classic(id, None)?;
        Ok(Joined {
            member_id: StrBytes::from_string(id.to_owned()),
            generation: member.epoch,
            protocol_type: Some(PROTOCOL_TYPE.clone()),
            protocol: member.protocol(),
            leader: StrBytes::default(),
            members: Vec::new(),
            skip_assignment: false,
        })
    }

    pub(crate) fn classic_sync(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        syncing: &Syncing,
    ) -> Result<Synced, ResponseError> {
        let (slot, member) = self.find_classic(&syncing.member_id, syncing.instance_id.as_deref())?;
        if syncing.generation != member.epoch {
            return Err(ResponseError::IllegalGeneration);
        }
        // A member that joined before the group was converted knows the protocol that was chosen then.
        let offers = |name: &StrBytes| member.profile.protocols.iter().any(|it| it.name == name.as_str());
        let is_consumer = syncing.protocol_type.as_ref().is_none_or(|it| *it == PROTOCOL_TYPE);
        if !is_consumer || !syncing.protocol.as_ref().is_none_or(offers) {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        if member.epoch != self.target_epoch && member.revoking.is_empty() {
            self.renew(now_ms, slot, true);
            return Err(ResponseError::RebalanceInProgress);
        }
        let synced = Synced {
            protocol_type: Some(PROTOCOL_TYPE.clone()),
            protocol: syncing.protocol.as_ref().map(owned).or_else(|| member.protocol()),
            assignment: member.classic_assignment(topics),
        };
        self.members.entry(slot).and_modify(|member| member.rebalance_ends_ms = None);
        self.renew(now_ms, slot, false);
        Ok(synced)
    }

    pub(crate) fn classic_heartbeat(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        (id, instance): (&str, Option<&str>),
        generation: i32,
    ) -> Result<(), ResponseError> {
        if self.find_classic(id, instance)?.1.epoch != generation {
            return Err(ResponseError::IllegalGeneration);
        }
        self.update_target(now_ms, topics);
        let (slot, member) = self.find_classic(id, instance)?;
        // It waits until all its new partitions are free, because each JoinGroup may stop its consumption.
        let can_finish = || member.target.difference(&member.assigned).all(|it| self.holders.is_free(it));
        let must_join = member.epoch != self.target_epoch
            || !member.revoking.is_empty()
            || (!member.is_reconciled(self.target_epoch) && can_finish());
        self.renew(now_ms, slot, must_join);
        if must_join { Err(ResponseError::RebalanceInProgress) } else { Ok(()) }
    }

    /// A member leaves, or a tool removes one of either protocol. With an empty id, the instance counts.
    pub(crate) fn classic_leave(
        &mut self,
        now_ms: u64,
        id: &str,
        instance: Option<&str>,
    ) -> Result<(), ResponseError> {
        let slot = match instance.filter(|_| id.is_empty()) {
            Some(instance) => *self.instances.get(instance).ok_or(ResponseError::UnknownMemberId)?,
            None => self.find(id, instance)?.0,
        };
        self.remove(now_ms, slot);
        Ok(())
    }

    fn find_classic(&self, id: &str, instance: Option<&str>) -> Result<(Slot, &Member), ResponseError> {
        let found = self.find(id, instance)?;
        if found.1.profile.is_classic() { Ok(found) } else { Err(ResponseError::UnknownMemberId) }
    }
}
