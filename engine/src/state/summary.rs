//! The summary of one segment, from which maintenance decides without reading the file.

use thalweg_io::BLOCK;

use crate::config::sizes::Sizes;
use crate::ids::FileNumber;
use crate::manifest::{SegmentKind, SegmentMeta};
use crate::segment::{ENTRY_BYTES, RUN_BYTES, Run};
use crate::state::lifetime::Lifetime;

/// From this size on, random reads are about as fast as sequential ones.
const PIECE_BYTES_MIN: u64 = 64 << 10;
/// A rewrite for space must free one part in this many of what it copies.
const WASTE_ONE_IN: u64 = 6;
/// Up to one part in this many is *minor*: not worth copying the rest for.
pub(crate) const MINOR_ONE_IN: u64 = 16;

/// Coordinates a merge that has taken a segment with truncations of the segment's runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rewrite {
    #[default]
    Current,
    /// A truncation has changed one of its runs, so the merge must start over.
    Outdated,
    /// The merge is replacing it, so truncations of its runs wait.
    Committing,
}

/// The removed records whose bytes are still in a segment. Times are wall clock, ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Removed {
    pub first_ms: i64,
    pub last_ms: i64,
    /// The shortest `segment_age_max_ms` of their partitions, which is also a deadline for the purge.
    pub within_ms: u64,
    /// Whether holes were punched for all of them, as far as that is possible.
    pub is_punched: bool,
}

/// The retry delay of a segment whose rewrite failed, so that it does not hold up other segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub since_ms: i64,
    pub delay_ms: i64,
}

/// A segment, and how much of it is still live.
#[derive(Clone, Debug)]
pub(crate) struct SegmentState {
    pub meta: SegmentMeta,
    /// When the segment, or the newest input of its merge, was created, ms since the Unix epoch.
    pub created_ms: i64,
    /// Entries of its index.
    pub entries: u64,
    /// The bytes that compression saves in all its runs, live or not.
    pub saved_bytes: u64,
    pub lifetime: Lifetime,
    /// Bytes of runs that partitions still refer to.
    pub live_bytes: u64,
    /// Runs that partitions still refer to.
    pub live_runs: u32,
    /// An estimate of the bytes of those runs that were trimmed or truncated.
    pub trimmed_bytes: u64,
    pub punched_bytes: u64,
    pub removed: Option<Removed>,
    /// The index file that lists its runs, unless all of them are in memory.
    pub index: Option<FileNumber>,
    /// When its runs were last changed or loaded, ms.
    pub used_ms: i64,
    /// Partitions are still being switched to this new segment.
    pub arriving: bool,
    /// A background task has exclusive use of the segment, to rewrite, recycle, index or remove it.
    pub taken: bool,
    /// How many of its runs were clipped by truncations that are not durable yet. Recovery still needs them.
    pub clips_in_flight: u32,
    /// Whether a truncation has ever clipped one of its runs.
    pub is_clipped: bool,
    pub rewrite: Rewrite,
    pub backoff: Option<Backoff>,
    /// The scrub has found it corrupt.
    pub is_corrupt: bool,
    /// Merging it would not reduce files or runs, because other segments lie between it and its neighbours.
    pub is_isolated: bool,
    /// A backup had a hard link to the file at the last check, so removing it frees nothing.
    pub is_linked: bool,
    /// A rewrite has replaced it in the manifest. It is dead, and stays only so that its file is recycled.
    pub is_replaced: bool,
}

impl SegmentState {
    /// A segment all of whose `runs` are live.
    pub(crate) fn new(meta: SegmentMeta, created_ms: i64, lifetime: Lifetime, runs: &[Run]) -> SegmentState {
        SegmentState {
            meta,
            created_ms,
            entries: runs.iter().map(|run| u64::from(run.entry_count)).sum(),
            saved_bytes: runs.iter().fold(0, |sum, run| sum.saturating_add(run.savings.bytes())),
            lifetime,
            live_bytes: runs.iter().fold(0, |sum, run| sum.saturating_add(run.bytes)),
            live_runs: runs.len() as u32,
            trimmed_bytes: 0,
            punched_bytes: 0,
            removed: None,
            index: None,
            used_ms: created_ms,
            arriving: false,
            taken: false,
            clips_in_flight: 0,
            is_clipped: false,
            rewrite: Rewrite::Current,
            backoff: None,
            is_corrupt: false,
            is_isolated: false,
            is_linked: false,
            is_replaced: false,
        }
    }

    /// Notes that some of its records are removed. During recovery, `now_ms` is the earliest possible time:
    /// when they were removed is not stored.
    pub(crate) fn note_removal(&mut self, now_ms: i64, within_ms: Option<u64>) {
        let last_ms = if now_ms == i64::MIN { self.created_ms } else { now_ms };
        let (first_ms, before) = self.removed.map_or((last_ms, u64::MAX), |it| (it.first_ms, it.within_ms));
        let within_ms = before.min(within_ms.unwrap_or(u64::MAX));
        self.removed = Some(Removed { first_ms, last_ms, within_ms, is_punched: false });
        // The records that made a rewrite fail, or not worthwhile, may be gone now.
        (self.backoff, self.is_isolated) = (None, false);
        self.used_ms = self.used_ms.max(last_ms);
    }

    /// Holes are punched again after a change, because a link may have prevented them.
    pub(crate) fn set_linked(&mut self, is_linked: bool) {
        self.is_linked = is_linked;
        self.removed.iter_mut().for_each(|removed| removed.is_punched = false);
    }

    /// Whether the segment is live, and no task, adoption or truncation is changing it.
    pub(crate) fn is_settled(&self) -> bool {
        !self.taken && self.clips_in_flight == 0 && self.live_runs > 0 && !self.arriving
    }

    /// Whether the segment has no live runs, and no task, adoption or truncation is using it.
    pub(crate) fn is_dead(&self) -> bool {
        self.live_runs == 0 && !self.arriving && !self.taken && self.clips_in_flight == 0
    }

    /// Whether a rewrite may take it now.
    pub(crate) fn is_available(&self, now_ms: i64) -> bool {
        let waits = |it: Backoff| (0..it.delay_ms).contains(&now_ms.saturating_sub(it.since_ms));
        self.is_settled() && !self.backoff.is_some_and(waits)
    }

    /// The bytes of the batches that a rewrite would copy.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.live_bytes.saturating_sub(self.trimmed_bytes)
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.meta.file_bytes.saturating_sub(self.punched_bytes)
    }

    /// An upper bound on the size of its rewritten copy, including index and padding.
    pub(crate) fn copy_bytes(&self) -> u64 {
        let index = u64::from(self.live_runs) * (RUN_BYTES + ENTRY_BYTES) as u64 + self.kept_bytes() / 1024;
        // An entry covers a fixed number of unpacked bytes. If that were left out, the index of records that
        // shrink very well would count as waste, which no number of rewrites could free.
        let for_units = (self.saved_bytes / 1024).min(self.entries.saturating_mul(ENTRY_BYTES as u64));
        self.kept_bytes().saturating_add(index + for_units + 2 * BLOCK as u64)
    }

    /// A lower bound on the space that a rewrite frees.
    pub(crate) fn waste_bytes(&self) -> u64 {
        self.disk_bytes().saturating_sub(self.copy_bytes())
    }

    /// Whether a rewrite frees enough of its padding and removed records to be worth the copy.
    pub(crate) fn is_wasteful(&self) -> bool {
        self.waste_bytes() > self.kept_bytes() / WASTE_ONE_IN
    }

    /// Whether less than `segment.live_percent_min` of it is in live runs.
    pub(crate) fn is_sparse(&self, sizes: &Sizes) -> bool {
        // The sizes come from the disk, and could overflow 64 bits.
        u128::from(self.live_bytes) * 100
            < u128::from(self.meta.batch_bytes) * u128::from(sizes.config.live_percent_min)
    }

    /// Whether longer runs are worth writing each of its bytes once more.
    pub(crate) fn has_short_runs(&self, sizes: &Sizes) -> bool {
        let SegmentMeta { kind, batch_bytes, runs, .. } = self.meta;
        kind == SegmentKind::Shared && batch_bytes / u64::from(runs.max(1)) < sizes.config.run_bytes_min
    }

    /// Whether it should be merged with others of its size.
    pub(crate) fn is_fragment(&self, sizes: &Sizes) -> bool {
        let small_bytes = if self.lifetime.is_keyed() { sizes.pack_bytes / 2 } else { sizes.small_bytes };
        let is_small = self.kept_bytes() < small_bytes && sizes.config.run_bytes_min > 0;
        !self.is_isolated && (is_small || self.has_short_runs(sizes))
    }

    /// Whether reading one partition from it takes many small requests.
    pub(crate) fn is_scattered(&self, sizes: &Sizes) -> bool {
        self.meta.kind == SegmentKind::Promoted
            && self.meta.runs > sizes.config.promote_partitions_max.max(1)
            && self.meta.batch_bytes / self.entries.max(1) < PIECE_BYTES_MIN
    }

    /// Whether its runs may move to an index file. Not if they are compacted, because compaction needs all
    /// runs of a partition, nor if any is clipped, because an index file can't record that.
    pub(crate) fn is_pageable(&self) -> bool {
        self.index.is_none() && self.live_runs > 0 && !self.is_clipped && !self.lifetime.is_keyed()
    }
}
