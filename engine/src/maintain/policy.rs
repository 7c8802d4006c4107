//! The rewrite policy: a pure function from the segments' summaries and the free space to the next job.
//!
//! | In this order | When |
//! |---|---|
//! | Repair | The scrub has found a segment corrupt. |
//! | Reclaim | Space is short, and a segment holds anything that can go. |
//! | Reclaim | Less than `segment.live_percent_min` of a segment is live. |
//! | Purge | Removed records have used three quarters of their time. |
//! | Merge | `segment.merge_fan_in` small segments of one lifetime are in one size tier. |
//! | Compact | A partition is due. |
//! | Reclaim | Segments waste over a quarter of their live bytes plus a WAL file, or of the free space. |
//! | Purge | Removed records have used half of their time. |
//! | Regroup | The device has room, or a reader needs a scattered segment. |
//!
//! Writes are bounded too. Reclaiming copies at most six bytes for each that it frees, unless space is short.
//! Merging copies a byte about once per size tier. Every rewrite separates records by their
//! [lifetime](Lifetime), so a neighbour's retention makes it copy a record once.
//!
//! Rewriting a segment that a backup [links](super::links) to frees nothing until that backup goes. So the
//! copies that reclaiming, purging and regrouping make between two backups may take only a quarter of the
//! free space. Repair, merging and compaction go on, because without them the log would grow or stay corrupt.

use std::collections::BTreeMap;

use crate::ids::FileNumber;
use crate::maintain::space::Space;
use crate::planted::{Planted, planted};
use crate::state::SegmentState;
use crate::state::lifetime::Lifetime;
use crate::state::segments::{Queue, Segments};
use crate::state::summary::MINOR_ONE_IN;

/// The most segments of one queue that a decision looks at.
const CANDIDATES_MAX: usize = 256;
/// Segments may waste one part in this many of their live bytes, and of the free space.
const WASTE_ONE_IN: u64 = 4;
/// The copies of linked segments may take one part in this many of the space that would be free without them.
const COPIES_ONE_IN: u64 = 4;
/// A segment that is being trimmed will soon be empty. It waits until no record has gone for this many check
/// intervals,
const QUIET_CHECKS: u64 = 3;
/// but no longer than this many.
const TRIMMING_CHECKS_MAX: u64 = 60;
/// On a busy device, sparse segments wait in the same way, up to the size of this many WAL files. More would
/// come close to the backlog that slows appends.
const WAITING_FILES_MAX: u64 = 6;
/// A size tier reaches from its largest segment down to this part of it.
const TIER_ONE_IN: u64 = 4;
/// Below this size, all segments take the same space.
const TIER_BYTES_MIN: u64 = 8 << 10;

/// Why segments are rewritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Repair,
    Reclaim,
    Purge,
    Merge,
    /// It also copies this many bytes of compacted partitions that are not due.
    Compact {
        bystander_bytes: u64,
    },
    Regroup,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Job {
    /// Copies the live records of these segments to new ones.
    Rewrite(Vec<FileNumber>, Reason),
    /// Frees the removed records of a segment in place.
    Punch(FileNumber),
}

impl Job {
    pub(super) fn inputs(&self) -> &[FileNumber] {
        match self {
            Job::Rewrite(inputs, _) => inputs,
            Job::Punch(file) => std::slice::from_ref(file),
        }
    }
}

/// The inputs to the policy.
pub(super) struct Survey<'a> {
    pub segments: &'a Segments,
    pub space: Space,
    pub now_ms: i64,
    /// Whether commits leave the device too little room for copies.
    pub is_busy: bool,
    /// These two depend on partitions and readers, so their modules propose them.
    pub compaction: Option<Job>,
    pub regrouping: Vec<FileNumber>,
}

pub(super) fn next_job(survey: &Survey<'_>) -> Option<Job> {
    survey
        .repair()
        .or_else(|| survey.free_full_disk())
        .or_else(|| survey.sparse())
        .or_else(|| survey.purge(3))
        .or_else(|| survey.merge())
        .or_else(|| survey.compaction.clone())
        .or_else(|| survey.over_budget())
        .or_else(|| survey.purge(2))
        .or_else(|| survey.regroup())
}

impl<'a> Survey<'a> {
    fn available(&self, queue: Queue) -> impl Iterator<Item = &'a SegmentState> + Clone + use<'a> {
        let now_ms = self.now_ms;
        self.segments.queue(queue).filter(move |segment| segment.is_available(now_ms))
    }

    /// Whether a rewrite may copy `bytes` out of linked segments.
    fn may_duplicate(&self, bytes: u64) -> bool {
        let copied_bytes = self.segments.totals().unlinked_copy_bytes;
        let room_bytes = self.space.room_bytes().saturating_add(copied_bytes);
        bytes == 0 || copied_bytes.saturating_add(bytes) <= room_bytes / COPIES_ONE_IN
    }

    /// Rewrites the most urgent segment of a queue that is `wanted`. Unless the segment is linked, the
    /// rewrite may use the reserve, because it frees at least as much space as it takes.
    fn rewrite(&self, queue: Queue, reason: Reason, wanted: impl Fn(&SegmentState) -> bool) -> Option<Job> {
        let fits = |it: &SegmentState| match it.is_linked && reason != Reason::Repair {
            true => self.may_duplicate(it.copy_bytes()),
            false => it.copy_bytes() <= self.space.free_bytes,
        };
        let linked = self.segments.linked(queue).filter(|it| it.is_available(self.now_ms));
        let candidates = self.available(queue).take(CANDIDATES_MAX).chain(linked.take(CANDIDATES_MAX));
        // Finish the segments of one index file before the next is loaded.
        let segment = candidates.filter(|it| wanted(it) && fits(it)).min_by_key(|it| it.index.is_some())?;
        Some(Job::Rewrite(vec![segment.meta.file], reason))
    }

    fn repair(&self) -> Option<Job> {
        self.rewrite(Queue::Corrupt, Reason::Repair, |_| true)
    }

    fn free_full_disk(&self) -> Option<Job> {
        if !self.space.is_short {
            return None;
        }
        // A rewrite may have failed for lack of space, and so may the removal of a dead segment.
        let is_idle = |it: &&SegmentState| !it.taken && !it.arriving && !planted(Planted::NoReserve);
        let mut unpunched = self.segments.queue(Queue::Unpunched).take_while(|_| !self.segments.lacks_holes);
        let punch = || unpunched.find(is_idle).map(|it| Job::Punch(it.meta.file));
        self.rewrite(Queue::Wasteful, Reason::Reclaim, SegmentState::is_wasteful)
            .or_else(punch)
            // Punching holes can't free small batches that lie between live ones.
            .or_else(|| {
                self.rewrite(Queue::Purge, Reason::Reclaim, |it| it.waste_bytes() > it.kept_bytes() / 64)
            })
    }

    fn sparse(&self) -> Option<Job> {
        if self.segments.is_partly_trimmed {
            return None;
        }
        let sizes = &self.segments.sizes;
        let may_wait =
            self.is_busy && self.segments.totals().sparse_bytes <= WAITING_FILES_MAX * sizes.wal_file_bytes;
        self.rewrite(Queue::Wasteful, Reason::Reclaim, |segment| {
            // A small remainder is cheap to copy, and the WAL needs the file.
            let is_cheap = segment.live_bytes <= segment.meta.batch_bytes / MINOR_ONE_IN;
            segment.is_sparse(sizes) && (!may_wait || is_cheap || self.is_quiet(segment))
        })
    }

    /// Whether a segment is no longer being trimmed, or has waited long enough to become empty.
    fn is_quiet(&self, segment: &SegmentState) -> bool {
        let has_passed = |since_ms: i64, checks: u64| {
            self.now_ms.abs_diff(since_ms) >= checks * self.segments.sizes.config.check_interval_ms
        };
        segment.removed.is_none_or(|removed| {
            has_passed(removed.last_ms, QUIET_CHECKS) || has_passed(removed.first_ms, TRIMMING_CHECKS_MAX)
        })
    }

    fn over_budget(&self) -> Option<Job> {
        let (totals, sizes) = (self.segments.totals(), &self.segments.sizes);
        // Reclaim waste before the disk is full, so that appends are not rejected in the meantime.
        let waste_max = (totals.kept_bytes / WASTE_ONE_IN + sizes.wal_file_bytes)
            .min(self.space.room_bytes() / WASTE_ONE_IN);
        let is_within = totals.disk_bytes.saturating_sub(totals.kept_bytes) <= waste_max;
        if is_within || sizes.config.live_percent_min == 0 || planted(Planted::WasteIgnored) {
            return None;
        }
        self.rewrite(Queue::Wasteful, Reason::Reclaim, |it| it.is_wasteful() && self.is_quiet(it))
    }

    /// Purges a segment whose removed records have waited for `quarters` quarters of their purge deadline.
    fn purge(&self, quarters: u64) -> Option<Job> {
        let is_due = |segment: &SegmentState| {
            // After the clock was set back, it is not known how long they have waited.
            let is_ahead = segment.removed.is_some_and(|removed| removed.first_ms > self.now_ms);
            is_ahead || self.segments.purge_time_ms(segment, quarters).is_some_and(|it| it <= self.now_ms)
        };
        self.rewrite(Queue::Purge, Reason::Purge, is_due).filter(|_| !planted(Planted::PurgeSkipped))
    }

    fn merge(&self) -> Option<Job> {
        let mut by_lifetime = BTreeMap::<Lifetime, Vec<_>>::new();
        for segment in self.available(Queue::Fragments).filter(|_| !planted(Planted::FragmentsStay)) {
            by_lifetime.entry(segment.lifetime).or_default().push(segment);
        }
        let window = by_lifetime.values().find_map(|fragments| self.merge_window(fragments))?;
        Some(Job::Rewrite(window.iter().map(|segment| segment.meta.file).collect(), Reason::Merge))
    }

    /// The first neighbours among `fragments`, oldest first, that are worth a merge. A tier includes the
    /// smaller segments between its members: only a partition's consecutive runs become one.
    fn merge_window<'f>(&self, mut fragments: &'f [&'a SegmentState]) -> Option<&'f [&'a SegmentState]> {
        let size = |segment: &SegmentState| segment.kept_bytes().max(TIER_BYTES_MIN);
        while let Some(largest) = fragments.iter().map(|segment| size(segment)).max() {
            let last = fragments.iter().rposition(|segment| size(segment) >= largest / TIER_ONE_IN)?;
            let mut tier;
            (tier, fragments) = fragments.split_at(last + 1);
            while let Some(count) = self.full_window(tier) {
                let bytes = tier[..count].iter().fold(0u64, |sum, it| sum.saturating_add(it.copy_bytes()));
                if count > 1 && self.space.has_room_for(bytes) {
                    return Some(&tier[..count]);
                }
                tier = &tier[count..];
            }
        }
        None
    }

    /// How many segments at the front of a tier one merge takes; none if it should wait for more.
    fn full_window(&self, tier: &[&SegmentState]) -> Option<usize> {
        let sizes = &self.segments.sizes;
        let (mut small_bytes, mut run_bytes) = (0u64, 0u64);
        for (count, segment) in tier.iter().enumerate() {
            // Segments with short runs are split by partition instead, so their total has no limit.
            small_bytes += if segment.has_short_runs(sizes) { 0 } else { segment.kept_bytes() };
            run_bytes = run_bytes.saturating_add(segment.kept_bytes() / u64::from(segment.live_runs.max(1)));
            if small_bytes > sizes.segment_bytes_max || run_bytes > segment.lifetime.run_bytes_max() {
                return Some(count.max(1));
            } else if count + 1 == sizes.config.merge_fan_in as usize {
                return Some(count + 1);
            }
        }
        None
    }

    fn regroup(&self) -> Option<Job> {
        let fits = |files: &&[FileNumber]| {
            let inputs = files.iter().filter_map(|file| self.segments.get(*file));
            let linked_bytes = inputs.clone().filter(|it| it.is_linked).map(SegmentState::copy_bytes).sum();
            self.space.has_room_for(inputs.map(SegmentState::copy_bytes).sum())
                && self.may_duplicate(linked_bytes)
        };
        // The disk may have room for only one.
        let choices = [&self.regrouping[..], self.regrouping.get(..1)?];
        let inputs = choices.into_iter().find(fits)?;
        Some(Job::Rewrite(inputs.to_vec(), Reason::Regroup))
    }
}

#[cfg(test)]
mod tests;
