//! What members say between two rebalances: that they live, that they leave, that they may commit.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::machine::{Group, State};

impl Group {
    /// A member lives.
    ///
    /// # Errors
    /// What it has to know: above all `RebalanceInProgress`, upon which it joins again.
    pub(crate) fn heartbeat(
        &mut self,
        now_ms: u64,
        id: &StrBytes,
        instance: Option<&StrBytes>,
        generation: i32,
    ) -> Result<(), ResponseError> {
        self.is_current(id, instance, generation)?;
        self.heard(now_ms, id);
        match self.state {
            State::PreparingRebalance => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// A member leaves, or somebody takes a static member out by its name, with an empty id.
    ///
    /// # Errors
    /// `UnknownMemberId`, `FencedInstanceId`, `CoordinatorNotAvailable`.
    pub(crate) fn leave(
        &mut self,
        now_ms: u64,
        id: &StrBytes,
        instance: Option<&StrBytes>,
    ) -> Result<(), ResponseError> {
        if self.state == State::Dead {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        if id.is_empty() {
            let current = instance.and_then(|instance| self.instances.get(instance)).cloned();
            self.remove(now_ms, &current.ok_or(ResponseError::UnknownMemberId)?);
            return Ok(());
        }
        if self.redeem(id) {
            self.complete_if_joined(now_ms);
            return Ok(());
        }
        self.known(id, instance)?;
        self.remove(now_ms, id);
        Ok(())
    }

    /// Takes a member out: the others need a new generation.
    pub(super) fn remove(&mut self, now_ms: u64, id: &StrBytes) {
        if let Some(mut member) = self.take(id) {
            Group::dismiss(&mut member, ResponseError::UnknownMemberId);
            self.prepare(now_ms);
        }
    }

    /// Whether offsets may be committed, by a member or, with generation -1, by a client that
    /// assigns partitions to itself.
    ///
    /// # Errors
    /// What the client has to know.
    pub(crate) fn may_commit(
        &mut self,
        now_ms: u64,
        id: &StrBytes,
        instance: Option<&StrBytes>,
        generation: i32,
    ) -> Result<(), ResponseError> {
        if self.state == State::Dead {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        // Such a client may still send its `group.instance.id`, or the id it had as a member. While the group
        // has members, only they may commit: they alone know who has which partition.
        if generation < 0 && self.state == State::Empty {
            return Ok(());
        }
        self.is_current(id, instance, generation)?;
        self.heard(now_ms, id);
        match self.state {
            State::CompletingRebalance => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    fn is_current(
        &self,
        id: &StrBytes,
        instance: Option<&StrBytes>,
        generation: i32,
    ) -> Result<(), ResponseError> {
        if self.state == State::Dead {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        self.known(id, instance)?;
        if generation == self.generation { Ok(()) } else { Err(ResponseError::IllegalGeneration) }
    }
}
