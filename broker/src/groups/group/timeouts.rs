//! What happens because nothing happened.

use kafka_protocol::protocol::StrBytes;

use super::machine::{Group, State};

impl Group {
    /// Does what is due, and finds the next deadline.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        if now_ms < self.wake_ms {
            return;
        }
        let unused = self.pending.iter().filter(|(_, until_ms)| **until_ms <= now_ms);
        let unused: Vec<StrBytes> = unused.map(|(id, _)| id.clone()).collect();
        for id in &unused {
            self.redeem(id);
        }
        if !unused.is_empty() {
            self.complete_if_joined(now_ms);
        }
        let silent =
            self.members.values().filter(|member| member.expires_ms().is_some_and(|at| at <= now_ms));
        let silent: Vec<StrBytes> = silent.map(|member| member.id.clone()).collect();
        for id in silent {
            self.remove(now_ms, &id);
        }
        if self.phase_ends_ms.is_some_and(|end_ms| end_ms <= now_ms) {
            match self.state {
                State::PreparingRebalance => self.joining_ends(now_ms),
                _ => self.syncing_ends(now_ms),
            }
        }
        self.wake_ms = self.first_deadline_ms();
    }

    /// At the sync timeout, removes the members that still owe a SyncGroup, such as a stuck leader.
    fn syncing_ends(&mut self, now_ms: u64) {
        self.phase_ends_ms = None;
        let late = self.members.values().filter(|member| member.owes_sync);
        let late: Vec<StrBytes> = late.map(|member| member.id.clone()).collect();
        for id in late {
            self.remove(now_ms, &id);
        }
    }

    fn first_deadline_ms(&self) -> u64 {
        let members = self.members.values().filter_map(|member| member.expires_ms());
        let all = members.chain(self.pending.values().copied()).chain(self.phase_ends_ms);
        all.min().unwrap_or(u64::MAX)
    }
}
