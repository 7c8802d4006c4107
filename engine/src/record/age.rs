//! The time from which a record's age counts: one rule for retention, compaction lag and tombstones, on disk
//! and in tiered storage.
//!
//! A batch that arrives long after its timestamps stores its arrival time in `base_timestamp_ms`. An
//! opaque batch does not otherwise use that, and records count from it with negative deltas. Replication,
//! uploads and rewrites copy the header, so they never reset an age. `max_timestamp_ms` remains the records'
//! own timestamp, and searches by time use it.
//!
//! A batch that the broker has stamped itself always stores an arrival that is after the stamp.
//!
//! Three kinds of stored time are *unusable*, and are replaced by a time by which the records had arrived:
//!
//! - A timestamp more than ten years ahead, which has the wrong unit. Its batch stores its arrival too.
//! - An arrival that lies ahead of the clock. While a broker doubts its clock, it can't know whether the
//!   clock has jumped or has just been set right. The earlier time could expire the records at once, so it
//!   stores the later one, and that counts only when the trusted time has reached it.
//! - A timestamp that lies ahead of the clock, and closer to such an arrival than to the clock. That is how a
//!   broker's own stamp looks once its clock has been corrected.
//!
//! While such an arrival lies ahead, the record counts from its segment or object, from later records, or
//! from when the running broker first found it. Offsets, producers and transactional ids that are dated
//! ahead count from when it first found them.
//!
//! Some consequences:
//!
//! - Consumers get a timestamp of the wrong unit unchanged. Other records in its segment or object can expire
//!   with it, even if their timestamps are in the nearer future.
//! - A timestamp in the future does not keep the local copy of a record that is in the store. In the library
//!   it keeps no record on disk, because the age then counts from when the record was sealed.
//! - Records that arrive while the clock is ahead can outlast their retention. After the clock is corrected,
//!   they expire with the next records, or once the process has run for about one retention period.

use thalweg_io::Clock;

use crate::planted::{Planted, planted};
use crate::record::{BatchHeader, BatchKind};

/// An arrival time is recorded only if it is more than this after the batch's timestamps. Most batches
/// therefore have none, and their runs store the timestamp of the oldest batch instead.
const LATE_MS: i64 = 1000;
/// A timestamp that is further ahead than these ten years is not in milliseconds.
const WRONG_UNIT_MS: i64 = 3653 * 86_400_000;

/// Whether a stored time is too late to have come from a clock that agrees with `now_ms`.
#[must_use]
pub fn is_ahead(stored_ms: i64, now_ms: i64) -> bool {
    stored_ms > now_ms.saturating_add_unsigned(Clock::TOLERANCE_MS)
}

/// Whether a timestamp is from the wrong clock that has recorded `arrival_ms`. The arrival may be that of a
/// later batch in the same run, so the two need not be equal.
pub(crate) fn is_misdated(timestamp_ms: i64, arrival_ms: i64, now_ms: i64) -> bool {
    is_ahead(timestamp_ms, now_ms) && (now_ms.midpoint(arrival_ms)..arrival_ms).contains(&timestamp_ms)
}

fn has_wrong_unit(timestamp_ms: i64, now_ms: i64) -> bool {
    timestamp_ms > now_ms.saturating_add(WRONG_UNIT_MS) && !planted(Planted::FutureTimesBelieved)
}

/// What the age of a partition's records counts from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AgeRule {
    /// The later of a batch's newest timestamp and its arrival. On disk, a record with a future timestamp
    /// ages from the time it was sealed.
    #[default]
    Arrival,
    /// The same, but without the arrival.
    Timestamp,
    /// As `Arrival`, but a future timestamp keeps its record on disk too, as in Kafka.
    Topic,
}

/// The `base_timestamp_ms` of an opaque batch that arrives now. It `is_stamped` if its timestamp is from this
/// host's clock.
pub(crate) fn opaque_base_ms(max_timestamp_ms: i64, is_stamped: bool, now_ms: i64) -> i64 {
    let is_late = (0..now_ms.saturating_sub(LATE_MS)).contains(&max_timestamp_ms);
    if is_late || has_wrong_unit(max_timestamp_ms, now_ms) {
        return now_ms;
    }
    max_timestamp_ms.saturating_add(is_stamped.into())
}

/// The `base_timestamp_ms` of records that arrive now. It is never long before their arrival, so that stays
/// known whichever of them compaction removes.
pub(crate) fn records_base_ms(first_timestamp_ms: i64, now_ms: i64) -> i64 {
    if first_timestamp_ms < now_ms.saturating_sub(LATE_MS) { now_ms } else { first_timestamp_ms }
}

impl AgeRule {
    pub(crate) fn of(is_topic: bool, expire_by_timestamp: bool) -> AgeRule {
        match (is_topic, expire_by_timestamp) {
            (true, _) => AgeRule::Topic,
            (false, true) => AgeRule::Timestamp,
            (false, false) => AgeRule::Arrival,
        }
    }

    /// The time from which records age, given their newest timestamp and their latest recorded arrival.
    #[must_use]
    pub fn since_ms(self, timestamp_ms: i64, arrival_ms: Option<i64>) -> i64 {
        let arrival_ms = arrival_ms.filter(|_| self != AgeRule::Timestamp);
        arrival_ms.map_or(timestamp_ms, |arrival_ms| arrival_ms.max(timestamp_ms))
    }

    /// As [`since_ms`](Self::since_ms), but without the times that are unusable at `now_ms`. If that leaves
    /// the arrival unknown, `arrived_by_ms` must return a time by which the records had arrived.
    #[must_use]
    pub fn since_or(
        self,
        timestamp_ms: i64,
        arrival_ms: Option<i64>,
        now_ms: i64,
        arrived_by_ms: impl FnOnce() -> i64,
    ) -> i64 {
        if planted(Planted::FutureTimesBelieved) {
            return self.since_ms(timestamp_ms, arrival_ms);
        }
        let arrival_ms = arrival_ms.filter(|_| self != AgeRule::Timestamp);
        let is_misdated = arrival_ms.is_some_and(|it| is_misdated(timestamp_ms, it, now_ms));
        let timestamp_ms = Some(timestamp_ms).filter(|it| !is_misdated && !has_wrong_unit(*it, now_ms));
        let arrival_ms = match (arrival_ms, timestamp_ms) {
            (Some(arrival_ms), _) if !is_ahead(arrival_ms, now_ms) => arrival_ms,
            (None, Some(timestamp_ms)) => timestamp_ms,
            _ => arrived_by_ms(),
        };
        timestamp_ms.map_or(arrival_ms, |it| it.max(arrival_ms))
    }

    /// As [`since_or`](Self::since_or). None if the arrival is unknown.
    #[must_use]
    pub fn known_since_ms(self, timestamp_ms: i64, arrival_ms: Option<i64>, now_ms: i64) -> Option<i64> {
        let mut is_known = true;
        let since_ms = self.since_or(timestamp_ms, arrival_ms, now_ms, || {
            is_known = false;
            now_ms
        });
        is_known.then_some(since_ms)
    }
}

impl BatchHeader {
    /// What it contributes to the time of a run's oldest batch. Negative if it has no timestamp.
    pub(super) fn oldest_batch_ms(&self) -> i64 {
        match self.kind {
            BatchKind::Unit(packing) => packing.oldest_batch_ms,
            _ if self.max_timestamp_ms < 0 => self.max_timestamp_ms,
            _ => self.base_timestamp_ms,
        }
    }

    /// When the batch arrived, if that was recorded.
    pub(crate) fn arrival_ms(&self) -> Option<i64> {
        Some(self.base_timestamp_ms).filter(|it| match self.kind {
            BatchKind::Opaque => *it != self.max_timestamp_ms,
            _ => *it > self.max_timestamp_ms.max(0),
        })
    }
}

/// Collects the two timestamps of a run from its batches.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunTimes {
    min_ms: Option<i64>,
    max_ms: Option<i64>,
    arrival_ms: Option<i64>,
}

impl RunTimes {
    /// Adds a batch.
    pub fn add(&mut self, header: &BatchHeader) {
        self.max_ms = self.max_ms.max(Some(header.max_timestamp_ms));
        self.arrival_ms = self.arrival_ms.max(header.arrival_ms());
        // Skip gaps: they have no timestamp, which would needlessly make the run age from its segment.
        if header.record_count > 0 {
            self.min_ms = Some(header.oldest_batch_ms().min(self.min_ms.unwrap_or(i64::MAX)));
        }
    }

    /// The values of the run's fields `min_timestamp_ms` and `max_timestamp_ms`.
    ///
    /// A run has no field for an arrival, so the first field has two meanings. Readers tell them apart by
    /// comparing it with the second:
    ///
    /// | first field | meaning | reader |
    /// |---|---|---|
    /// | at most the second | the time of the oldest batch, negative if one has none | `Run::has_untimed` |
    /// | above the second | the latest arrival, which is after all timestamps | `Run::arrival_ms` |
    #[must_use]
    pub fn finish(self) -> (i64, i64) {
        let (oldest_ms, newest_ms) = (self.min_ms.unwrap_or(0), self.max_ms.unwrap_or(i64::MIN));
        // Such a run ages from its segment's creation, which is after every arrival.
        let has_untimed = oldest_ms < 0;
        match self.arrival_ms {
            Some(latest_arrival_ms) if latest_arrival_ms > newest_ms && !has_untimed => {
                (latest_arrival_ms, newest_ms)
            }
            _ => (oldest_ms, newest_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LeaderEpoch, Offset, PartitionId};

    const RULE: AgeRule = AgeRule::Topic;

    fn header(base_timestamp_ms: i64, max_timestamp_ms: i64) -> BatchHeader {
        BatchHeader {
            crc: 0,
            len: 64,
            partition: PartitionId(0),
            leader_epoch: LeaderEpoch(0),
            base_offset: Offset(0),
            offset_span: 1,
            record_count: 1,
            base_timestamp_ms,
            max_timestamp_ms,
            spread: Default::default(),
            kind: BatchKind::Opaque,
        }
    }

    #[test]
    fn a_batch_counts_from_the_later_of_its_timestamp_and_its_arrival() {
        let since = |rule: AgeRule, timestamp_ms| {
            let arrival_ms = header(opaque_base_ms(timestamp_ms, false, 50_000), timestamp_ms).arrival_ms();
            rule.known_since_ms(timestamp_ms, arrival_ms, 50_000).unwrap()
        };
        let last_ms = 50_000 + WRONG_UNIT_MS;
        assert_eq!([last_ms, last_ms + 1, i64::MAX].map(|it| since(RULE, it)), [last_ms, 50_000, 50_000]);
        assert_eq!([0, 48_999, 49_000, 90_000].map(|it| since(RULE, it)), [50_000, 50_000, 49_000, 90_000]);
        assert_eq!(since(AgeRule::Timestamp, 7), 7);
    }

    #[test]
    fn a_stamp_counts_only_once_the_clock_has_reached_it() {
        let mut run = RunTimes::default();
        run.add(&header(opaque_base_ms(900_000, true, 900_000), 900_000));
        run.add(&header(50_000, 50_000));
        let (arrival_ms, timestamp_ms) = run.finish();
        assert_eq!(timestamp_ms, 900_000, "searches by time find it");
        let since = |now_ms| RULE.since_or(timestamp_ms, Some(arrival_ms), now_ms, || 50_000);
        assert_eq!([60_000, 950_000].map(since), [50_000, 900_001]);
    }

    #[test]
    fn records_keep_their_arrival_whichever_of_them_remain() {
        let since = |first_ms, newest_left_ms| {
            let header = header(records_base_ms(first_ms, 50_000), newest_left_ms);
            let arrival_ms = BatchHeader { kind: BatchKind::Records, ..header }.arrival_ms();
            AgeRule::Arrival.since_ms(newest_left_ms, arrival_ms)
        };
        assert_eq!([since(7, 7), since(-1, 7), since(-1, -1), since(50_000, 7)], [50_000; 4]);
        assert_eq!([since(49_000, 7), since(7, 90_000)], [49_000, 90_000]);
    }

    #[test]
    fn an_unusable_time_gives_way_to_one_by_which_the_records_had_arrived() {
        let since = |timestamp_ms, arrival_ms| RULE.since_or(timestamp_ms, arrival_ms, 50_000, || 40_000);
        assert_eq!(since(7, Some(60_000)), 60_000, "clocks may differ by this much");
        assert_eq!(since(7, Some(60_001)), 40_000);
        assert_eq!(since(90_000, Some(900_000)), 90_000, "the timestamp still counts");
        assert_eq!(since(890_000, Some(900_000)), 40_000, "the same clock has stamped it");
        assert_eq!(since(890_000, None), 890_000, "a producer has set it");
        assert_eq!(since(i64::MAX, None), 40_000, "release 0.1.3 stored no arrival with it");
        assert_eq!(since(i64::MAX, Some(900_000)), 40_000);
        assert_eq!(AgeRule::Timestamp.known_since_ms(i64::MAX, None, 50_000), None);
    }

    #[test]
    fn a_run_keeps_its_latest_arrival_only_if_that_follows_all_timestamps() {
        let times = |headers: &[BatchHeader]| {
            let mut times = RunTimes::default();
            headers.iter().for_each(|header| times.add(header));
            times.finish()
        };
        let gap = BatchHeader { record_count: 0, kind: BatchKind::Records, ..header(-1, -1) };
        assert_eq!(times(&[]), (0, i64::MIN));
        assert_eq!(times(&[header(20, 1), header(30, 30)]), (20, 30));
        assert_eq!(times(&[header(10, 10), gap, header(30, 2), header(20, 3)]), (30, 10));
        assert_eq!(times(&[header(-1, -1), header(30, 2)]), (-1, 2), "it counts from its segment");
    }
}
