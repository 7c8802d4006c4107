//! Why retention is held back in a partition. Retention on disk and in tiered storage both report it here.
//!
//! Except for a future timestamp, a hold is reported once it has lasted 15 s. In the store, the reasons
//! `store` and `snapshot` also wait for twice `tier.check_interval_ms`.

use std::collections::BTreeMap;

use thalweg_io::Clock;

use crate::ids::{Offset, PartitionId};

/// A timestamp that delays retention by less than this, and by less than the retention, is not reported, ms.
const DELAY_MS_MIN: u64 = 3_600_000;
/// The most partitions that one pass logs by name.
const LOGGED_MAX: usize = 10;

/// What keeps records that retention would otherwise remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RetentionHold {
    /// The oldest records include one whose timestamp was in the future when it arrived.
    FutureTimestamp,
    /// A transaction among the records is still open.
    OpenTransaction,
    /// Tiered storage does not have the records yet.
    Upload,
    /// The records have expired by the host's clock, which is not trusted.
    Clock,
    /// The records are above the high watermark.
    Replication,
    /// No snapshot of the derived state covers the records yet.
    Snapshot,
    /// The new log start offset has not reached the disk.
    Disk,
    /// The new start offset has not reached the object store.
    Store,
}

impl RetentionHold {
    pub(crate) const ALL: [RetentionHold; 8] = [
        Self::FutureTimestamp,
        Self::OpenTransaction,
        Self::Upload,
        Self::Clock,
        Self::Replication,
        Self::Snapshot,
        Self::Disk,
        Self::Store,
    ];
    /// A hold that ends within this time is part of normal operation, such as an upload's delay, ms.
    pub const PATIENCE_MS: u64 = 15_000;

    /// The name in metrics and in the log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::FutureTimestamp => "future_timestamp",
            Self::OpenTransaction => "open_transaction",
            Self::Upload => "upload",
            Self::Clock => "clock",
            Self::Replication => "replication",
            Self::Snapshot => "snapshot",
            Self::Disk => "disk",
            Self::Store => "store",
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::FutureTimestamp => "a record's time is in the future; check the clocks, or trim past it",
            Self::OpenTransaction => "a transaction is open; end it, or wait for its timeout",
            Self::Upload => {
                "the records are not uploaded yet; check that the log has its store, and can reach it"
            }
            Self::Clock => "the host's clock is not trusted; synchronize it, or wait until it is trusted",
            Self::Replication => "the records are not committed; check the other replicas",
            Self::Snapshot => "no snapshot of the producers covers the records; check for earlier errors",
            Self::Disk => "the new log start can't be written; check the disk",
            Self::Store => "the new log start can't be committed; check the object store and the controller",
        }
    }

    /// Whether it is worth reporting that records age from `since_ms`, though they had arrived by
    /// `arrived_ms`. That is so while the time is still far ahead, and once the records are overdue.
    #[must_use]
    pub fn is_long_delay(since_ms: i64, arrived_ms: i64, now_ms: i64, age_max_ms: u64) -> bool {
        let is_overdue = arrived_ms.saturating_add_unsigned(age_max_ms) < now_ms;
        let from_ms = if is_overdue { arrived_ms } else { now_ms };
        since_ms > from_ms.saturating_add_unsigned(age_max_ms.min(DELAY_MS_MIN) + Clock::TOLERANCE_MS)
    }
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    hold: RetentionHold,
    /// The start offset that retention wanted when the wait began. Reaching it ends the wait.
    wanted: Offset,
    began_ms: u64,
    is_reported: bool,
}

/// Follows the holds from pass to pass, and logs those that last. A partition that a pass does not note is
/// forgotten.
#[derive(Debug, Default)]
pub struct RetentionHolds {
    waits: BTreeMap<PartitionId, Wait>,
    next: BTreeMap<PartitionId, Wait>,
    newly_reported: usize,
}

impl RetentionHolds {
    /// Notes that `hold` keeps a partition from moving its start over `offsets`. Returns the hold once it has
    /// lasted for `patience_ms` of the monotonic time `now_ms`.
    pub fn note(
        &mut self,
        (id, name): (PartitionId, &str),
        hold: RetentionHold,
        offsets: std::ops::Range<Offset>,
        now_ms: u64,
        patience_ms: u64,
    ) -> Option<RetentionHold> {
        let known = self.waits.get(&id).filter(|it| it.hold == hold && offsets.start < it.wanted).copied();
        let mut wait =
            known.unwrap_or(Wait { hold, wanted: offsets.end, began_ms: now_ms, is_reported: false });
        // A future timestamp is known to last.
        let has_lasted =
            hold == RetentionHold::FutureTimestamp || now_ms.saturating_sub(wait.began_ms) >= patience_ms;
        if has_lasted && !std::mem::replace(&mut wait.is_reported, true) {
            self.newly_reported += 1;
            if self.newly_reported <= LOGGED_MAX {
                let (reason, advice) = (hold.name(), hold.advice());
                tracing::warn!(partition = name, reason, "retention is held back: {advice}");
            }
        }
        self.next.insert(id, wait);
        has_lasted.then_some(hold)
    }

    /// Ends a pass over the partitions.
    pub fn end_pass(&mut self) {
        let partitions = std::mem::take(&mut self.newly_reported).saturating_sub(LOGGED_MAX);
        if partitions > 0 {
            tracing::warn!(partitions, "retention is held back in further partitions");
        }
        self.waits = std::mem::take(&mut self.next);
    }

    /// The lasting hold that the last complete pass found.
    #[must_use]
    pub fn get(&self, id: PartitionId) -> Option<RetentionHold> {
        self.waits.get(&id).filter(|it| it.is_reported).map(|it| it.hold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RetentionHold::{FutureTimestamp, Upload};

    #[test]
    fn a_timestamp_that_has_passed_is_reported_only_once_its_records_are_overdue() {
        const HOUR: i64 = 3_600_000;
        let is_reported = |hours| RetentionHold::is_long_delay(2 * HOUR, 0, hours * HOUR, 100 * HOUR as u64);
        assert_eq!([0, 2, 99, 101].map(is_reported), [true, false, false, true]);
    }

    #[test]
    fn a_hold_is_reported_only_while_the_start_makes_no_progress() {
        let (mut holds, id) = (RetentionHolds::default(), PartitionId(3));
        let mut pass = |found: Option<(RetentionHold, u64, u64)>, now_ms| {
            let noted = found.and_then(|(hold, start, wanted)| {
                holds.note((id, "p"), hold, Offset(start)..Offset(wanted), now_ms, 100)
            });
            holds.end_pass();
            assert_eq!(holds.get(id), noted);
            noted
        };
        assert_eq!(pass(Some((Upload, 0, 10)), 0), None);
        assert_eq!(pass(Some((Upload, 10, 20)), 100), None, "uploads keep up");
        assert_eq!(pass(Some((Upload, 15, 30)), 200), Some(Upload));
        assert_eq!(pass(None, 300), None);
        assert_eq!(pass(Some((Upload, 15, 30)), 400), None);
        assert_eq!(pass(Some((FutureTimestamp, 15, 30)), 400), Some(FutureTimestamp));
    }
}
