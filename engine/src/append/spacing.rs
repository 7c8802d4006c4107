//! Spaces commits on a device that is at its limit on operations.
//!
//! A commit that queued inside the device would leave without the records that arrive meanwhile. So the group
//! waits in the shard instead, and takes them along. The scheduler's budget sets the pace.

use thalweg_io::Nanos;

use crate::append::committer::Committer;
use crate::scheduler::OPERATION_BYTES;

/// Spacing ends after this many commits during which no request arrived. The callers then wait for each
/// commit, so a later start would gain no records.
const QUIET_COMMITS_MAX: u8 = 8;

/// Whether the next commit group waits for its turn on the device.
#[derive(Default)]
pub(super) struct Spacing {
    quiet_commits_left: u8,
    /// The time that the next group has reserved.
    slot: Option<Nanos>,
}

impl Spacing {
    /// A large group starts before its slot. The next one inherits that, so a shard never holds two.
    pub(super) fn commit_started(&mut self, now: Nanos) {
        self.slot = self.slot.filter(|slot| now < *slot);
    }

    pub(super) fn commit_ended(&mut self, have_requests_arrived: bool) {
        self.quiet_commits_left =
            if have_requests_arrived { QUIET_COMMITS_MAX } else { self.quiet_commits_left.saturating_sub(1) };
    }

    pub(super) fn slot(&self) -> Option<Nanos> {
        self.slot
    }
}

impl Committer {
    pub(super) fn spaces_commits(&self) -> bool {
        self.pipeline.spacing.quiet_commits_left > 0 && self.core.scheduler.commit_spacing_ns().is_some()
    }

    /// When a group of `bytes` may start, if it has to wait for its turn.
    pub(super) fn next_slot(&mut self, bytes: u64) -> Option<Nanos> {
        // A larger group takes more operations, so waiting would save none.
        if bytes >= OPERATION_BYTES as u64 {
            return None;
        }
        let spacing = &mut self.pipeline.spacing;
        if spacing.slot.is_none() && spacing.quiet_commits_left > 0 {
            spacing.slot = self.core.scheduler.take_commit_slot();
        }
        spacing.slot.filter(|slot| self.core.reactor.now() < *slot)
    }
}
