//! The classic side of a group's conversion to or from the consumer protocol.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::machine::{Group, State};
use super::member::{Joining, Member, Refused};
use crate::config::GroupsConfig;
use crate::groups::memory::Share;

impl Member {
    pub(crate) fn has_generation(&self) -> bool {
        !self.new
    }
}

impl Group {
    /// The limits and the memory for a group that takes this one's place.
    pub(crate) fn resources(&self) -> (GroupsConfig, Share) {
        (self.limits, self.held.another())
    }

    /// Tells every member that waits for a response to join again.
    pub(crate) fn dismiss_waiting(&mut self) {
        let error = ResponseError::RebalanceInProgress;
        self.members.values_mut().for_each(|member| Group::dismiss(member, error));
        self.waiting = 0;
        for (_, caller, joined) in self.unsaved_joins.drain(..) {
            let _ = caller.send(Err(Refused { error, member_id: joined.member_id }));
        }
    }

    /// Takes over members with their assignments. They must rebalance, because only a leader that knows its
    /// role watches the topics for changes.
    pub(crate) fn adopt(
        &mut self,
        now_ms: u64,
        protocol_type: StrBytes,
        generation: i32,
        members: impl Iterator<Item = (Joining, Bytes)>,
    ) {
        (self.protocol_type, self.generation, self.unsaved) = (Some(protocol_type), generation, true);
        for (joining, assignment) in members {
            self.insert(Member {
                assignment,
                new: false,
                ..Member::new(joining.member_id.clone(), &joining)
            });
            self.heard(now_ms, &joining.member_id);
        }
        if !self.members.is_empty() {
            self.protocol = self.vote();
            self.enter(State::Stable, now_ms);
            self.prepare(now_ms);
        }
    }
}
