//! What tiered storage needs to expire and compact records by the same rules as the log.

use crate::api::log::Log;
use crate::clock::{Belief, ClockGuard};
use crate::config::memory::Memory;
use crate::config::{PartitionSettings, Retention};
use crate::ids::Offset;
use crate::maintain::expire::ExpiryScan;
use crate::maintain::scan::KeyScan;
use crate::record::{AgeRule, StateSnapshot};

/// The rules of a [`Log`] for the age of records.
pub trait AgeExt {
    /// The rule that determines the age of records in the partition `name`.
    #[must_use]
    fn age_rule(&self, name: &str, config: &PartitionSettings) -> AgeRule;

    /// Whether a derived state [is announced](crate::internal::OpaqueFormat::with_derived_state) for
    /// partitions of this name.
    #[must_use]
    fn has_derived_state(&self, name: &str) -> bool;

    /// The time by which records with this retention expire, when the [clock](Log::clock) allows `now_ms`.
    #[must_use]
    fn expiry_ms(&self, retention: &Retention, now_ms: i64) -> i64;

    /// The guard that the log was [opened with](crate::internal::with_clock), which its owner checks.
    #[must_use]
    fn shared_clock(&self) -> Option<&ClockGuard>;

    /// The guard of the log's clock, whose [belief](ClockGuard::belief) the owner of a log in memory stores.
    #[must_use]
    fn guard_of_clock(&self) -> Option<&ClockGuard>;

    /// Continues from an earlier process's encoded belief. Without a valid one, the host's clock is in doubt.
    fn resume_clock(&self, state: &[u8]);

    /// Starts a compaction of batches that are kept outside this log, and have its format. Those
    /// before `new_from` are compacted already.
    #[must_use]
    fn key_scan(&self, new_from: Offset) -> KeyScan;

    /// Starts a search for the batches that are older than `before_ms`, at the start of a partition.
    #[must_use]
    fn expiry_scan(&self, rule: AgeRule, before_ms: i64) -> ExpiryScan;

    /// As [`DerivedState::first_open`](crate::internal::DerivedState::first_open), for a snapshot.
    #[must_use]
    fn first_open_in(&self, snapshot: &StateSnapshot) -> Option<Offset>;
}

impl AgeExt for Log {
    fn age_rule(&self, name: &str, config: &PartitionSettings) -> AgeRule {
        AgeRule::of(self.has_derived_state(name), config.expire_by_timestamp)
    }

    fn has_derived_state(&self, name: &str) -> bool {
        let prefix = self.format().and_then(|format| format.derived_prefix);
        prefix.is_some_and(|prefix| name.starts_with(prefix))
    }

    fn expiry_ms(&self, retention: &Retention, now_ms: i64) -> i64 {
        self.clock_guard().map_or(now_ms, |guard| guard.jump().discount(retention.age_max_ms, now_ms))
    }

    fn shared_clock(&self) -> Option<&ClockGuard> {
        self.clock_guard().filter(|guard| guard.is_shared())
    }

    fn guard_of_clock(&self) -> Option<&ClockGuard> {
        self.clock_guard()
    }

    fn resume_clock(&self, state: &[u8]) {
        if let Some(guard) = self.clock_guard() {
            guard.resume(Belief::decode(state).unwrap_or_default());
        }
    }

    fn key_scan(&self, new_from: Offset) -> KeyScan {
        KeyScan::new(self.format().cloned(), Memory::limit().keys_max(1), new_from)
    }

    fn expiry_scan(&self, rule: AgeRule, before_ms: i64) -> ExpiryScan {
        ExpiryScan::new(self.format().cloned(), rule, before_ms, self.clock().now_ms())
    }

    fn first_open_in(&self, snapshot: &StateSnapshot) -> Option<Offset> {
        self.format()?.first_open_in?(snapshot)
    }
}
