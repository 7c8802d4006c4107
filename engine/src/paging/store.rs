//! Moves the runs of the least recently used segments from memory to an index file.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use crate::ids::{FileNumber, PartitionId};
use crate::manifest::{ManifestError, SegmentMeta};
use crate::paging::format::{Header, IndexedSegment, RECORD_BYTES, index_path, push_run};
use crate::paging::load::{PageError, STEP_RUNS, read_footers};
use crate::record::{Oldest, Savings};
use crate::state::removal::IndexState;
use crate::state::runs::{RunKind, RunRef};
use crate::state::segments::{Queue, Segments};
use crate::state::{Core, SegmentState, State};

/// An index file takes at least one part in this many of the memory limit for runs.
const FILES_IN_MEMORY: u64 = 4;
/// An index file is written only once its pages would average about this many runs, or it would save little.
/// A memory limit of fewer runs lowers this threshold.
const PAGE_RUNS_MIN: u64 = 8;
/// The most runs in a page, because every fetch from a page reads all of it.
const PAGE_RUNS_MAX: usize = 256;

/// Consecutive runs of a partition.
type Page = (PartitionId, Vec<RunRef>);

/// The segments for the next index file, if the runs in memory take more than `bytes_max`.
pub(crate) fn choose_segments(segments: &Segments, bytes_max: u64, now_ms: i64) -> Option<Vec<SegmentMeta>> {
    let weight_max = bytes_max / size_of::<RunRef>() as u64;
    if segments.totals().pageable_weight <= weight_max {
        return None;
    }
    // Group segments of similar age, which makes long pages.
    let (mut groups, mut group) = (Vec::new(), Vec::<&SegmentState>::new());
    let (mut weight, mut runs, mut widest) = (0, 0, 0);
    for segment in segments.queue(Queue::Pageable).filter(|segment| segment.is_available(now_ms)) {
        group.push(segment);
        (weight, runs) = (weight + segment.weight(), runs + u64::from(segment.live_runs));
        widest = u64::from(segment.live_runs).max(widest);
        if weight >= weight_max / FILES_IN_MEMORY && runs >= PAGE_RUNS_MIN.min(weight_max) * widest {
            groups.push(std::mem::take(&mut group));
            (weight, runs, widest) = (0, 0, 0);
        }
    }
    // The newest segments, and those that retention is removing, stay in memory however large they are.
    let has_choice = groups.len() >= 3;
    let coldest = groups.into_iter().min_by_key(|group| group.iter().map(|segment| segment.used_ms).max());
    Some(coldest.filter(|_| has_choice)?.iter().map(|segment| segment.meta.clone()).collect())
}

/// Writes an index file for `segments`, which the caller has taken, and replaces their runs by its pages.
pub(crate) async fn store_index<E>(core: &Rc<Core>, segments: &[SegmentMeta]) -> Result<(), E>
where
    E: From<PageError> + From<ManifestError> + From<io::Error>,
{
    let _alone = core.paging.lock().await;
    // Use the footers to find the runs: a partition may have far too many to search them all.
    let found = read_footers(core, segments).await?;
    let mut pages = Vec::new();
    for (at, (id, runs)) in found.into_iter().enumerate() {
        add_pages(&core.state(), id, &runs, &mut pages);
        if at % 64 == 63 {
            core.reactor.yield_now().await;
        }
    }
    // The index file omits removed runs, so commit their removal: the WAL's copy may become corrupt.
    core.commit_manifest(Vec::new()).await?;
    // A truncation that is not durable yet may have removed runs that recovery still needs.
    if segments.iter().any(|meta| core.state().segments.get(meta.file).is_none_or(|it| it.is_clipped)) {
        return Ok(());
    }
    let index = core.state_mut().take_file_number();
    let (bytes, summaries) = encode(core, index, segments, &pages).await;
    core.scheduler.write_file(index_path(&core.dir, index), &bytes).await?;
    {
        let mut state = core.state_mut();
        let files = Vec::from_iter(segments.iter().map(|meta| meta.file));
        files.iter().for_each(|file| state.segments.update(*file, |segment| segment.index = Some(index)));
        state.indexes.by_file.insert(index, IndexState { segments: files, dropped: Vec::new() });
    }
    for (at, ((id, runs), page)) in pages.iter().zip(summaries).enumerate() {
        replace_by_page(&mut core.state_mut(), *id, runs, page);
        if at % 64 == 63 {
            core.reactor.yield_now().await;
        }
    }
    Ok(())
}

/// Groups those of a partition's `runs` that are still live into pages.
fn add_pages(state: &State, id: PartitionId, runs: &[RunRef], pages: &mut Vec<Page>) {
    let Some(partition) = state.partitions.get(id) else { return };
    let place = |run: &RunRef| {
        partition.runs.starting_at(run.base_offset).filter(|at| partition.runs[*at].file == run.file)
    };
    let places = Vec::from_iter(runs.iter().filter_map(place));
    for page in places.chunk_by(|a, b| a + 1 == *b).flat_map(|places| places.chunks(PAGE_RUNS_MAX)) {
        pages.push((id, page.iter().map(|at| partition.runs[*at]).collect()));
    }
}

/// The bytes of an index file, and the summaries of its pages.
async fn encode(
    core: &Core,
    index: FileNumber,
    segments: &[SegmentMeta],
    pages: &[Page],
) -> (Vec<u8>, Vec<RunRef>) {
    let first_run = 1 + segments.len() + pages.len();
    let (mut bytes, mut summaries) = (vec![0; first_run * RECORD_BYTES], Vec::new());
    let (mut live, mut step) = (BTreeMap::<FileNumber, (u64, u32)>::new(), 0);
    for (id, runs) in pages {
        summaries.push(summarize(index, (bytes.len() / RECORD_BYTES) as u32, runs));
        for run in runs {
            push_run(&mut bytes, *id, run);
            let (live_bytes, live_runs) = live.entry(run.file).or_default();
            (*live_bytes, *live_runs) = (*live_bytes + run.bytes, *live_runs + 1);
        }
        step += runs.len();
        if step >= STEP_RUNS {
            step = 0;
            core.reactor.yield_now().await;
        }
    }
    let (state, mut summary) = (core.state(), Vec::new());
    for &SegmentMeta { file, footer_crc, .. } in segments {
        let Some(&SegmentState { created_ms, entries, lifetime, saved_bytes, .. }) = state.segments.get(file)
        else {
            unreachable!("a segment stays while it is taken")
        };
        let (live_bytes, live_runs) = live.get(&file).copied().unwrap_or_default();
        IndexedSegment {
            file,
            footer_crc,
            created_ms,
            entries,
            live_bytes,
            live_runs,
            lifetime,
            saved_bytes,
        }
        .push(&mut summary);
    }
    pages.iter().zip(&summaries).for_each(|((id, _), page)| push_run(&mut summary, *id, page));
    let (directory, shard, summary_crc) = (core.directory, core.shard, crc32c::crc32c(&summary));
    let (segments, pages, mut front) = (segments.len() as u32, pages.len() as u32, Vec::new());
    Header { directory, shard, file: index, segments, pages, summary_crc }.push(&mut front);
    front.append(&mut summary);
    bytes[..front.len()].copy_from_slice(&front);
    (bytes, summaries)
}

fn summarize(index: FileNumber, first_entry: u32, runs: &[RunRef]) -> RunRef {
    let first =
        RunRef { file: index, first_entry, entry_count: 1, late_s: 0, kind: RunKind::Page, ..runs[0] };
    let page = runs[1..].iter().fold(first, |page, run| RunRef {
        end_offset: run.end_offset,
        oldest_ms: page.oldest_ms.min(run.oldest_ms),
        max_timestamp_ms: page.max_timestamp_ms.max(run.max_timestamp_ms),
        bytes: page.bytes + run.bytes,
        entry_count: page.entry_count + 1,
        ..page
    });
    let mut oldest = Oldest::default();
    runs.iter()
        .filter(|run| run.entry_count > 0)
        .for_each(|run| oldest.add(run.max_timestamp_ms, run.spread));
    let savings = Savings::of(runs.iter().map(|run| run.savings.bytes()).sum());
    RunRef { spread: oldest.spread(page.max_timestamp_ms), savings, ..page }
}

/// Runs that have changed since they were written stay in memory, as if their page had been loaded.
fn replace_by_page(state: &mut State, id: PartitionId, runs: &[RunRef], page: RunRef) {
    let Some(partition) = state.partitions.get_mut(id) else { return };
    let Some(first) = partition.runs.starting_at(page.base_offset) else { return };
    if partition.runs[first..].starts_with(runs) && page.base_offset >= partition.log_start {
        partition.runs.splice(first..first + runs.len(), &[page]);
    }
}
