//! Converts a running group from one protocol to the other. Its members keep their ids and partitions.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::classic::copy_protocols;
use super::embedded::{read_assignment, read_subscription};
use super::machine::{ConsumerGroup, PROTOCOL_TYPE, Rejection, check_length};
use super::member::{Member, Profile};
use super::target::Topics;
use crate::groups::group::{self, Group, Joining, Protocol, State};

/// Client-side assignors whose members need nothing from an assignment but its partitions.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

fn not_convertible(reason: &str) -> Rejection {
    let message = format!("the group uses the classic protocol and cannot be converted: {reason}");
    Rejection::new(ResponseError::GroupIdNotFound, message)
}

fn convert(old: &group::Member, group: &Group, topics: &dyn Topics) -> Result<Member, Rejection> {
    let malformed = || not_convertible("a member's subscription or assignment is malformed");
    let subscription = old.protocols.first().and_then(|it| read_subscription(&it.metadata, topics));
    let subscription = subscription.ok_or_else(malformed)?;
    let (assigned, has_user_data) = read_assignment(&old.assignment, topics).ok_or_else(malformed)?;
    if has_user_data && !group.protocol().is_some_and(|name| STANDARD_ASSIGNORS.contains(&name.as_str())) {
        return Err(not_convertible("its custom assignor sends data to the members"));
    }
    let profile = Profile {
        id: old.id.to_string(),
        instance: old.instance_id.as_deref().map(str::to_owned),
        rack: subscription.rack,
        client_id: old.client_id.to_string(),
        client_host: old.client_host.to_string(),
        session_timeout_ms: old.session_timeout_ms,
        rebalance_timeout_ms: old.rebalance_timeout_ms,
        topics: subscription.topics,
        protocols: copy_protocols(&old.protocols),
        ..Profile::default()
    };
    check_length(&profile)?;
    Ok(Member {
        profile,
        epoch: group.generation(),
        // In the middle of a cooperative rebalance, a member still has what it had when it joined.
        revoking: subscription.owned.difference(&assigned).copied().collect(),
        target: assigned.clone(),
        assigned,
        is_unsaved: true,
        ..Member::default()
    })
}

impl ConsumerGroup {
    /// The successor of a classic group. If there is one, the members that wait are told to join again.
    pub(crate) fn from_classic(
        classic: &mut Group,
        now_ms: u64,
        topics: &dyn Topics,
    ) -> Result<ConsumerGroup, Rejection> {
        if classic.members().len() > 0 && classic.protocol_type() != Some(&PROTOCOL_TYPE) {
            return Err(not_convertible("its members are not consumers"));
        }
        let (limits, held) = classic.resources();
        let mut group = ConsumerGroup::new(limits, held, classic.generation(), now_ms);
        // A member without a generation has no partitions, and may not know its id.
        for (slot, old) in (0..).zip(classic.members().filter(|member| member.has_generation())) {
            group.insert(slot, convert(old, classic, topics)?);
            group.renew(now_ms, slot, false);
        }
        if !group.is_empty() {
            group.next_epoch();
        }
        group.load_topics(topics)?;
        group.is_unsaved = true;
        classic.dismiss_waiting();
        Ok(group)
    }

    /// Whether only classic members are left, and each has its share. They then have the same generation, so
    /// that none is fenced by the conversion.
    pub(crate) fn is_ready_for_classic(&self) -> bool {
        let is_ready = |member: &Member| member.profile.is_classic() && member.rebalance_ends_ms.is_none();
        self.members().all(is_ready) && self.state().0 == State::Stable
    }

    /// What remains of the group when it is deleted or unloaded.
    pub(crate) fn to_dead(&self, now_ms: u64) -> Group {
        let mut group = Group::with_share(self.limits, self.held.another(), now_ms);
        group.kill(now_ms);
        group
    }

    /// The classic group that succeeds this one, which has no other members than classic ones.
    pub(crate) fn to_classic(&self, now_ms: u64, topics: &dyn Topics) -> Group {
        let text = |text: &String| StrBytes::from_string(text.clone());
        let members = self.members().map(|member| {
            let profile = &member.profile;
            let protocols = profile.protocols.iter();
            let protocols =
                protocols.map(|it| Protocol { name: text(&it.name), metadata: it.metadata.clone() });
            let joining = Joining {
                member_id: text(&profile.id),
                fresh_id: StrBytes::default(),
                instance_id: profile.instance.as_ref().map(text),
                client_id: text(&profile.client_id),
                client_host: text(&profile.client_host),
                session_timeout_ms: profile.session_timeout_ms,
                rebalance_timeout_ms: profile.rebalance_timeout_ms,
                protocol_type: PROTOCOL_TYPE.clone(),
                protocols: protocols.collect(),
                id_required: false,
                may_skip_assignment: false,
            };
            (joining, member.classic_assignment(topics))
        });
        let mut group = Group::with_share(self.limits, self.held.another(), now_ms);
        group.adopt(now_ms, PROTOCOL_TYPE.clone(), self.epoch, members);
        group
    }
}
