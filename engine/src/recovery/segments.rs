//! Gives the partitions their runs, and the segments their summaries, before the WAL is replayed.

use crate::ids::{FileNumber, Offset};
use crate::manifest::StoredManifest;
use crate::recovery::indexes::{FoundIndex, FoundRuns};
use crate::recovery::replay::FoundSegment;
use crate::state::lifetime::Lifetime;
use crate::state::removal::IndexState;
use crate::state::runs::RunRef;
use crate::state::{SegmentState, State};

pub(super) fn add_segments(state: &mut State, loaded: &StoredManifest, found: &FoundRuns) {
    found.indexes.iter().for_each(|index| add_index(state, loaded, index));
    found.footers.iter().for_each(|footer| add_footer(state, loaded, footer));
    state.indexes.unused.clone_from(&found.unused);
    // Index files take their numbers without an edit of the manifest.
    for file in found.indexes.iter().map(|index| index.file).chain(found.unused.iter().copied()) {
        state.next_file = state.next_file.max(FileNumber(file.0.saturating_add(1)));
    }
}

fn add_index(state: &mut State, loaded: &StoredManifest, index: &FoundIndex) {
    for found in &index.segments {
        let meta = loaded.manifest.segments[&found.file].clone();
        let (entries, live_bytes, live_runs) = (found.entries, found.live_bytes, found.live_runs);
        let empty = SegmentState::new(meta, found.created_ms, found.lifetime, &[]);
        let (saved_bytes, index) = (found.saved_bytes, Some(index.file));
        let mut segment = SegmentState { entries, live_bytes, live_runs, saved_bytes, index, ..empty };
        if live_runs < segment.meta.runs {
            segment.note_removal(i64::MIN, None);
        }
        state.segments.insert(segment);
    }
    let segments = index.segments.iter().map(|segment| segment.file).collect();
    state.indexes.by_file.insert(index.file, IndexState { segments, dropped: Vec::new() });
    for &(id, page) in &index.pages {
        match state.partitions.get_mut(id) {
            Some(partition) if page.end_offset > partition.log_start => partition.runs.insert(page),
            partition => {
                let within_ms = partition.and_then(|it| it.config.segment_age_max_ms);
                state.release_run(id, page, Offset(0), within_ms);
            }
        }
    }
}

fn add_footer(state: &mut State, loaded: &StoredManifest, found: &FoundSegment) {
    let FoundSegment { file, created_ms, ref runs } = *found;
    let (meta, lifetime) =
        (loaded.manifest.segments[&file].clone(), Lifetime::of_runs(&state.partitions, runs));
    let mut segment = SegmentState::new(meta, created_ms, lifetime, runs);
    segment.is_clipped = loaded.manifest.is_clipped(file);
    for run in runs {
        let whole = RunRef::new(file, run, segment.meta.kind, created_ms);
        let clip = loaded.manifest.clip(file, run.partition);
        let end_offset = clip.map_or(run.end_offset, |clip| clip.min(run.end_offset));
        let is_clipped_away = clip.is_some_and(|clip| clip <= run.base_offset);
        match state.partitions.get_mut(run.partition) {
            Some(partition) if end_offset > partition.log_start && !is_clipped_away => {
                partition.runs.insert(RunRef { end_offset, ..whole });
                if run.compacted {
                    partition.compacted_to = partition.compacted_to.max(end_offset);
                    partition.note_clean_to(end_offset);
                }
                if run.base_offset < partition.log_start || end_offset < run.end_offset {
                    let kept = whole.bytes_before(end_offset) - whole.bytes_before(partition.log_start);
                    segment.trimmed_bytes = segment.trimmed_bytes.saturating_add(run.bytes - kept);
                    segment.note_removal(i64::MIN, partition.config.segment_age_max_ms);
                }
            }
            partition => {
                segment.live_bytes = segment.live_bytes.saturating_sub(run.bytes);
                segment.live_runs -= 1;
                segment.note_removal(i64::MIN, partition.and_then(|it| it.config.segment_age_max_ms));
            }
        }
    }
    state.segments.insert(segment);
}
