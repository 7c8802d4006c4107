//! Applies the [age rule](crate::record::AgeRule) to the runs and unsealed batches of a partition on disk.

use std::cell::Cell;
use std::ops::RangeInclusive;

use thalweg_io::{Clock, Nanos};

use crate::ids::Offset;
use crate::planted::{Planted, planted};
use crate::record::{AgeRule, is_ahead, is_misdated};
use crate::state::State;
use crate::state::partitions::{Partition, TailEntry};
use crate::state::runs::RunRef;

/// How many runs are searched for a segment that a right clock has dated.
const LOOKAHEAD_RUNS: usize = 64;

/// When retention first found a partition's records without any usable time. It is kept in memory only.
#[derive(Clone, Copy, Debug)]
pub(super) struct FirstSeen {
    /// The records before this offset were committed by then.
    end: Offset,
    at: Nanos,
}

/// The times from which a partition's records age, ms.
pub(super) struct Ages<'a> {
    state: &'a State,
    partition: &'a Partition,
    rule: AgeRule,
    /// The latest time that it may be now.
    pub now_ms: i64,
    now: Nanos,
    first_seen: Cell<Option<FirstSeen>>,
}

impl<'a> Ages<'a> {
    pub(super) fn new(state: &'a State, partition: &'a Partition, host_ms: i64) -> Ages<'a> {
        let (rule, now_ms) = (state.age_rule(partition), state.clock.now_at(host_ms));
        Ages { state, partition, rule, now_ms, now: Nanos(0), first_seen: Cell::new(None) }
    }

    /// Continues from an earlier pass, unless the records that it saw are gone or joined to later ones.
    pub(super) fn resume(self, first_seen: Option<FirstSeen>, now: Nanos) -> Ages<'a> {
        let front_end = self.partition.runs.first().map_or(self.partition.flushed, |run| run.end_offset);
        Ages { now, first_seen: Cell::new(first_seen.filter(|it| front_end <= it.end)), ..self }
    }

    /// What the next pass resumes from.
    pub(super) fn first_seen(&self) -> Option<FirstSeen> {
        self.first_seen.get()
    }

    /// The time of a run's newest record.
    pub(super) fn of_run(&self, run: &RunRef) -> i64 {
        let (timestamp_ms, arrived_by_ms) = (run.max_timestamp_ms, || self.arrived_by_ms(run));
        match self.rule {
            // A page lacks the arrivals. It is loaded when its oldest record expires.
            AgeRule::Arrival | AgeRule::Topic if run.is_page() => i64::MAX,
            AgeRule::Arrival | AgeRule::Timestamp if timestamp_ms > self.now_ms => arrived_by_ms(),
            rule => {
                let since_ms = rule.since_or(timestamp_ms, run.arrival_ms(), self.now_ms, arrived_by_ms);
                if since_ms < self.earliest_ms() { arrived_by_ms() } else { since_ms }
            }
        }
    }

    /// No record has arrived before its directory was created. An earlier time is from a clock that was
    /// behind, or is a timestamp that release 0.1 stored without an arrival.
    fn earliest_ms(&self) -> i64 {
        let created_ms = self.state.created_ms;
        let applies = self.rule == AgeRule::Arrival && created_ms <= self.now_ms;
        if applies { created_ms.saturating_sub_unsigned(Clock::TOLERANCE_MS) } else { i64::MIN }
    }

    /// The times that can be those of a batch's arrival, if other times are replaced.
    pub(super) fn plausible_ms(&self) -> Option<RangeInclusive<i64>> {
        (self.rule == AgeRule::Arrival).then(|| self.earliest_ms()..=self.now_ms)
    }

    /// As [`of_run`](Self::of_run), for retention. A future timestamp keeps a tiered partition's records in
    /// the store, and so need not keep the local copy.
    pub(super) fn of_local_run(&self, run: &RunRef) -> i64 {
        let since_ms = self.of_run(run);
        match self.ignores_future() && !run.is_page() {
            true if since_ms > self.now_ms => self.arrived_by_ms(run),
            true => self.sealed_ms(run).map_or(since_ms, |it| it.min(since_ms)),
            false => since_ms,
        }
    }

    /// As [`of_local_run`](Self::of_local_run), for an unsealed batch.
    pub(super) fn of_unsealed(&self, entry: &TailEntry) -> i64 {
        // A stamp from a clock that was ahead gives way to the last arrival, which is not before its own.
        let highest_ms = self.partition.highest_arrival.since(entry).filter(|_| self.rule == AgeRule::Topic);
        let is_wrong = highest_ms.is_some_and(|it| is_misdated(entry.max_timestamp_ms, it, self.now_ms));
        let timestamp_ms = if is_wrong { 0 } else { entry.max_timestamp_ms };
        let seen_ms = || self.first_seen_ms(self.partition.flushed);
        // The last recorded arrival may be that of an earlier batch, so it can only delay this one.
        let arrival_ms = Some(self.partition.arrival_ms).filter(|it| *it > timestamp_ms);
        let since_ms = self.rule.since_or(timestamp_ms, arrival_ms, self.now_ms, seen_ms);
        let is_ignored = self.ignores_future() && is_ahead(since_ms, self.now_ms);
        if is_ignored || since_ms < self.earliest_ms() { seen_ms() } else { since_ms }
    }

    /// When the run's segment was created, unless the clock was wrong then.
    pub(super) fn sealed_ms(&self, run: &RunRef) -> Option<i64> {
        let created_ms = self.state.segments.get(run.file).map(|segment| segment.created_ms);
        created_ms
            .filter(|it| !is_ahead(*it, self.now_ms) || planted(Planted::FutureTimesBelieved))
            .filter(|it| *it >= self.earliest_ms())
    }

    fn ignores_future(&self) -> bool {
        self.partition.config.tiered && !planted(Planted::FutureTimesBelieved)
    }

    /// A time by which all records of the run had arrived. None is younger than its segment or a later one.
    fn arrived_by_ms(&self, run: &RunRef) -> i64 {
        let runs = &self.partition.runs;
        let from = runs.partition_point(|it| it.end_offset < run.end_offset);
        let sealed_ms = runs[from..].iter().take(LOOKAHEAD_RUNS).find_map(|it| self.sealed_ms(it));
        sealed_ms.map_or_else(|| self.first_seen_ms(run.end_offset), |it| it.min(self.now_ms))
    }

    fn first_seen_ms(&self, end: Offset) -> i64 {
        let committed = self.partition.high_watermark();
        let seen = self.first_seen.get().unwrap_or(FirstSeen { end: committed, at: self.now });
        self.first_seen.set(Some(seen));
        let elapsed_ms = if end <= seen.end { self.now.since(seen.at) / 1_000_000 } else { 0 };
        self.now_ms.saturating_sub_unsigned(elapsed_ms)
    }
}
