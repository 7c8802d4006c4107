//! Reads pages for fetches, and brings them back into memory for maintenance.

use std::collections::BTreeMap;

use thalweg_io::{Op, OpenMode, View};

use crate::ids::{FileNumber, Offset, PartitionId};
use crate::mailbox::fetch::FetchError;
use crate::manifest::{SegmentKind, SegmentMeta};
use crate::paging::format::{Header, RECORD_BYTES, index_path, read_run};
use crate::scheduler::Class;
use crate::segment::{Origin, ReadFault, SegmentReader};
use crate::state::removal::DroppedPage;
use crate::state::runs::{RunKind, RunRef};
use crate::state::{Core, State};

/// Runs that are decoded or moved between two turns of the shard.
pub(super) const STEP_RUNS: usize = 2048;

/// Runs by partition, in offset order.
pub(super) type RunsByPartition = BTreeMap<PartitionId, Vec<RunRef>>;

/// An index file or a segment's footer could not be read.
#[derive(Debug, thiserror::Error)]
#[error("file {:016x}, {source}", file.0)]
pub(crate) struct PageError {
    pub file: FileNumber,
    pub source: ReadFault,
}

impl PageError {
    pub(crate) fn of_fetch(self, partition: PartitionId, offset: Offset) -> FetchError {
        match self.source.origin {
            Origin::Data => FetchError::corrupt(partition, offset, self.file, self.source),
            Origin::Device | Origin::Host => FetchError::passing(partition, offset, self.file, &self.source),
        }
    }
}

/// Reads `len` bytes of an index file at `position`, or all of the file.
async fn read_bytes(
    core: &Core,
    class: Class,
    index: FileNumber,
    part: Option<(u64, usize)>,
) -> Result<View, ReadFault> {
    let opened = core.reactor.open(index_path(&core.dir, index), OpenMode::Read).await;
    let (file, file_len) = opened.map_err(|error| ReadFault::io(0, &error))?;
    let (position, len) = part.unwrap_or((0, file_len as usize));
    let bytes = SegmentReader::new(&core.scheduler, class, file, file_len).load(position, len).await;
    let _ = core.reactor.run(Op::Close { file }).await;
    bytes
}

/// Decodes a run of `index`.
fn decode_run(state: &State, index: FileNumber, record: &[u8]) -> Result<(PartitionId, RunRef), ReadFault> {
    let (partition, run) = read_run(record, RunKind::Sealed).map_err(|error| ReadFault::data(0, error))?;
    let segment = state.segments.get(run.file).filter(|segment| segment.index == Some(index));
    let is_merged = segment.is_some_and(|segment| segment.meta.kind == SegmentKind::Merged);
    Ok((partition, if is_merged { run.into_merged() } else { run }))
}

/// The part of a partition's `runs` that a page stands for, if all of it is there.
fn runs_of<'a>(page: &RunRef, runs: &'a [RunRef]) -> Result<&'a [RunRef], ReadFault> {
    let first = runs.partition_point(|run| run.base_offset < page.base_offset);
    let found = runs.get(first..first + page.entry_count as usize).unwrap_or_default();
    let ends = found.first().zip(found.last()).map(|(first, last)| (first.base_offset, last.end_offset));
    let bytes = found.iter().fold(0u64, |sum, run| sum.wrapping_add(run.bytes));
    let is_ordered = found.is_sorted_by(|before, after| before.end_offset <= after.base_offset);
    match is_ordered && (ends, bytes) == (Some((page.base_offset, page.end_offset)), page.bytes) {
        true => Ok(found),
        false => Err(ReadFault::data(0, format!("the runs from offset {} on are missing", page.base_offset))),
    }
}

/// The runs of a page, for a fetch: they do not stay in memory. None if the index file was unreadable, and
/// the page has been replaced by its runs instead.
pub(crate) async fn read_page(
    core: &Core,
    class: Class,
    partition: PartitionId,
    page: &RunRef,
) -> Result<Option<Vec<RunRef>>, PageError> {
    let part = (u64::from(page.first_entry) * RECORD_BYTES as u64, page.entry_count as usize * RECORD_BYTES);
    let read = read_bytes(core, class, page.file, Some(part)).await.and_then(|bytes| {
        let mut runs = Vec::new();
        for record in bytes.chunks(RECORD_BYTES) {
            let (owner, run) = decode_run(&core.state(), page.file, record)?;
            runs.extend((owner == partition).then_some(run));
        }
        Ok(runs_of(page, &runs)?.to_vec())
    });
    match read {
        Ok(runs) => Ok(Some(runs)),
        Err(source) if source.origin == Origin::Host => Err(PageError { file: page.file, source }),
        Err(_) => load_index(core, page.file).await.map(|()| None),
    }
}

/// Replaces a page by its runs, unless it is gone.
pub(crate) async fn load_page(
    core: &Core,
    class: Class,
    partition: PartitionId,
    page: &RunRef,
) -> Result<(), PageError> {
    if let Some(runs) = read_page(core, class, partition, page).await? {
        install(&mut core.state_mut(), partition, page, &runs);
    }
    Ok(())
}

fn install(state: &mut State, id: PartitionId, page: &RunRef, runs: &[RunRef]) {
    let Some(partition) = state.partitions.get_mut(id) else { return };
    let Some(at) = partition.runs.starting_at(page.base_offset).filter(|at| partition.runs[*at] == *page)
    else {
        return;
    };
    partition.runs.splice(at..at + 1, runs);
    if at == 0 {
        // The trim may be from before the last restart, which must not postpone the purge.
        let within_ms = partition.config.segment_age_max_ms;
        for run in runs.iter().take_while(|run| run.base_offset < partition.log_start) {
            state.segments.update(run.file, |segment| segment.note_removal(i64::MIN, within_ms));
        }
        state.release_trimmed_runs(id, Offset(0));
    }
}

/// Replaces all pages of an index file by their runs, and stops using the file.
pub(crate) async fn load_index(core: &Core, index: FileNumber) -> Result<(), PageError> {
    let _alone = core.paging.lock().await;
    if !core.state().indexes.by_file.contains_key(&index) {
        return Ok(());
    }
    let loaded = match read_index(core, index).await {
        Ok(runs) => install_all(core, index, &runs).await,
        Err(error) => Err(error),
    };
    if let Err(error) = loaded {
        if error.origin == Origin::Host {
            return Err(PageError { file: index, source: error });
        }
        let runs = read_indexed_footers(core, index).await?;
        let (shard, file) = (core.shard.0, index_path(&core.dir, index));
        let file = file.display();
        // Don't warn in a read-only log: the writer in another process may have replaced the file.
        if !core.is_read_only {
            tracing::warn!(shard, %file, %error, "an index file is unreadable; reading the segments instead");
        }
        install_all(core, index, &runs).await.map_err(|source| PageError { file: index, source })?;
    }
    Ok(())
}

async fn read_indexed_footers(core: &Core, index: FileNumber) -> Result<RunsByPartition, PageError> {
    let is_needed = |file| indexed_segments(&core.state(), index).iter().any(|meta| meta.file == file);
    loop {
        let segments = indexed_segments(&core.state(), index);
        match read_footers(core, &segments).await {
            // The segment was removed meanwhile.
            Err(error) if !is_needed(error.file) => {}
            read => return read,
        }
    }
}

/// The segments of an index file that a page may still refer to.
fn indexed_segments(state: &State, index: FileNumber) -> Vec<SegmentMeta> {
    let files = state.indexes.by_file.get(&index).map_or(&[][..], |index| &index.segments);
    let segments = files.iter().filter_map(|file| state.segments.get(*file));
    segments.filter(|it| it.index == Some(index) && it.live_runs > 0).map(|it| it.meta.clone()).collect()
}

async fn read_index(core: &Core, index: FileNumber) -> Result<RunsByPartition, ReadFault> {
    let bytes = read_bytes(core, Class::Maintenance, index, None).await?;
    let header = Header::read(&bytes).map_err(|error| ReadFault::data(0, error))?;
    let records = bytes.get(header.summary_bytes() as usize..).unwrap_or_default();
    let mut runs = RunsByPartition::new();
    for step in records.chunks(STEP_RUNS * RECORD_BYTES) {
        // Zeros pad the file to a whole block.
        for record in step.chunks(RECORD_BYTES).filter(|record| *record != [0; RECORD_BYTES]) {
            let (partition, run) = decode_run(&core.state(), index, record)?;
            runs.entry(partition).or_default().push(run);
        }
        core.reactor.yield_now().await;
    }
    Ok(runs)
}

/// All runs of some segments, live or not.
pub(super) async fn read_footers(
    core: &Core,
    segments: &[SegmentMeta],
) -> Result<RunsByPartition, PageError> {
    let mut runs = RunsByPartition::new();
    for meta in segments {
        let read = core.files.footer(&core.scheduler, core.path(meta.file), meta).await;
        let (open, footer) = read.map_err(|source| PageError { file: meta.file, source })?;
        for run in &footer.runs {
            let found = RunRef::new(meta.file, run, meta.kind, open.trailer().created_ms);
            runs.entry(run.partition).or_default().push(found);
        }
    }
    runs.values_mut().for_each(|runs| runs.sort_unstable_by_key(|run| run.base_offset));
    Ok(runs)
}

/// Installs the pages of `index` from `runs`. It may be repeated after an error.
async fn install_all(core: &Core, index: FileNumber, runs: &RunsByPartition) -> Result<(), ReadFault> {
    // Visit every partition, because `runs` may lack one, and no page may outlive its file.
    let mut next = Some(PartitionId(0));
    while let Some(from) = next {
        next = install_some(&mut core.state_mut(), index, runs, from)?;
        core.reactor.yield_now().await;
    }
    let state = &mut *core.state_mut();
    while let Some(dropped) = state.indexes.by_file.get_mut(&index).map(|index| &mut index.dropped)
        && let Some(&DroppedPage { partition, page, within_ms }) = dropped.last()
    {
        let released = runs_of(&page, runs.get(&partition).map_or(&[], Vec::as_slice))?;
        dropped.pop();
        released.iter().for_each(|run| state.release_run(partition, *run, Offset(0), within_ms));
    }
    let now_ms = core.reactor.wall_ms();
    for file in state.indexes.by_file.remove(&index).into_iter().flat_map(|index| index.segments) {
        if state.segments.get(file).is_some_and(|segment| segment.index == Some(index)) {
            state.segments.update(file, |segment| (segment.index, segment.used_ms) = (None, now_ms));
        }
    }
    state.indexes.outdated.remove(&index);
    state.indexes.unused.push(index);
    core.maintain.notify(usize::MAX);
    Ok(())
}

/// Installs the pages of some partitions, starting at `from`. Returns where the next step starts.
fn install_some(
    state: &mut State,
    index: FileNumber,
    runs: &RunsByPartition,
    from: PartitionId,
) -> Result<Option<PartitionId>, ReadFault> {
    let (mut pages, mut work, mut next) = (Vec::new(), 0, None);
    for (id, partition) in state.partitions.range(from) {
        if work >= 8 * STEP_RUNS {
            next = Some(id);
            break;
        }
        work += 64 + partition.runs.len();
        pages.extend(
            partition.runs.iter().filter(|run| run.is_page() && run.file == index).map(|it| (id, *it)),
        );
    }
    for (id, page) in pages {
        install(state, id, &page, runs_of(&page, runs.get(&id).map_or(&[], Vec::as_slice))?);
    }
    Ok(next)
}
