//! Step 1: find where a fetch starts: in the WAL, in a segment, or at the end of the log.

use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::{FetchError, FetchRequest, ReadFrom, ReadLevel};
use crate::planted::{Planted, planted};
use crate::record::TimeRange;
use crate::segment::IndexEntry;
use crate::state::partitions::Partition;
use crate::state::runs::RunRef;

/// The most runs or batches that one fetch passes over, because that delays the next commit.
pub(super) const SKIPPED_MAX: usize = 4096;

/// Where a fetch starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Located {
    /// In the WAL: index of the first entry in the partition's tail.
    Tail { index: usize },
    /// In a segment: index of the run, and what to look for in it.
    Run { index: usize, target: Target },
    /// At the end of the visible records.
    End,
}

/// What to look for in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The batch that holds this offset, or the first batch after it.
    Offset(Offset),
    /// The first batch with a record of this time or later, at or after the offset.
    Timestamp(i64, Offset),
}

impl Target {
    /// The index of the first entry that may hold the target, or `entries.len()` if there is none.
    pub(crate) fn first_of(self, entries: &[IndexEntry]) -> usize {
        match self {
            Target::Offset(wanted) => entries.partition_point(|entry| entry.end_offset <= wanted),
            Target::Timestamp(wanted, from) => {
                entries.partition_point(|entry| entry.max_timestamp_ms < wanted || entry.end_offset <= from)
            }
        }
    }

    /// The index of the first run that may hold the target, if any.
    pub(crate) fn first_run(self, runs: &[RunRef]) -> Option<usize> {
        match self {
            Target::Offset(wanted) => {
                Some(runs.partition_point(|run| run.end_offset <= wanted)).filter(|index| *index < runs.len())
            }
            Target::Timestamp(wanted, from) => {
                runs.iter().position(|run| run.max_timestamp_ms >= wanted && run.end_offset > from)
            }
        }
    }
}

/// The end of the records that `request` may see.
pub(crate) fn visible_end(partition: &Partition, request: &FetchRequest) -> Offset {
    if partition.replica.is_some() && !request.past_watermark && !planted(Planted::ReadPastWatermark) {
        return partition.high_watermark();
    }
    match request.level {
        ReadLevel::Flushed if planted(Planted::ReadPastFlushed) => partition.log_end,
        ReadLevel::Flushed => partition.flushed,
        ReadLevel::Accepted => partition.log_end,
    }
}

/// Finds where `from` is in a partition whose visible records end at `end`.
pub(crate) fn locate(
    id: PartitionId,
    partition: &Partition,
    from: ReadFrom,
    end: Offset,
) -> Result<Located, FetchError> {
    // After a restart, or during a reset, a replica's readers may be ahead of its high watermark. They wait.
    let last = if partition.replica.is_some() { partition.log_end } else { end };
    match from {
        ReadFrom::Earliest => Ok(locate_offset(partition, partition.log_start, end)),
        ReadFrom::Latest => Ok(Located::End),
        ReadFrom::Offset(wanted) if wanted < partition.log_start => {
            Err(FetchError::BelowLogStart { partition: id, wanted, log_start: partition.log_start })
        }
        ReadFrom::Offset(wanted) if wanted > last => {
            Err(FetchError::BeyondEnd { partition: id, wanted, end })
        }
        ReadFrom::Offset(wanted) => Ok(locate_offset(partition, wanted, end)),
        ReadFrom::Timestamp(wanted) => Ok(locate_timestamp(partition, wanted, end)),
    }
}

fn locate_offset(partition: &Partition, wanted: Offset, end: Offset) -> Located {
    if wanted >= end {
        return Located::End;
    }
    let index = partition.tail.partition_point(|entry| entry.end_offset() <= wanted);
    let in_tail = partition.tail.get(index).is_some_and(|entry| entry.base_offset <= wanted);
    if in_tail {
        return Located::Tail { index };
    }
    if let Some(index) = Target::Offset(wanted).first_run(&partition.runs) {
        return Located::Run { index, target: Target::Offset(wanted) };
    }
    // Compaction may have removed every record between `wanted` and the tail.
    let is_visible = partition.tail.get(index).is_some_and(|entry| entry.base_offset < end);
    if is_visible { Located::Tail { index } } else { Located::End }
}

/// The offset after the runs or batches from `start` on that have no record of these times, if there are any.
pub(super) fn skip(partition: &Partition, start: Located, times: TimeRange) -> Option<Offset> {
    let start_ms = times.limits()?.start;
    match start {
        Located::Run { index, .. } => {
            let runs = partition.runs[index..].iter().take(SKIPPED_MAX);
            Some(runs.take_while(|run| !run.may_overlap(times)).last()?.end_offset)
        }
        Located::Tail { index } => {
            let older = partition.tail_times.skip(&partition.tail, start_ms);
            let entries = partition.tail.range(index.max(older.saturating_sub(1))..).take(SKIPPED_MAX);
            Some(entries.take_while(|entry| !entry.may_overlap(times)).last()?.end_offset())
        }
        Located::End => None,
    }
}

/// Whether a batch with this largest timestamp may hold a record of time `wanted` or later. A negative
/// timestamp stands for none, so it rules nothing out.
pub(super) fn may_reach(max_timestamp_ms: i64, wanted: i64) -> bool {
    max_timestamp_ms < 0 || max_timestamp_ms >= wanted
}

fn locate_timestamp(partition: &Partition, wanted: i64, end: Offset) -> Located {
    let start = partition.log_start;
    let mut from = partition.sealed_end();
    if let Some(index) = Target::Timestamp(wanted, start).first_run(&partition.runs) {
        from = partition.runs[index].base_offset.max(start);
        if from >= end {
            return Located::End;
        }
        // The tail keeps sealed batches while they are cached.
        if partition.tail.front().is_none_or(|entry| entry.base_offset > from) {
            return Located::Run { index, target: Target::Timestamp(wanted, start) };
        }
    }
    let tail = &partition.tail;
    let first = tail.partition_point(|entry| entry.end_offset() <= from);
    let first = first.max(partition.tail_times.skip(tail, wanted));
    let mut visible = tail.range(first..).take_while(|entry| entry.base_offset < end);
    let found = visible.position(|entry| may_reach(entry.max_timestamp_ms, wanted));
    found.map_or(Located::End, |at| Located::Tail { index: first + at })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::StoredSettings;
    use crate::ids::WalPosition;
    use crate::state::partitions::TailEntry;

    /// Offsets 10..20 and 20..30 in segments, 25..30 and 30..40 in the WAL, up to 35 flushed.
    fn partition() -> Partition {
        let mut partition = Partition::new("p".into(), Arc::new(StoredSettings::default()), Offset(10));
        let run = |base: u64, max_timestamp_ms| RunRef::example(base..base + 10, base, 100, max_timestamp_ms);
        partition.runs = [run(10, 100), run(20, 200)].into_iter().collect();
        let entry = |base: u64, span: u32, max_timestamp_ms| TailEntry {
            base_offset: Offset(base),
            position: WalPosition(base * 4096),
            max_timestamp_ms,
            spread: Default::default(),
            span,
            len: 100,
            unpacked_len: 100,
        };
        partition.tail = [entry(25, 5, 200), entry(30, 5, 150), entry(35, 5, 400)].into();
        partition.tail.iter().for_each(|entry| partition.tail_times.add(entry.max_timestamp_ms));
        (partition.flushed, partition.log_end) = (Offset(35), Offset(40));
        partition
    }

    #[track_caller]
    fn check(from: ReadFrom, level: ReadLevel, want: Result<Located, &str>) {
        let end = Offset(if level == ReadLevel::Flushed { 35 } else { 40 });
        let got = locate(PartitionId(1), &partition(), from, end);
        let got = got.map_err(|error| match error {
            FetchError::BelowLogStart { .. } => "below",
            _ => "beyond",
        });
        assert_eq!(got, want, "{from:?}");
    }

    fn run(index: usize, wanted: u64) -> Result<Located, &'static str> {
        Ok(Located::Run { index, target: Target::Offset(Offset(wanted)) })
    }

    #[test]
    fn the_newest_copy_is_taken() {
        check(ReadFrom::Offset(Offset(12)), ReadLevel::Flushed, run(0, 12));
        check(ReadFrom::Offset(Offset(24)), ReadLevel::Flushed, run(1, 24));
        check(ReadFrom::Offset(Offset(27)), ReadLevel::Flushed, Ok(Located::Tail { index: 0 }));
        check(ReadFrom::Offset(Offset(30)), ReadLevel::Flushed, Ok(Located::Tail { index: 1 }));
    }

    #[test]
    fn the_level_decides_where_the_end_is() {
        check(ReadFrom::Offset(Offset(35)), ReadLevel::Flushed, Ok(Located::End));
        check(ReadFrom::Offset(Offset(35)), ReadLevel::Accepted, Ok(Located::Tail { index: 2 }));
        check(ReadFrom::Offset(Offset(36)), ReadLevel::Flushed, Err("beyond"));
        check(ReadFrom::Offset(Offset(9)), ReadLevel::Flushed, Err("below"));
    }

    #[test]
    fn a_time_is_found_in_the_first_place_that_may_hold_it() {
        let at = |index, wanted| Ok(Located::Run { index, target: Target::Timestamp(wanted, Offset(10)) });
        check(ReadFrom::Timestamp(50), ReadLevel::Flushed, at(0, 50));
        check(ReadFrom::Timestamp(101), ReadLevel::Flushed, at(1, 101));
        check(ReadFrom::Timestamp(201), ReadLevel::Flushed, Ok(Located::End));
        check(ReadFrom::Timestamp(201), ReadLevel::Accepted, Ok(Located::Tail { index: 2 }));
    }
}
