//! What tiered storage needs to expire and compact records by the same rules as the log.

use crate::api::log::Log;
use crate::config::memory::Memory;
use crate::ids::Offset;
use crate::maintain::expire::ExpiryScan;
use crate::maintain::scan::KeyScan;
use crate::record::{AgeRule, StateSnapshot};

impl Log {
    /// The rule that determines the age of records in the partition `name`.
    #[doc(hidden)]
    #[must_use]
    pub fn age_rule(&self, name: &str) -> AgeRule {
        match self.format().filter(|it| it.counts_arrival && self.has_derived_state(name)) {
            Some(format) => AgeRule::Arrival { now_ms: format.clock.now_ms() },
            None => AgeRule::Timestamp,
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
    pub fn expiry_scan(&self, name: &str, before_ms: i64) -> ExpiryScan {
        ExpiryScan::new(self.format().cloned(), self.age_rule(name), before_ms, self.clock().now_ms())
    }

    /// As [`DerivedState::first_open`](crate::DerivedState::first_open), for a snapshot.
    #[doc(hidden)]
    #[must_use]
    pub fn first_open_in(&self, snapshot: &StateSnapshot) -> Option<Offset> {
        self.format()?.first_open_in?(snapshot)
    }
}
