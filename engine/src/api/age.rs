//! What tiered storage needs to expire and compact records by the same rules as the log.

use crate::api::log::Log;
use crate::config::memory::Memory;
use crate::config::{PartitionConfig, Retention};
use crate::ids::Offset;
use crate::mailbox::clock::{Belief, ClockGuard};
use crate::maintain::expire::ExpiryScan;
use crate::maintain::scan::KeyScan;
use crate::record::{AgeRule, StateSnapshot};

impl Log {
    /// The rule that determines the age of records in the partition `name`.
    #[doc(hidden)]
    #[must_use]
    pub fn age_rule(&self, name: &str, config: &PartitionConfig) -> AgeRule {
        let is_topic = self.format().is_some_and(|it| it.counts_arrival) && self.has_derived_state(name);
        AgeRule::of(is_topic, config.expire_by_timestamp)
    }

    /// That of the first shard, unless the log was given a clock.
    pub(super) fn clock_guard(&self) -> Option<&ClockGuard> {
        self.links().first()?.mailbox.clock_guard.get()
    }

    /// The time by which records with this retention expire, when the [clock](Self::clock) allows `now_ms`.
    #[doc(hidden)]
    #[must_use]
    pub fn expiry_ms(&self, retention: &Retention, now_ms: i64) -> i64 {
        self.clock_guard().map_or(now_ms, |guard| guard.jump().discount(retention, now_ms))
    }

    /// What the clock must remember, for the owner of a log in memory to store.
    #[doc(hidden)]
    #[must_use]
    pub fn clock_state(&self) -> Option<Vec<u8>> {
        Some(self.clock_guard()?.belief().encode())
    }

    /// Continues from an earlier process's [`clock_state`](Self::clock_state). Without a valid one, the
    /// host's clock is in doubt.
    #[doc(hidden)]
    pub fn resume_clock(&self, state: &[u8]) {
        if let Some(guard) = self.clock_guard() {
            guard.resume(Belief::decode(state).unwrap_or_default());
        }
    }

    /// Starts a compaction of batches that are kept outside this log, and have its format.
    #[doc(hidden)]
    #[must_use]
    pub fn key_scan(&self) -> KeyScan {
        KeyScan::new(self.format().cloned(), Memory::limit().keys_max(1))
    }

    /// Starts a search for the batches that are older than `before_ms`, at the start of a partition.
    #[doc(hidden)]
    #[must_use]
    pub fn expiry_scan(&self, rule: AgeRule, before_ms: i64) -> ExpiryScan {
        ExpiryScan::new(self.format().cloned(), rule, before_ms, self.clock().now_ms())
    }

    /// As [`DerivedState::first_open`](crate::DerivedState::first_open), for a snapshot.
    #[doc(hidden)]
    #[must_use]
    pub fn first_open_in(&self, snapshot: &StateSnapshot) -> Option<Offset> {
        self.format()?.first_open_in?(snapshot)
    }
}
