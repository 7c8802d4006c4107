//! What planted bugs do, where that takes more than leaving something out.

use thalweg_io::{BLOCK, Backend, Durability, Op};

use crate::append::committer::Committer;
use crate::append::formed::{Formed, InFlight, Writer};
use crate::config::GROUP_OVERHEAD;
use crate::ids::{GroupNumber, WalPosition};
use crate::mailbox::append::AppendError;
use crate::planted::{Planted, planted};
use crate::wal::replica::ReplicaControl;

/// What the write of a group is to be when it completes.
pub(crate) fn group_durability() -> Durability {
    let synced = !planted(Planted::NoSync) && !planted(Planted::SyncBeforeWriteEnds);
    if synced { Durability::Durable } else { Durability::Volatile }
}

/// Whether a control goes into the WAL.
pub(crate) fn is_written(control: &ReplicaControl) -> bool {
    !(planted(Planted::TruncationNotWritten) && matches!(control, ReplicaControl::Truncate { .. }))
}

/// The group that the next one, `number`, says is durable.
pub(crate) fn proven(durable: GroupNumber, number: GroupNumber) -> GroupNumber {
    if planted(Planted::ProofTooEarly) { number } else { durable }
}

impl<B: Backend> Committer<B> {
    /// Takes a group whose write failed for one that did not, or goes on without it. Gives it back when
    /// no bug overlooks it.
    pub(crate) fn overlook(&mut self, formed: Formed) -> Option<Formed> {
        if planted(Planted::FailedWriteAcked) {
            self.flushed(formed);
        } else if planted(Planted::ShardGoesOnAfterFailure) {
            self.core.mailbox.release(formed.budget);
            formed.fail(&AppendError::Closed);
        } else if planted(Planted::FailedSyncRetried) && formed.budget > 0 {
            self.sync_again(formed);
        } else {
            return Some(formed);
        }
        None
    }

    /// Syncs the file, and takes that for the write.
    fn sync_again(&mut self, mut formed: Formed) {
        let file = self.core.state().wal.active.as_ref().map(|active| active.id);
        let Some(file) = file else { return self.flushed(formed) };
        self.core.mailbox.release(std::mem::take(&mut formed.budget));
        let writer = Writer::Shard(self.core.reactor.start(Op::Sync { file }));
        self.in_flight.push_front(InFlight { writer, formed });
    }

    /// Sends the first batch of a joint append as a group of its own.
    pub(crate) fn tear_atomic(&mut self, formed: &Formed) {
        if planted(Planted::JointAppendTorn) && !formed.atomics.is_empty() && self.pipeline.assigned.len() > 1
        {
            let rest = self.pipeline.assigned.split_off(1);
            self.write_group(Formed::default());
            self.reserve_again(formed.bytes_max);
            self.pipeline.assigned = rest;
        }
    }

    /// Makes room in the tail cache for a group more.
    fn reserve_again(&self, bytes: u64) {
        let mut state = self.core.state_mut();
        let state = &mut *state;
        let Some(active) = &state.wal.active else { return };
        let position = WalPosition::new(active.sequence, active.position, state.wal.stride());
        let len = (bytes + GROUP_OVERHEAD) as usize + BLOCK;
        state.cache.reserve(position, len.min(state.cache.chunk_bytes()));
    }
}
