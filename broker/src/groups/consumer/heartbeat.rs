//! The one request with which a member joins, reconciles and leaves.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;

use super::assignor::Assignor;
use super::machine::{ConsumerGroup, Rejection, Slot};
use super::member::{Member, Partition, Partitions, Profile};
use super::pattern::{Matches, Pattern};
use super::target::Topics;

/// The epoch with which a static member stops but keeps its partitions. With -1 a member leaves.
pub(crate) const LEAVE_STATIC: i32 = -2;

/// A validated heartbeat. An optional field is absent if it has not changed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heartbeat {
    pub(crate) member_id: String,
    /// 0 to join, and negative to leave.
    pub(crate) epoch: i32,
    pub(crate) instance: Option<String>,
    pub(crate) rack: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) session_timeout_ms: u64,
    pub(crate) rebalance_timeout_ms: Option<u64>,
    pub(crate) topics: Option<BTreeSet<String>>,
    /// `Some(None)` ends a subscription by pattern.
    pub(crate) pattern: Option<Option<Pattern>>,
    /// What the member's pattern matches, if that was due to be renewed.
    pub(crate) matches: Option<Matches>,
    pub(crate) assignor: Option<Assignor>,
    pub(crate) owned: Option<Vec<Partition>>,
}

/// What a member is told, once the group's changes are durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) epoch: i32,
    /// Absent if the member knows it.
    pub(crate) assignment: Option<Partitions>,
    /// It waits for a target, or for partitions that others still hold.
    pub(crate) is_waiting: bool,
}

impl Heartbeat {
    fn changes(&self, old: &Profile) -> bool {
        (self.rack.is_some() && self.rack != old.rack)
            || (self.assignor.is_some() && self.assignor != old.assignor)
            || self.rebalance_timeout_ms.is_some_and(|it| it != old.rebalance_timeout_ms)
            || self.topics.as_ref().is_some_and(|it| *it != old.topics)
            || self.pattern.as_ref().is_some_and(|it| *it != old.pattern)
            || self.client_id != old.client_id
            || self.client_host != old.client_host
            || self.session_timeout_ms != old.session_timeout_ms
    }

    fn apply_to(&self, old: Profile) -> Profile {
        Profile {
            id: self.member_id.clone(),
            instance: self.instance.clone().or(old.instance),
            rack: self.rack.clone().or(old.rack),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            session_timeout_ms: self.session_timeout_ms,
            rebalance_timeout_ms: self.rebalance_timeout_ms.unwrap_or(old.rebalance_timeout_ms),
            topics: self.topics.clone().unwrap_or(old.topics),
            pattern: self.pattern.clone().unwrap_or(old.pattern),
            assignor: self.assignor.or(old.assignor),
            protocols: Vec::new(),
        }
    }

    /// The member's previous epoch also passes, if the member only missed a response.
    fn check_epoch(&self, member: &Member) -> Result<(), Rejection> {
        let holds = |it: &Partition| member.assigned.contains(it) || member.revoking.contains(it);
        let has_missed_one = self.epoch == member.previous_epoch
            && self.owned.as_ref().is_some_and(|owned| owned.iter().all(holds));
        if !member.is_away && (self.epoch == member.epoch || has_missed_one) {
            return Ok(());
        }
        let message = format!("epoch {} is not the member's: give up all partitions and rejoin", self.epoch);
        Err(Rejection::new(ResponseError::FencedMemberEpoch, message))
    }
}

impl ConsumerGroup {
    pub(crate) fn heartbeat(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        mut heartbeat: Heartbeat,
    ) -> Result<Reply, Rejection> {
        if heartbeat.epoch < 0 {
            return self.leave(now_ms, &heartbeat);
        }
        let slot = self.update_member(now_ms, topics, &mut heartbeat)?;
        self.update_target(now_ms, topics);
        let epoch_before = self.members.get(&slot).map_or(0, |member| member.epoch);
        let has_changed = self.reconcile(slot, heartbeat.owned.as_deref(), heartbeat.epoch == 0);
        let member = self.members.get_mut(&slot).ok_or(ResponseError::UnknownMemberId)?;
        if member.epoch != epoch_before {
            member.previous_epoch = heartbeat.epoch;
        }
        // A client sends every field after an error or a timeout, when it may have missed its assignment.
        let is_full = heartbeat.rebalance_timeout_ms.is_some() && heartbeat.owned.is_some();
        let has_missed_one = heartbeat.epoch != epoch_before;
        let is_revoking = !member.revoking.is_empty();
        let is_settled = member.is_reconciled(self.target_epoch) && self.epoch == self.target_epoch;
        let reply = Reply {
            epoch: member.epoch,
            assignment: (has_changed || is_full || has_missed_one).then(|| member.assigned.clone()),
            is_waiting: !is_revoking && !is_settled,
        };
        self.renew(now_ms, slot, is_revoking);
        Ok(reply)
    }

    fn update_member(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        heartbeat: &mut Heartbeat,
    ) -> Result<Slot, Rejection> {
        let matches = heartbeat.matches.take();
        if heartbeat.epoch == 0 {
            let profile = heartbeat.apply_to(Profile::default());
            let slot = self.admit(now_ms, topics, self.slot_for(&profile)?, (profile, matches))?;
            self.members.entry(slot).and_modify(|member| member.rebalance_ends_ms = None);
            return Ok(slot);
        }
        let (slot, member) = self.find(&heartbeat.member_id, heartbeat.instance.as_deref())?;
        if member.profile.is_classic() {
            return Err(ResponseError::UnknownMemberId.into());
        }
        heartbeat.check_epoch(member)?;
        if heartbeat.changes(&member.profile) {
            let profile = heartbeat.apply_to(member.profile.clone());
            return self.admit(now_ms, topics, Some(slot), (profile, matches));
        }
        if let Some((matches, pattern)) = matches.and_then(|it| Some((it, member.profile.pattern.clone()?)))
            && let Err(rejection) = self.set_matches(pattern, matches)
        {
            self.report_limit(&rejection);
        }
        Ok(slot)
    }

    fn leave(&mut self, now_ms: u64, heartbeat: &Heartbeat) -> Result<Reply, Rejection> {
        let (slot, _) = self.find(&heartbeat.member_id, heartbeat.instance.as_deref())?;
        match self.members.get_mut(&slot).filter(|_| heartbeat.epoch == LEAVE_STATIC) {
            Some(member) => {
                self.holders.release(&std::mem::take(&mut member.revoking));
                (member.is_away, member.rebalance_ends_ms) = (true, None);
                (member.is_unsaved, self.is_unsaved) = (true, true);
            }
            None => self.remove(now_ms, slot),
        }
        Ok(Reply { epoch: heartbeat.epoch, assignment: None, is_waiting: false })
    }
}
