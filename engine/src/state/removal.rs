//! What trims and deletions do to the summaries of segments.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{FileNumber, Offset, PartitionId};
use crate::state::State;
use crate::state::runs::RunRef;

/// A page that its partition no longer has. Its runs count as live until it has been read.
pub(crate) struct DroppedPage {
    pub partition: PartitionId,
    pub page: RunRef,
    /// The partition's `segment_age_max_ms`.
    pub within_ms: Option<u64>,
}

/// An index file that is in use.
pub(crate) struct IndexState {
    pub segments: Vec<FileNumber>,
    pub dropped: Vec<DroppedPage>,
}

/// The index files of a shard.
#[derive(Default)]
pub(crate) struct Indexes {
    pub by_file: BTreeMap<FileNumber, IndexState>,
    /// The index files that have lost a page or a segment, and must be loaded and then removed.
    pub outdated: BTreeSet<FileNumber>,
    /// The index files that are no longer in use, but are still on the disk.
    pub unused: Vec<FileNumber>,
}

impl State {
    /// A partition no longer refers to a run or a page. Its part before `trimmed_to` was counted as trimmed.
    pub(crate) fn release_run(
        &mut self,
        id: PartitionId,
        run: RunRef,
        trimmed_to: Offset,
        within_ms: Option<u64>,
    ) {
        if run.is_page() {
            let Some(index) = self.indexes.by_file.get_mut(&run.file) else {
                unreachable!("an index file is in use while it has pages")
            };
            index.dropped.push(DroppedPage { partition: id, page: run, within_ms });
            self.indexes.outdated.insert(run.file);
            return;
        }
        self.segments.remove_records(run.file, within_ms, |segment| {
            segment.live_bytes = segment.live_bytes.saturating_sub(run.bytes);
            segment.trimmed_bytes = segment.trimmed_bytes.saturating_sub(run.bytes_before(trimmed_to));
            segment.live_runs = segment.live_runs.saturating_sub(1);
        });
    }

    /// Releases the runs before a partition's log start, which was `before` when they were last counted.
    pub(crate) fn release_trimmed_runs(&mut self, id: PartitionId, before: Offset) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        let (log_start, within_ms) = (partition.log_start, partition.config.segment_age_max_ms);
        while partition.tail.front().is_some_and(|entry| entry.end_offset() <= log_start) {
            partition.tail.pop_front();
        }
        let keep = partition.runs.partition_point(|run| run.end_offset <= log_start);
        let gone = partition.runs.splice(0..keep, &[]);
        // A page is counted once maintenance has loaded it.
        let first = partition.runs.first().filter(|run| !run.is_page() && run.base_offset < log_start);
        if let Some(run) = first.filter(|_| before < log_start) {
            let bytes = run.bytes_before(log_start) - run.bytes_before(before);
            self.segments.remove_records(run.file, within_ms, |segment| segment.trimmed_bytes += bytes);
        }
        gone.into_iter().for_each(|run| self.release_run(id, run, before, within_ms));
    }

    /// Removes a partition and releases its runs. False if there is none.
    pub(crate) fn remove_partition(&mut self, id: PartitionId) -> bool {
        let Some(gone) = self.partitions.remove(id) else { return false };
        self.prefixes.remove(&id);
        let within_ms = gone.config.segment_age_max_ms;
        gone.runs.iter().for_each(|run| self.release_run(id, *run, gone.log_start, within_ms));
        true
    }

    /// Forgets a segment that has left the manifest.
    pub(crate) fn remove_segment(&mut self, file: FileNumber) {
        let Some(segment) = self.segments.remove(file) else { return };
        assert_eq!(segment.live_runs, 0, "a segment is removed or recycled only when it has no live run");
        self.indexes.outdated.extend(segment.index);
    }

    /// Whether all records of a partition before `end` are trimmed or deleted.
    pub(crate) fn is_removed(&self, id: PartitionId, end: Offset) -> bool {
        self.partitions.get(id).is_none_or(|partition| end <= partition.log_start)
    }
}
