//! Where a partition's sealed records are, with running totals.

use std::ops::{Deref, Range};

use crate::ids::{FileNumber, Offset};
use crate::manifest::SegmentKind;
use crate::record::{Oldest, Savings, Spread, TimeRange};
use crate::segment::{Run, RunIndex};

/// What a [`RunRef`] refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunKind {
    /// A run that was made from the WAL.
    Sealed,
    /// A run that was rewritten.
    Merged,
    /// A *page*: consecutive runs that are listed in an index file instead of in memory. Its `file` is the
    /// index file, and its entries are those runs.
    Page,
}

/// A partition's part of a segment, or a page of such parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunRef {
    pub base_offset: Offset,
    pub end_offset: Offset,
    pub file: FileNumber,
    /// Retention need not look inside before a record of this time has expired.
    pub oldest_ms: i64,
    /// See [`Run::newest_ms`].
    pub max_timestamp_ms: i64,
    /// How much older than that a record may be.
    pub spread: Spread,
    /// Time from `max_timestamp_ms` to the latest arrival, rounded up to seconds to fit in the padding.
    pub late_s: u32,
    pub bytes: u64,
    pub savings: Savings,
    pub first_entry: u32,
    pub entry_count: u32,
    pub kind: RunKind,
}

const _: () = assert!(size_of::<RunRef>() == 72);

impl RunRef {
    /// `kind` and `created_ms` are those of the run's segment.
    pub(crate) fn new(file: FileNumber, run: &Run, kind: SegmentKind, created_ms: i64) -> RunRef {
        let mut oldest = Oldest::default();
        oldest.add(run.max_timestamp_ms, run.spread);
        let sealed = RunRef {
            base_offset: run.base_offset,
            end_offset: run.end_offset,
            file,
            oldest_ms: run.min_timestamp_ms.min(created_ms),
            max_timestamp_ms: run.newest_ms(created_ms),
            spread: oldest.spread(run.newest_ms(created_ms)),
            late_s: 0,
            bytes: run.bytes,
            savings: run.savings,
            first_entry: run.first_entry,
            entry_count: run.entry_count,
            kind: RunKind::Sealed,
        };
        let sealed = sealed.with_arrival(run.arrival_ms());
        if kind == SegmentKind::Merged { sealed.into_merged() } else { sealed }
    }

    pub(crate) fn with_arrival(self, arrival_ms: Option<i64>) -> RunRef {
        let late_ms = arrival_ms.map_or(0, |it| it.saturating_sub(self.max_timestamp_ms).max(0));
        RunRef { late_s: late_ms.cast_unsigned().div_ceil(1000).try_into().unwrap_or(u32::MAX), ..self }
    }

    /// A stored run has its latest arrival in place of its oldest time. A merged run may be far older.
    pub(crate) fn into_merged(self) -> RunRef {
        RunRef { kind: RunKind::Merged, oldest_ms: if self.late_s > 0 { 0 } else { self.oldest_ms }, ..self }
    }

    /// See [`Run::arrival_ms`].
    pub(crate) fn arrival_ms(&self) -> Option<i64> {
        (self.late_s > 0).then(|| self.max_timestamp_ms.saturating_add(i64::from(self.late_s) * 1000))
    }

    /// A sealed run of `offsets` with one index entry, for tests and benchmarks.
    #[cfg(any(test, feature = "stages"))]
    pub(crate) fn example(offsets: Range<u64>, file: u64, bytes: u64, max_timestamp_ms: i64) -> RunRef {
        RunRef {
            base_offset: Offset(offsets.start),
            end_offset: Offset(offsets.end),
            file: FileNumber(file),
            oldest_ms: 0,
            max_timestamp_ms,
            spread: Spread::UNKNOWN,
            late_s: 0,
            bytes,
            savings: Savings::default(),
            first_entry: 0,
            entry_count: 1,
            kind: RunKind::Sealed,
        }
    }

    pub(crate) fn index(&self) -> RunIndex {
        let RunRef { first_entry, entry_count, bytes, .. } = *self;
        RunIndex { first_entry, entry_count, offsets: self.base_offset..self.end_offset, bytes }
    }

    pub(crate) fn may_overlap(&self, times: TimeRange) -> bool {
        times.may_overlap(self.max_timestamp_ms, self.spread)
    }

    pub(crate) fn unpacked_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.savings.bytes())
    }

    pub(crate) fn is_page(&self) -> bool {
        self.kind == RunKind::Page
    }

    /// Estimates the run's bytes before `offset`, assuming a uniform density.
    pub(crate) fn bytes_before(&self, offset: Offset) -> u64 {
        self.share_before(self.bytes, offset)
    }

    /// The part of `bytes` that falls on the run's offsets before `offset`.
    pub(crate) fn share_before(&self, bytes: u64, offset: Offset) -> u64 {
        let all = self.end_offset.0.saturating_sub(self.base_offset.0);
        let part = offset.0.saturating_sub(self.base_offset.0).min(all);
        (u128::from(bytes) * u128::from(part) / u128::from(all.max(1))) as u64
    }

    fn count(&self) -> u64 {
        if self.is_page() { self.entry_count.into() } else { 1 }
    }
}

/// A partition's runs and pages, in offset order.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    list: Vec<RunRef>,
    bytes: u64,
    saved_bytes: u64,
    count: u64,
    merged: Option<FileNumber>,
}

impl Deref for Runs {
    type Target = [RunRef];

    fn deref(&self) -> &[RunRef] {
        &self.list
    }
}

impl FromIterator<RunRef> for Runs {
    fn from_iter<I: IntoIterator<Item = RunRef>>(all: I) -> Runs {
        let mut runs = Runs::default();
        all.into_iter().for_each(|run| runs.insert(run));
        runs
    }
}

impl Runs {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn unpacked_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.saved_bytes)
    }

    /// The number of runs, including those in pages.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The newest merged segment among the runs in memory.
    pub(crate) fn merged(&self) -> Option<FileNumber> {
        self.merged
    }

    /// The index of the run or page that starts at `offset`.
    pub(crate) fn starting_at(&self, offset: Offset) -> Option<usize> {
        self.list.binary_search_by_key(&offset, |run| run.base_offset).ok()
    }

    /// Inserts a run in offset order.
    pub(crate) fn insert(&mut self, run: RunRef) {
        if self.list.is_empty() {
            self.list.reserve_exact(1); // most partitions have one
        }
        let at = self.list.partition_point(|known| known.base_offset < run.base_offset);
        self.splice(at..at, &[run]);
    }

    /// Replaces a range of the list, and returns what was there.
    pub(crate) fn splice(&mut self, range: Range<usize>, new: &[RunRef]) -> Vec<RunRef> {
        let old = Vec::from_iter(self.list.splice(range, new.iter().copied()));
        self.recount(&old, new);
        old
    }

    /// Removes the runs of the segments for which `is_gone` returns true.
    pub(crate) fn remove_segments(&mut self, is_gone: impl Fn(FileNumber) -> bool) {
        let old = Vec::from_iter(self.list.extract_if(.., |run| !run.is_page() && is_gone(run.file)));
        self.recount(&old, &[]);
    }

    /// Changes the offsets or times of a run.
    pub(crate) fn adjust(&mut self, index: usize, change: impl FnOnce(&mut RunRef)) {
        let before = self.list[index];
        change(&mut self.list[index]);
        assert_eq!((before.bytes, before.count()), (self.list[index].bytes, self.list[index].count()));
    }

    fn recount(&mut self, old: &[RunRef], new: &[RunRef]) {
        // Sizes come from the disk, and may be absurd.
        for run in old {
            (self.bytes, self.count) = (self.bytes.wrapping_sub(run.bytes), self.count - run.count());
            self.saved_bytes = self.saved_bytes.wrapping_sub(run.savings.bytes());
        }
        for run in new {
            (self.bytes, self.count) = (self.bytes.wrapping_add(run.bytes), self.count + run.count());
            self.saved_bytes = self.saved_bytes.wrapping_add(run.savings.bytes());
        }
        let newest =
            |runs: &[RunRef]| runs.iter().filter(|run| run.kind == RunKind::Merged).map(|run| run.file).max();
        let has_lost_newest = self.merged.is_some() && newest(old) == self.merged;
        self.merged = if has_lost_newest { newest(&self.list) } else { self.merged.max(newest(new)) };
        if self.list.capacity() > 4 * self.list.len().max(4) {
            self.list.shrink_to(2 * self.list.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_totals_follow_every_change() {
        let merged =
            |offsets, file| RunRef { kind: RunKind::Merged, ..RunRef::example(offsets, file, 10, 0) };
        let mut runs =
            Runs::from_iter([merged(10..20, 7), merged(0..10, 5), RunRef::example(20..30, 9, 1, 0)]);
        let totals = |runs: &Runs| (runs.bytes(), runs.count(), runs.merged().map(|file| file.0));
        assert_eq!(totals(&runs), (21, 3, Some(7)));
        runs.remove_segments(|file| file.0 == 7);
        assert_eq!(totals(&runs), (11, 2, Some(5)));
        let page = RunRef { kind: RunKind::Page, entry_count: 2, ..RunRef::example(0..30, 11, 11, 0) };
        assert_eq!(runs.splice(0..2, &[page]).len(), 2);
        assert_eq!(totals(&runs), (11, 2, None));
    }

    #[test]
    fn bytes_are_estimated_by_offsets() {
        let run = RunRef::example(10..20, 0, 1000, 0);
        assert_eq!([0, 10, 13, 20, 99].map(|at| run.bytes_before(Offset(at))), [0, 0, 300, 1000, 1000]);
    }
}
