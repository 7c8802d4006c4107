//! Sealing: turns full WAL files into segments, after which the files can be reused.
//!
//! Files that many partitions share are sealed several at a time. That makes each partition's run longer, and
//! long runs need no merging.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::rc::Rc;

use thalweg_io::{FileId, Op};

use crate::config::Config;
use crate::ids::{FileNumber, GroupNumber, PartitionId, WalPosition, WalSequence};
use crate::maintain::MaintainError;
use crate::maintain::adopt::{Replaced, adopt, drop_sealed_entries};
use crate::maintain::due::{Outlook, due};
use crate::maintain::pieces::piece_bytes;
use crate::maintain::prepare::remove_surplus_spare;
use crate::maintain::regroup::{is_busy, may_scatter};
use crate::maintain::remove::remove_file;
use crate::maintain::source::{SealMemory, Source};
use crate::maintain::space::require_space;
use crate::maintain::survivors::{Part, survivors};
use crate::maintain::walk::STEP_PARTITIONS;
use crate::manifest::{Change, SegmentKind};
use crate::planted::{Planted, planted};
use crate::segment::{Built, Promotion, SegmentIdentity, SegmentWriter};
use crate::state::lifetime::Lifetime;
use crate::state::partitions::TailEntry;
use crate::state::{Core, State, StateCell};
use crate::wal::ring::{SpareFile, WalFile, WalRing};

/// The interval between checks whether a file that waits to be closed still has readers, µs.
const CLOSE_AGAIN_US: u64 = 1000;
/// A file is promoted only if its padding is at most one part in this many of its batches.
const PADDING_ONE_IN: u64 = 4;

/// A WAL file to be sealed.
pub(super) struct JobFile {
    number: FileNumber,
    pub id: FileId,
    pub sequence: WalSequence,
    pub end: u64,
    last_atomic: u64,
    /// Whether the file leaves the ring instead of becoming a spare. It must if its length has changed.
    leaves: bool,
}

impl JobFile {
    fn of(file: &WalFile) -> JobFile {
        let WalFile { number, id, sequence, position: end, last_atomic, is_resized, .. } = *file;
        JobFile { number, id, sequence, end, last_atomic, leaves: is_resized }
    }
}

/// The WAL files to seal together, and their batches.
struct Job {
    /// The oldest full files, in order of use.
    files: Vec<JobFile>,
    /// The sequence after that of the last file.
    sequence_end: WalSequence,
    /// Batches by partition, both in ascending order. A partition has one entry for each of its runs.
    partitions: Vec<(PartitionId, Vec<TailEntry>)>,
    /// The first file and group that stay in the WAL.
    floor: (WalSequence, GroupNumber),
}

impl Job {
    fn batch_bytes(&self) -> u64 {
        self.partitions.iter().flat_map(|(_, entries)| entries).map(|entry| u64::from(entry.len)).sum()
    }

    /// Whether a partition has several runs in it, each of which needs a file.
    fn is_cut(&self) -> bool {
        self.partitions.windows(2).any(|pair| pair[0].0 == pair[1].0)
    }

    /// The highest number of any atomic append that has a part in the files.
    fn last_atomic(&self) -> u64 {
        self.files.iter().map(|file| file.last_atomic).max().unwrap_or_default()
    }

    /// Asserts that the new floor gives up only what `built` holds.
    fn check_floor(&self, wal: &WalRing, built: &[Built]) {
        let runs: usize = built.iter().map(|built| built.runs.len()).sum();
        assert_eq!(runs, self.partitions.len(), "every run of the sealed files is in a segment");
        let next = wal.full.get(self.files.len()).or(wal.active.as_ref());
        let unsealed = next.map(|file| (file.sequence, file.first_group));
        assert_eq!(Some(self.floor), unsealed, "the floor stops at the first unsealed group");
    }
}

/// Asks for a new WAL file when the oldest record in the active one is old enough.
pub(super) fn request_roll_by_age(core: &Core) {
    let (now_ms, age_max_ms) = (core.reactor.wall_ms(), core.config.segment.seal_age_max_ms);
    let mut state = core.state_mut();
    let Some(active) = &state.wal.active else { return };
    let old = active.batch_bytes > 0 && active.is_old(now_ms, age_max_ms);
    let has_spare = state.wal.spares.iter().any(|spare| !state.wal.retiring.contains(&spare.number));
    if (old || state.wal.retiring.contains(&active.number)) && has_spare {
        state.roll_wanted = true;
        core.mailbox.wake();
    }
}

/// Seals the oldest full files if they are due, or just one if `alone`. Returns whether it sealed any.
pub(super) async fn seal_due(
    core: &Rc<Core>,
    alone: bool,
    memory: &SealMemory,
) -> Result<bool, MaintainError> {
    let Some(mut job) = plan_seal(core, alone).await else { return Ok(false) };
    let promoted = {
        let mut state = core.state_mut();
        if state.wal.full.iter().take(job.files.len()).any(|file| is_busy(core, file)) {
            state.scattered.busy_at = Some(core.reactor.now());
        }
        // Without the index, a repair could not tell truncated batches from live ones, and no purge would
        // find those that were trimmed.
        let is_whole = |file: &&WalFile| !file.has_truncated && file.batch_bytes == job.batch_bytes();
        // Nor would it find the name of a deleted partition that has no run in the file.
        let has_run = |id: &PartitionId| job.partitions.binary_search_by_key(id, |(id, _)| *id).is_ok();
        let file = state.wal.full.front().filter(|_| job.files.len() == 1).filter(is_whole);
        let file = file.filter(|file| file.created.iter().all(has_run));
        !job.is_cut() && file.is_some_and(|file| is_promotable(core, &state, file, job.partitions.len()))
    };
    let built = if promoted {
        vec![promote_file(core, &job, memory).await?]
    } else if job.batch_bytes() > core.free_bytes() {
        // Trying would take the space from a rewrite that can free some.
        return Err(io::Error::from(io::ErrorKind::StorageFull).into());
    } else {
        build_segments(core, &job, memory).await?
    };
    let _sealing = core.sealing.lock().await;
    mark_leaving(core, &mut job, promoted);
    job.check_floor(&core.state().wal, &built);
    let (sequence, group) = job.floor;
    let mut changes: Vec<_> = Vec::new();
    changes.extend(job.files.iter().filter(|it| it.leaves).map(|it| Change::WalFileRemoved(it.number)));
    changes.extend(built.iter().map(|built| Change::SegmentAdded(built.meta.clone())));
    changes.push(Change::Floor { sequence, group });
    let resolved = core.manifest.lock().await.manifest.joint_resolved.max(job.last_atomic());
    changes.push(Change::JointResolved(resolved));
    if planted(Planted::WalRecycledEarly) {
        adopt_sealed(core, &job, &built).await;
    }
    if let Err(error) = core.commit_manifest(changes).await {
        let error = MaintainError::from(error);
        if !error.is_fatal() && !promoted {
            remove_built(core, &built).await;
        }
        return Err(error);
    }
    // An earlier segment of the same number may still be open.
    for built in &built {
        core.files.forget(built.meta.file);
    }
    if !planted(Planted::WalRecycledEarly) {
        adopt_sealed(core, &job, &built).await;
    }
    {
        let mut metrics = core.metrics.borrow_mut();
        metrics.files_sealed += job.files.len() as u64;
        metrics.files_promoted += u64::from(promoted);
    }
    for file in &job.files {
        if !file.leaves {
            remove_surplus_spare(core).await?;
        } else if !promoted {
            remove_file(core, file.number).await;
        }
    }
    Ok(true)
}

/// Decides which of the sealed files leave the ring instead of being recycled.
fn mark_leaving(core: &Core, job: &mut Job, promoted: bool) {
    // Sealing may use the reserve, but then returns the space of its files.
    let is_short = !promoted && require_space(core, 0).is_err();
    let state = core.state();
    for (file, full) in job.files.iter_mut().zip(&state.wal.full) {
        // A small log needs only one spare, and an outgrown file saves no zeros.
        file.leaves |= full.listed_len < state.wal.file_bytes && !state.wal.spares.is_empty();
        let is_pinned = state.backup.is_pinned(file.number) && !planted(Planted::BackupWalRecycled);
        file.leaves |= promoted || is_short || is_pinned || state.wal.retiring.contains(&file.number);
    }
}

/// Whether a file with this many partitions can be promoted to a segment in place.
fn is_promotable(core: &Core, state: &State, file: &WalFile, partitions: usize) -> bool {
    let config = &core.config.segment;
    let few = partitions <= config.promote_partitions_max as usize;
    let is_dense = file.position <= file.batch_bytes + file.batch_bytes / PADDING_ONE_IN;
    let is_busy = is_busy(core, file);
    // A file that was left early for lack of written blocks must not cost the budget a copy as well.
    let bytes_min = state.wal.file_bytes / if is_busy { 4 } else { 2 };
    partitions > 0
        && file.batch_bytes >= bytes_min
        && is_dense
        && (few || is_busy && may_scatter(config, state, file, core.reactor.now()))
}

/// How many full files to seal together now, or 0 to wait.
fn files_due(core: &Core, alone: bool) -> usize {
    let (now_ms, age_max_ms) = (core.reactor.wall_ms(), core.config.segment.seal_age_max_ms);
    let state = core.state();
    let wal = &state.wal;
    let stands_alone = |file: &WalFile| {
        let (partitions, bytes) = (file.touched.len(), file.batch_bytes);
        let has_long_runs = bytes / partitions.max(1) as u64 >= core.config.segment.dedicated_bytes_min;
        has_long_runs || is_promotable(core, &state, file, partitions)
    };
    let most = state.segments.sizes.seal_files;
    // On a disk that is nearly full, each file returns its space before the next takes any.
    let is_tight = || wal.full.len() > 1 && require_space(core, most as u64 * wal.file_bytes).is_err();
    let is_old = |file: &WalFile| file.is_old(now_ms, age_max_ms) || wal.retiring.contains(&file.number);
    let outlook = Outlook {
        files_max: if alone || is_tight() { 1 } else { most },
        old: wal.full.iter().any(is_old),
        short: wal.spares.is_empty() || state.out_of_space,
    };
    let due = due(wal.full.iter().map(stands_alone), &outlook);
    // A later file, full or active, must remain to become the WAL's new floor.
    let followed = wal.full.len() + usize::from(wal.active.is_some());
    due.min(followed.saturating_sub(1))
}

/// Plans the sealing of the full files that are due, or of fewer if some of their batches are unpublished.
async fn plan_seal(core: &Core, alone: bool) -> Option<Job> {
    for count in (1..=files_due(core, alone)).rev() {
        let job = plan_files(core, count).await;
        if job.is_some() {
            return job;
        }
    }
    None
}

/// Plans the sealing of the oldest `count` full files. None if any of their batches is unpublished.
async fn plan_files(core: &Core, count: usize) -> Option<Job> {
    let (mut job, positions, mut ids) = {
        let state = core.state();
        let files: Vec<_> = state.wal.full.iter().take(count).collect();
        let count_behind = if planted(Planted::FloorTooEarly) { state.wal.full.len() } else { count };
        let next = state.wal.full.get(count_behind).or(state.wal.active.as_ref())?;
        let (first, last) = (files.first()?.sequence, files.last()?.sequence);
        let sequence_end = WalSequence(last.0 + 1);
        let [start, end] = [first, sequence_end].map(|at| WalPosition::new(at, 0, state.wal.stride()));
        let job = Job {
            files: files.iter().map(|file| JobFile::of(file)).collect(),
            sequence_end,
            partitions: Vec::new(),
            floor: (next.sequence, next.first_group),
        };
        let ids: Vec<_> = files.iter().flat_map(|file| file.touched.iter().copied()).collect();
        (job, start..end, ids)
    };
    ids.sort_unstable();
    ids.dedup();
    job.partitions.reserve_exact(ids.len());
    for step in ids.chunks(STEP_PARTITIONS) {
        step.iter().try_for_each(|id| take_entries(&core.config, &core.state, &mut job, *id, &positions))?;
        core.reactor.yield_now().await;
    }
    Some(job)
}

/// Adds a partition's batches in the files to `job`. None if sealing must wait: a group's atomic append is
/// undecided, or a truncation is in flight, whose batches recovery needs until it is durable.
fn take_entries(
    config: &Config,
    state: &StateCell,
    job: &mut Job,
    id: PartitionId,
    positions: &Range<WalPosition>,
) -> Option<()> {
    let mut state = state.borrow_mut();
    let Some(partition) = state.partitions.get_mut(id) else { return Some(()) };
    if planted(Planted::SealSkipsDeleting) && partition.deleting {
        return Some(());
    }
    if partition.is_truncating() && !planted(Planted::SealIgnoresTruncation) {
        return None;
    }
    if let Some(replica) = &mut partition.replica {
        replica.truncated_to = None;
    }
    let from = partition.tail.partition_point(|entry| entry.position < positions.start);
    let to = partition.tail.partition_point(|entry| entry.position < positions.end);
    let entries = partition.tail.range(from..to).filter(|entry| !partition.is_sealed(entry));
    let mut entries: Vec<_> = entries.copied().collect();
    if entries.last().is_some_and(|last| last.end_offset() > partition.flushed) {
        return None;
    }
    let least = config.segment.dedicated_bytes_min;
    let bytes = entries.iter().map(|entry| u64::from(entry.len)).sum();
    let piece = piece_bytes(bytes, partition.config.segment_bytes_max, least);
    while !entries.is_empty() {
        let mut filled = 0;
        let fits = |entry: &&TailEntry| {
            let before = filled;
            filled += u64::from(entry.len);
            before < piece
        };
        let count = entries.iter().take_while(fits).count();
        let behind = entries.split_off(count);
        job.partitions.push((id, std::mem::replace(&mut entries, behind)));
    }
    Some(())
}

fn segment_identity(core: &Core, file: FileNumber, kind: SegmentKind, job: &Job) -> SegmentIdentity {
    SegmentIdentity {
        file,
        directory: core.directory,
        shard: core.shard,
        kind,
        created_ms: core.now_ms(),
        sequence_end: job.sequence_end.0,
    }
}

/// The partitions whose batches promotion copies.
fn survivors_of(core: &Core, job: &Job) -> BTreeSet<PartitionId> {
    // An interrupted promotion may have truncated the file, which recovery accepts only with an intact
    // trailer at its end. Copies could overwrite that trailer. An index alone is never longer than before.
    if job.files[0].leaves || require_space(core, job.files[0].end).is_err() {
        return BTreeSet::new();
    }
    let state = core.state();
    let part = |(id, entries): &(PartitionId, Vec<TailEntry>)| {
        let lifetime = Lifetime::of(state.partitions.get(*id)?, false);
        Some(Part { partition: *id, lifetime, bytes: entries.iter().map(|it| u64::from(it.len)).sum() })
    };
    survivors(job.partitions.iter().filter_map(part).collect())
}

async fn promote_file(core: &Rc<Core>, job: &Job, memory: &SealMemory) -> Result<Built, MaintainError> {
    let [file] = &job.files[..] else { unreachable!("files are promoted one by one") };
    let mut promotion = Promotion::new(&core.scheduler, file.end);
    let mut source = Source::new(core, &job.files);
    let (stride, survivors) = (core.state().wal.stride(), survivors_of(core, job));
    for (partition, entries) in &job.partitions {
        promotion.index.begin_run(*partition, entries[0].base_offset);
        if entries.len() > 1 && survivors.contains(partition) {
            source.copy(*partition, entries, &mut promotion).await?;
        } else {
            for entry in entries {
                let (header, _) = source.batch(*partition, entry).await?;
                promotion.add(&header, entry.position.split(stride).1).await;
            }
        }
        promotion.index.end_run(entries[entries.len() - 1].end_offset(), false);
    }
    source.end(memory).await;
    if let Some(front) = core.state_mut().wal.full.front_mut() {
        assert_eq!(front.number, file.number, "the oldest full file is promoted");
        front.is_resized = true;
    }
    let identity = segment_identity(core, file.number, SegmentKind::Promoted, job);
    Ok(promotion.finish(file.id, identity).await?)
}

async fn build_segments(
    core: &Rc<Core>,
    job: &Job,
    memory: &SealMemory,
) -> Result<Vec<Built>, MaintainError> {
    let own_min = core.config.segment.dedicated_bytes_min;
    let size = |entries: &[TailEntry]| entries.iter().map(|entry| u64::from(entry.len)).sum::<u64>();
    // A segment holds one run of a partition.
    let mut last = None;
    let (own, shared): (Vec<_>, Vec<_>) = job
        .partitions
        .iter()
        .partition(|(id, entries)| size(entries) >= own_min || last.replace(*id) == Some(*id));
    let mut by_lifetime = BTreeMap::<_, Vec<_>>::new();
    for each in shared {
        let lifetime = core.state().partitions.get(each.0).map(|partition| Lifetime::of(partition, false));
        by_lifetime.entry(lifetime.filter(|_| !planted(Planted::LifetimesMixed))).or_default().push(each);
    }
    let shared = by_lifetime.into_values().map(|partitions| (partitions, SegmentKind::Shared));
    let own = own.into_iter().map(|each| (vec![each], SegmentKind::Own));
    let mut built = Vec::new();
    let mut source = Source::new(core, &job.files);
    for (partitions, kind) in shared.chain(own) {
        match build_one(core, job, &mut source, &partitions, kind).await {
            Ok(one) => built.push(one),
            Err(error) => {
                remove_built(core, &built).await;
                return Err(error);
            }
        }
    }
    source.end(memory).await;
    Ok(built)
}

/// Removes segments that will not be used.
pub(super) async fn remove_built(core: &Core, built: &[Built]) {
    for built in built {
        remove_file(core, built.meta.file).await;
    }
}

async fn build_one(
    core: &Rc<Core>,
    job: &Job,
    source: &mut Source<'_>,
    partitions: &[&(PartitionId, Vec<TailEntry>)],
    kind: SegmentKind,
) -> Result<Built, MaintainError> {
    let number = core.state_mut().take_file_number();
    let identity = segment_identity(core, number, kind, job);
    let path = core.path(number);
    let mut writer = SegmentWriter::create(&core.scheduler, path, identity).await?;
    let filled = fill(&mut writer, source, partitions).await;
    if let Err(error) = filled {
        writer.abandon().await;
        return Err(error);
    }
    Ok(writer.finish().await?)
}

/// Switches readers to the new segments, which the manifest now lists, and frees the sealed WAL files.
async fn adopt_sealed(core: &Rc<Core>, job: &Job, built: &[Built]) {
    core.check_manifest(|it| it.floor == job.floor.0, "the floor passes a WAL file before it is reused");
    adopt(&core.reactor, &core.state, built, &Replaced::default()).await;
    let (touched, floor) = {
        let mut state = core.state_mut();
        let floor = WalPosition::new(job.floor.0, 0, state.wal.stride());
        let sealed = state.wal.full.iter_mut().take(job.files.len());
        (sealed.flat_map(|file| std::mem::take(&mut file.touched)).collect(), floor)
    };
    drop_sealed_entries(&core.reactor, &core.state, touched, floor).await;
    let mut state = core.state_mut();
    for sealed in &job.files {
        let Some(file) = state.wal.full.pop_front() else { return };
        assert_eq!(file.number, sealed.number, "only a sealed file is recycled");
        if sealed.leaves {
            state.wal.retiring.retain(|retiring| *retiring != file.number);
            close_later(core, file.id);
        } else {
            assert!(!file.is_resized, "a promoted or extended file does not become a spare");
            let filled_to = file.filled_to.max(file.position);
            let WalFile { number, id, len, .. } = file;
            state.wal.spares.push_back(SpareFile { number, id, len, filled_to });
        }
    }
}

/// Closes a file that has left the WAL, once its last read has completed.
pub(super) fn close_later(core: &Rc<Core>, id: FileId) {
    if !core.leases.has(id) {
        return drop(core.reactor.start(Op::Close { file: id }));
    }
    let task_core = core.clone();
    core.reactor.spawn(async move {
        while task_core.leases.has(id) {
            task_core.reactor.sleep_us(CLOSE_AGAIN_US).await;
        }
        let _ = task_core.reactor.run(Op::Close { file: id }).await;
    });
}

async fn fill(
    writer: &mut SegmentWriter<'_>,
    source: &mut Source<'_>,
    partitions: &[&(PartitionId, Vec<TailEntry>)],
) -> Result<(), MaintainError> {
    for (partition, entries) in partitions {
        writer.begin_run(*partition, entries[0].base_offset);
        source.copy(*partition, entries, writer).await?;
        writer.end_run(entries[entries.len() - 1].end_offset(), false);
    }
    Ok(())
}
