//! The policy's decisions for made-up segments.

use super::*;
use crate::config::Config;
use crate::config::sizes::Sizes;
use crate::manifest::{SegmentKind, SegmentMeta};

const MIB: u64 = 1 << 20;
const DAY_MS: i64 = 86_400_000;
const PLENTY: Space = Space { free_bytes: u64::MAX, reserved_bytes: 0, is_short: false };

/// Single-run segments, oldest first, with default settings. Each is given as (batch bytes, live bytes).
fn segments(all: &[(u64, u64)]) -> Segments {
    let mut segments =
        Segments::new(Sizes::new(&crate::config::memory::resolved(&Config::default()), 32 * MIB, 64));
    for (file, &(batch_bytes, live_bytes)) in (0..).map(FileNumber).zip(all) {
        let (file_bytes, kind) = (batch_bytes + 4096, SegmentKind::Own);
        let meta = SegmentMeta { file, file_bytes, footer_crc: 0, runs: 1, kind, batch_bytes };
        let empty = SegmentState::new(meta, 0, Lifetime::Permanent, &[]);
        let mut segment = SegmentState { live_bytes, live_runs: 1, ..empty };
        if live_bytes < batch_bytes {
            segment.note_removal(0, None);
        }
        segments.insert(segment);
    }
    segments
}

fn decide(segments: &Segments, space: Space, now_ms: i64) -> Option<Job> {
    next_job(&Survey { segments, space, now_ms, is_busy: false, compaction: None, regrouping: Vec::new() })
}

fn rewrite(files: impl IntoIterator<Item = u64>, reason: Reason) -> Option<Job> {
    Some(Job::Rewrite(files.into_iter().map(FileNumber).collect(), reason))
}

#[test]
fn waste_is_reclaimed_where_it_is_cheapest_once_it_exceeds_the_budget() {
    let within = segments(&[(96 * MIB, 96 * MIB), (96 * MIB, 60 * MIB)]);
    assert_eq!(decide(&within, PLENTY, 10_000), None);
    let beyond = segments(&[(96 * MIB, 70 * MIB), (96 * MIB, 50 * MIB), (96 * MIB, 60 * MIB)]);
    assert_eq!(decide(&beyond, PLENTY, 0), None, "the trims may go on");
    assert_eq!(decide(&beyond, PLENTY, 10_000), rewrite([1], Reason::Reclaim));
    let sparse = segments(&[(96 * MIB, 96 * MIB), (8 * MIB, 3 * MIB)]);
    assert_eq!(decide(&sparse, PLENTY, 0), rewrite([1], Reason::Reclaim));
}

#[test]
fn on_a_busy_device_a_few_sparse_segments_wait_while_they_are_trimmed() {
    let busy = |count, now_ms| {
        let segments = &segments(&vec![(32 * MIB, 8 * MIB); count]);
        next_job(&Survey {
            segments,
            space: PLENTY,
            now_ms,
            is_busy: true,
            compaction: None,
            regrouping: Vec::new(),
        })
    };
    let reclaim = rewrite([0], Reason::Reclaim);
    assert_eq!([busy(2, 0), busy(2, 3000), busy(20, 0)], [None, reclaim.clone(), reclaim.clone()]);
    assert_eq!(decide(&segments(&[(32 * MIB, 8 * MIB)]), PLENTY, 0), reclaim);
}

#[test]
fn any_removed_record_is_purged_after_half_of_its_time() {
    let mut segments = segments(&[(96 * MIB, 96 * MIB), (96 * MIB, 96 * MIB - 8)]);
    assert_eq!(decide(&segments, PLENTY, DAY_MS / 2 - 1), None);
    assert_eq!(decide(&segments, PLENTY, DAY_MS / 2), rewrite([1], Reason::Purge));
    assert_eq!(decide(&segments, PLENTY, -1), rewrite([1], Reason::Purge), "the clock was set back");
    segments.tick(0, 1000);
    assert_eq!(decide(&segments, PLENTY, 500), rewrite([1], Reason::Purge));
}

#[test]
fn a_full_disk_is_freed_from_the_reserve_or_else_by_holes() {
    let short = |free_mib| Space { free_bytes: free_mib * MIB, reserved_bytes: 200 * MIB, is_short: true };
    let mut segments = segments(&[(96 * MIB, 90 * MIB), (96 * MIB, 64 * MIB)]);
    assert_eq!(decide(&segments, short(96), 0), rewrite([1], Reason::Reclaim));
    assert_eq!(decide(&segments, short(4), 0), Some(Job::Punch(FileNumber(1))));
    for file in [0, 1].map(FileNumber) {
        segments.update(file, |it| {
            it.removed = it.removed.map(|it| crate::state::summary::Removed { is_punched: true, ..it })
        });
    }
    assert_eq!(decide(&segments, short(4), 0), None);
    segments.remove(FileNumber(1));
    assert_eq!(decide(&segments, short(96), 0), rewrite([0], Reason::Reclaim), "the holes freed nothing");
}

#[test]
fn copies_of_linked_segments_take_a_quarter_of_the_free_space() {
    let room =
        |mib: u64| Space { free_bytes: (200 + mib) * MIB, reserved_bytes: 200 * MIB, is_short: mib == 0 };
    // More linked segments than a decision considers, followed by one that is not linked.
    let mut segments = segments(&[(96 * MIB, 96 * MIB - 8); CANDIDATES_MAX + 2]);
    let last = FileNumber(CANDIDATES_MAX as u64 + 1);
    (0..last.0).for_each(|file| segments.update(FileNumber(file), |it| it.set_linked(true)));
    assert_eq!(decide(&segments, room(0), 0), Some(Job::Punch(last)));
    assert_eq!(decide(&segments, room(100), DAY_MS), rewrite([last.0], Reason::Purge));

    segments.update(last, |it| (it.meta.kind, it.removed) = (SegmentKind::Merged, None));
    assert_eq!(decide(&segments, room(0), DAY_MS), None);
    assert_eq!(decide(&segments, room(660), DAY_MS), None, "one copy exists already");
    assert_eq!(decide(&segments, room(680), DAY_MS), rewrite([0], Reason::Purge));
    segments.update(last, |it| it.set_linked(true));
    assert_eq!(decide(&segments, room(390), DAY_MS), rewrite([0], Reason::Purge), "after the next backup");
}

#[test]
fn small_segments_are_merged_with_others_of_their_size() {
    let of = |sizes: &[(usize, u64)]| {
        let all = sizes.iter().flat_map(|&(count, kib)| vec![(kib << 10, kib << 10); count]);
        decide(&segments(&Vec::from_iter(all)), PLENTY, 0)
    };
    assert_eq!(of(&[(15, 10)]), None);
    assert_eq!(of(&[(17, 10)]), rewrite(0..16, Reason::Merge));
    assert_eq!(of(&[(15, 160), (15, 10)]), None);
    assert_eq!(of(&[(15, 160), (16, 10)]), rewrite(15..31, Reason::Merge));
    assert_eq!(of(&[(1, 160), (14, 10), (1, 160)]), rewrite(0..16, Reason::Merge), "those between go along");
    assert_eq!(of(&[(99, 4096)]), None);
}
