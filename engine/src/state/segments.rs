//! The segments of a shard, with running totals and queues of the segments that need work. Periodic jobs
//! visit only those queues, so their cost does not grow with the size of the log.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::MaintenanceConfig;
use crate::config::sizes::Sizes;
use crate::ids::FileNumber;
use crate::manifest::SegmentKind;
use crate::segment::ENTRY_BYTES_MIN;
use crate::state::runs::RunRef;
use crate::state::summary::{Rewrite, SegmentState};

/// Opening a segment costs as much as this many runs.
const SEGMENT_WEIGHT: u64 = 64;
/// Segments are ranked by their live share in this many steps, so that a removal rarely moves one.
const LIVE_STEPS: u128 = 20;

/// A kind of work that a segment may need. Each queue is ordered by urgency, and then by file. Linked
/// segments come last in the queues for space, so that they hold up no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    Dead,
    Corrupt,
    /// Sparse or wasteful segments, by their live share.
    Wasteful,
    /// Segments that hold removed records, by when their purge is due.
    Purge,
    /// Segments whose removed records can still be punched out, by their live share.
    Unpunched,
    /// Small segments that a merge may combine, by age.
    Fragments,
    /// Scattered segments that await regrouping, by age.
    Scattered,
    /// Segments whose runs are in memory and may be paged out, by age.
    Pageable,
}

const QUEUES: [Queue; 8] = [
    Queue::Dead,
    Queue::Corrupt,
    Queue::Wasteful,
    Queue::Purge,
    Queue::Unpunched,
    Queue::Fragments,
    Queue::Scattered,
    Queue::Pageable,
];

/// Sums over all segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// The space that live segments take, and the bytes of their live batches.
    pub disk_bytes: u64,
    pub kept_bytes: u64,
    /// The batches of segments that wait to be removed.
    pub dead_bytes: u64,
    /// The removed batches of sparse segments, and the part of them whose rewrite has failed, or would free
    /// nothing.
    pub sparse_bytes: u64,
    pub blocked_bytes: u64,
    /// The space of linked segments, and the part of it that only their backups need.
    pub linked_bytes: u64,
    pub linked_waste_bytes: u64,
    /// The space of rewritten segments that are not linked. A backup links all segments, so these are newer,
    /// and it may hold their inputs.
    pub unlinked_copy_bytes: u64,
    /// The [weight](SegmentState::weight) of pageable segments.
    pub pageable_weight: u64,
}

impl SegmentState {
    /// The cost of keeping the segment's runs in memory, measured in runs.
    pub(crate) fn weight(&self) -> u64 {
        u64::from(self.live_runs) + SEGMENT_WEIGHT
    }
}

/// All segments of a shard.
pub(crate) struct Segments {
    by_file: BTreeMap<FileNumber, SegmentState>,
    queues: [BTreeSet<(Rank, FileNumber)>; QUEUES.len()],
    totals: Totals,
    pub sizes: Sizes,
    /// The length of the largest segment since the log was opened.
    pub largest_bytes: u64,
    /// Bytes of compacted partitions that compaction may still copy without compacting them. Sealing adds to
    /// it, so those copies cost no more than producing the records did.
    pub compaction_credit: i64,
    /// The file system has refused to punch a hole.
    pub lacks_holes: bool,
    /// Retention is trimming partitions in several steps, so a segment that looks sparse may soon be empty.
    pub is_partly_trimmed: bool,
    /// The wall clock as maintenance last saw it; the lowest value until then.
    now_ms: i64,
    purge_within_ms: u64,
}

/// A place in a queue: whether it is among the linked segments at the end, and the urgency.
type Rank = (bool, i64);
/// What a segment adds to the queues and the totals.
type Share = ([Option<Rank>; QUEUES.len()], Totals);

impl Segments {
    pub(crate) fn new(sizes: Sizes) -> Segments {
        Segments {
            by_file: BTreeMap::new(),
            queues: Default::default(),
            totals: Totals::default(),
            largest_bytes: 0,
            compaction_credit: sizes.segment_bytes_max as i64,
            lacks_holes: false,
            is_partly_trimmed: false,
            sizes,
            now_ms: i64::MIN,
            purge_within_ms: MaintenanceConfig::default().purge_within_ms,
        }
    }

    pub(crate) fn get(&self, file: FileNumber) -> Option<&SegmentState> {
        self.by_file.get(&file)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_file.len()
    }

    /// The segments with file numbers from `first` on, in order.
    pub(crate) fn range(&self, first: FileNumber) -> impl Iterator<Item = &SegmentState> {
        self.by_file.range(first..).map(|(_, segment)| segment)
    }

    pub(crate) fn queue(&self, queue: Queue) -> impl DoubleEndedIterator<Item = &SegmentState> + Clone {
        self.queues[queue as usize].iter().map(|(_, file)| &self.by_file[file])
    }

    /// The linked segments at the end of a queue.
    pub(crate) fn linked(&self, queue: Queue) -> impl Iterator<Item = &SegmentState> {
        let first = ((true, i64::MIN), FileNumber(0));
        self.queues[queue as usize].range(first..).map(|(_, file)| &self.by_file[file])
    }

    pub(crate) fn queue_len(&self, queue: Queue) -> usize {
        self.queues[queue as usize].len()
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    pub(crate) fn is_scattered(&self, file: FileNumber) -> bool {
        self.get(file).is_some_and(|segment| segment.is_scattered(&self.sizes))
    }

    /// Whether a reader of `run` is a reason to regroup its segment: not if the run is contiguous already.
    pub(crate) fn needs_regrouping_for(&self, run: &RunRef) -> bool {
        self.is_scattered(run.file) && u64::from(run.entry_count) > 1 + run.bytes / u64::from(ENTRY_BYTES_MIN)
    }

    /// When a segment's removed records have waited for `quarters` quarters of their purge deadline, ms.
    pub(crate) fn purge_time_ms(&self, segment: &SegmentState, quarters: u64) -> Option<i64> {
        let removed = segment.removed?;
        let within_ms = removed.within_ms.min(self.purge_within_ms);
        Some(removed.first_ms.saturating_add_unsigned(within_ms / 4 * quarters))
    }

    /// Updates the current time and the purge deadline. Reorders the purge queue if the deadline has changed.
    pub(crate) fn tick(&mut self, now_ms: i64, purge_within_ms: u64) {
        self.now_ms = now_ms;
        if purge_within_ms != self.purge_within_ms {
            self.purge_within_ms = purge_within_ms;
            let due = |segment: &SegmentState| Some((self.rank(Queue::Purge, segment)?, segment.meta.file));
            self.queues[Queue::Purge as usize] = self.queue(Queue::Purge).filter_map(due).collect();
        }
    }

    pub(crate) fn insert(&mut self, segment: SegmentState) {
        let file = segment.meta.file;
        self.remove(file);
        self.largest_bytes = self.largest_bytes.max(segment.meta.file_bytes);
        if segment.lifetime.is_keyed() && segment.meta.kind != SegmentKind::Merged {
            self.compaction_credit = self.compaction_credit.saturating_add_unsigned(segment.live_bytes);
        }
        self.exchange(file, Share::default(), self.share(&segment));
        self.by_file.insert(file, segment);
    }

    pub(crate) fn remove(&mut self, file: FileNumber) -> Option<SegmentState> {
        let segment = self.by_file.remove(&file)?;
        self.exchange(file, self.share(&segment), Share::default());
        Some(segment)
    }

    /// Changes a segment, if it exists.
    pub(crate) fn update(&mut self, file: FileNumber, change: impl FnOnce(&mut SegmentState)) {
        let Some(before) = self.get(file).map(|segment| self.share(segment)) else { return };
        self.by_file.entry(file).and_modify(change);
        self.exchange(file, before, self.share(&self.by_file[&file]));
    }

    /// As [`update`](Self::update), for a change that removes records of a partition with this
    /// `segment_age_max_ms`.
    pub(crate) fn remove_records(
        &mut self,
        file: FileNumber,
        within_ms: Option<u64>,
        change: impl FnOnce(&mut SegmentState),
    ) {
        let now_ms = self.now_ms;
        self.update(file, |segment| {
            segment.note_removal(now_ms, within_ms);
            change(segment);
        });
    }

    /// Takes a segment for a background task. False if another has it, or it is gone.
    pub(crate) fn take(&mut self, file: FileNumber) -> bool {
        let is_free = self.get(file).is_some_and(|segment| !segment.taken);
        if is_free {
            self.update(file, |segment| (segment.taken, segment.rewrite) = (true, Rewrite::Current));
        }
        is_free
    }

    /// Takes a segment for removal, if it is still dead. It may not be: since the caller found it dead, its
    /// file may have been recycled into the WAL and promoted to a new segment.
    pub(crate) fn take_dead(&mut self, file: FileNumber) -> bool {
        self.get(file).is_some_and(SegmentState::is_dead) && self.take(file)
    }

    /// Releases a segment that was taken and is still there.
    pub(crate) fn give_back(&mut self, file: FileNumber) {
        self.update(file, |segment| (segment.taken, segment.rewrite) = (false, Rewrite::Current));
    }

    /// Releases a taken segment as dead, after a rewrite has replaced it in the manifest.
    pub(crate) fn give_back_replaced(&mut self, file: FileNumber) {
        self.remove_records(file, None, |segment| {
            (segment.live_runs, segment.live_bytes, segment.trimmed_bytes) = (0, 0, 0);
            segment.is_replaced = true;
        });
        self.give_back(file);
    }

    /// A dead promoted segment, whose file the WAL can reuse.
    pub(crate) fn recyclable(&self) -> Option<FileNumber> {
        let mut dead = self.queue(Queue::Dead);
        Some(dead.find(|segment| segment.meta.kind == SegmentKind::Promoted)?.meta.file)
    }

    /// A segment's place in a queue, if it belongs there.
    fn rank(&self, queue: Queue, segment: &SegmentState) -> Option<Rank> {
        let sizes = &self.sizes;
        let live_share = || {
            (u128::from(segment.kept_bytes()) * LIVE_STEPS / u128::from(segment.disk_bytes().max(1))) as i64
        };
        let urgency = match queue {
            Queue::Dead => segment.is_dead().then_some(0),
            Queue::Unpunched => {
                segment.removed.filter(|it| !it.is_punched && !segment.is_linked).map(|_| live_share())
            }
            _ if segment.live_runs == 0 => None,
            Queue::Corrupt => segment.is_corrupt.then_some(0),
            Queue::Wasteful => (segment.is_wasteful() || segment.is_sparse(sizes)).then(live_share),
            Queue::Purge => self.purge_time_ms(segment, 2),
            Queue::Fragments => segment.is_fragment(sizes).then_some(segment.created_ms),
            Queue::Scattered => segment.is_scattered(sizes).then_some(segment.created_ms),
            Queue::Pageable => segment.is_pageable().then_some(segment.created_ms),
        };
        Some((segment.is_linked && matches!(queue, Queue::Wasteful | Queue::Purge), urgency?))
    }

    fn share(&self, segment: &SegmentState) -> Share {
        let is_sparse = segment.is_sparse(&self.sizes);
        let sparse_bytes = if is_sparse { segment.meta.batch_bytes - segment.live_bytes } else { 0 };
        let bytes_if = |is_counted: bool, bytes: u64| if is_counted { bytes } else { 0 };
        let (is_linked, is_copy) = (segment.is_linked, segment.meta.kind == SegmentKind::Merged);
        let totals = match segment.live_runs {
            0 => Totals { dead_bytes: segment.meta.batch_bytes, ..Totals::default() },
            _ => Totals {
                disk_bytes: segment.disk_bytes(),
                kept_bytes: segment.kept_bytes(),
                dead_bytes: 0,
                sparse_bytes,
                blocked_bytes: bytes_if(segment.backoff.is_some() || is_linked, sparse_bytes),
                linked_bytes: bytes_if(is_linked, segment.disk_bytes()),
                linked_waste_bytes: bytes_if(is_linked, segment.waste_bytes()),
                unlinked_copy_bytes: bytes_if(is_copy && !is_linked, segment.disk_bytes()),
                pageable_weight: if segment.is_pageable() { segment.weight() } else { 0 },
            },
        };
        (QUEUES.map(|queue| self.rank(queue, segment)), totals)
    }

    fn exchange(&mut self, file: FileNumber, (old_ranks, old): Share, (new_ranks, new): Share) {
        for (queue, (old, new)) in self.queues.iter_mut().zip(old_ranks.into_iter().zip(new_ranks)) {
            if old != new {
                let was_queued = old.is_none_or(|rank| queue.remove(&(rank, file)));
                debug_assert!(was_queued, "a segment's rank changes only through `update`");
                queue.extend(new.map(|rank| (rank, file)));
            }
        }
        // Sizes come from the disk, and may be absurd.
        let exchange = |sum: &mut u64, old: u64, new: u64| *sum = sum.wrapping_sub(old).wrapping_add(new);
        let totals = &mut self.totals;
        exchange(&mut totals.disk_bytes, old.disk_bytes, new.disk_bytes);
        exchange(&mut totals.kept_bytes, old.kept_bytes, new.kept_bytes);
        exchange(&mut totals.dead_bytes, old.dead_bytes, new.dead_bytes);
        exchange(&mut totals.sparse_bytes, old.sparse_bytes, new.sparse_bytes);
        exchange(&mut totals.blocked_bytes, old.blocked_bytes, new.blocked_bytes);
        exchange(&mut totals.linked_bytes, old.linked_bytes, new.linked_bytes);
        exchange(&mut totals.linked_waste_bytes, old.linked_waste_bytes, new.linked_waste_bytes);
        exchange(&mut totals.unlinked_copy_bytes, old.unlinked_copy_bytes, new.unlinked_copy_bytes);
        exchange(&mut totals.pageable_weight, old.pageable_weight, new.pageable_weight);
    }
}
