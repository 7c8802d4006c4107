//! SyncGroup: the leader sends the assignment, and each member receives its share once that is durable.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::machine::{Group, State};
use super::member::{Refused, SyncCaller, Synced, Syncing};

impl Group {
    /// Handles a member's SyncGroup. The response may wait for the leader's assignment.
    pub(crate) fn sync(&mut self, now_ms: u64, syncing: Syncing, caller: SyncCaller) {
        if let Err(error) = self.may_sync(&syncing) {
            let _ = caller.send(Err(error));
            return;
        }
        self.heard(now_ms, &syncing.member_id);
        let (protocol_type, protocol) = (self.protocol_type.clone(), self.protocol.clone());
        let Some(member) = self.members.get_mut(&syncing.member_id) else { return };
        if self.state == State::Stable {
            member.owes_sync = false;
            let assignment = member.assignment.clone();
            let _ = caller.send(Ok(Synced { protocol_type, protocol, assignment }));
            return;
        }
        let leads = self.leader.as_ref() == Some(&syncing.member_id);
        if leads
            && self.assigned_by.is_none()
            && let Err(error) = self.assign(&syncing)
        {
            // Only the leader gets the error. The sync timeout removes it unless it retries in time.
            let _ = caller.send(Err(error));
            return;
        }
        let Some(member) = self.members.get_mut(&syncing.member_id) else { return };
        member.owes_sync = false;
        if let Some(before) = member.syncing.replace(caller) {
            let _ = before.send(Err(ResponseError::RebalanceInProgress));
        }
    }

    fn may_sync(&self, syncing: &Syncing) -> Result<(), ResponseError> {
        if self.state == State::Dead {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        self.known(&syncing.member_id, syncing.instance_id.as_ref())?;
        if syncing.generation != self.generation {
            return Err(ResponseError::IllegalGeneration);
        }
        let differs = |said: &Option<StrBytes>, is: &Option<StrBytes>| said.is_some() && said != is;
        if differs(&syncing.protocol_type, &self.protocol_type) || differs(&syncing.protocol, &self.protocol)
        {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        match self.state {
            State::PreparingRebalance => Err(ResponseError::RebalanceInProgress),
            State::Empty => Err(ResponseError::UnknownMemberId),
            _ => Ok(()),
        }
    }

    /// Takes the leader's assignment, to be saved, if there is room for it.
    fn assign(&mut self, syncing: &Syncing) -> Result<(), ResponseError> {
        let before: u64 = self.members.values().map(|member| member.assignment.len() as u64).sum();
        let bytes: u64 = syncing.assignments.iter().map(|(_, assignment)| assignment.len() as u64).sum();
        self.may_hold(bytes.saturating_sub(before)).map_err(|error| match error {
            ResponseError::GroupMaxSizeReached => ResponseError::PolicyViolation,
            full => full,
        })?;
        for member in self.members.values_mut() {
            member.assign(Bytes::new(), &mut self.held);
        }
        for (id, assignment) in &syncing.assignments {
            if let Some(member) = self.members.get_mut(id) {
                member.assign(Bytes::copy_from_slice(assignment), &mut self.held);
            }
        }
        self.assigned_by = Some(self.saves + 1);
        self.unsaved = true;
        Ok(())
    }

    /// A [`Save`](super::Save) is durable, with all before it, or has failed: those who waited for it get
    /// their answers.
    pub(crate) fn saved(&mut self, now_ms: u64, number: u64, durable: bool) {
        let waiting = std::mem::take(&mut self.unsaved_joins);
        for (by, caller, joined) in waiting {
            if by > number {
                self.unsaved_joins.push((by, caller, joined));
                continue;
            }
            let refused = Refused {
                error: ResponseError::CoordinatorNotAvailable,
                member_id: joined.member_id.clone(),
            };
            let _ = caller.send(if durable { Ok(joined) } else { Err(refused) });
        }
        if self.state != State::CompletingRebalance || self.assigned_by.is_none_or(|by| by > number) {
            return;
        }
        if !durable {
            self.withdraw(now_ms, ResponseError::CoordinatorNotAvailable);
            return self.prepare(now_ms);
        }
        self.assigned_by = None;
        self.enter(State::Stable, now_ms);
        for member in self.members.values_mut() {
            if let Some(caller) = member.syncing.take() {
                let (protocol_type, protocol) = (self.protocol_type.clone(), self.protocol.clone());
                let assignment = member.assignment.clone();
                let _ = caller.send(Ok(Synced { protocol_type, protocol, assignment }));
                member.deadline_ms = now_ms.saturating_add(member.session_timeout_ms);
                self.wake_ms = self.wake_ms.min(member.deadline_ms);
            }
        }
    }
}
