//! Step 2: get the bytes, from the tail cache, the WAL or a segment.

use std::rc::Rc;

use crate::config::ReadConfig;
use crate::ids::Offset;
use crate::mailbox::fetch::{Compacted, FetchError, FetchRequest, Found, ReadFrom, Unchecked};
use crate::paging::{PageError, load_page, read_page};
use crate::planted::{Planted, planted};
use crate::read::disk::{Failure, Read, check_pieces, read_runs, read_wal};
use crate::read::extents::EXTENTS_MAX;
use crate::read::lend::{LENT_MAX, lend, lend_open};
use crate::read::locate::{Located, SKIPPED_MAX, Target, locate, skip, visible_end};
use crate::read::remote::{fetch_remote, may_be_remote, missing_tier};
use crate::read::retry::retry_or_fail;
use crate::read::wait::wait_at_end;
use crate::record::BatchView;
use crate::record::cut::Bounds;
use crate::segment::files::MAINTENANCE_FILES;
use crate::state::partitions::{Partition, TailEntry};
use crate::state::read_faults::report_success;
use crate::state::runs::RunRef;
use crate::state::{Core, State, StateCell};

/// How often a disk fetch repeats its lookup because the records moved during the read.
const RETRIES_MAX: u32 = 8;

/// What a disk fetch reads. It is copied from the state, so that nothing is borrowed during the I/O.
enum Plan {
    /// Entries of the tail in one WAL file.
    Wal(Vec<TailEntry>),
    /// Runs in offset order, at least one, and where to start in the first.
    Runs(Vec<RunRef>, Target),
    /// A page, whose runs have to be read first.
    Page(RunRef, Target),
}

/// The result of looking a fetch up in memory.
enum Lookup {
    Done(Result<Found, FetchError>),
    Wait,
    Disk(Plan, Bounds),
}

/// How a read from disk has ended.
enum Outcome {
    Done(Result<Found, FetchError>),
    /// The records have moved or are gone, and the fetch must start over.
    Moved,
    Failed(Failure),
}

/// Serves a fetch from memory, from disk, or once more records arrive. Returns false if the reader has
/// dropped the fetch, or if it starts before the records on disk and tiered storage handles it.
pub(crate) fn serve_fetch(core: &Rc<Core>, request: FetchRequest) -> bool {
    if !request.is_wanted() {
        return false;
    }
    if core.is_read_only && !request.past_watermark && lacks_watermark(&core.state(), &request) {
        request.slot.fill(Err(FetchError::Replica(request.partition)));
        return true;
    }
    let Some(request) = fetch_remote(core, request) else { return false };
    core.state_mut().note_early_reader(&request);
    let found = lookup(&core.config.read, &core.state(), &request);
    match found {
        Lookup::Done(answer) => request.slot.fill(answer),
        Lookup::Wait => wait_at_end(&core.config.read, &mut core.state_mut(), request),
        Lookup::Disk(plan, bounds) => fetch_from_disk(core, request, plan, bounds),
    }
    true
}

/// Whether a replica hides records only because its high watermark was not set after the opening.
fn lacks_watermark(state: &State, request: &FetchRequest) -> bool {
    state.partitions.get(request.partition).is_some_and(|partition| {
        partition.replica.as_ref().is_some_and(|replica| replica.is_watermark_unknown)
            && partition.high_watermark() < partition.flushed
    })
}

/// Why the partition may have records after its visible end. A read that gets there fails instead of ending.
fn hidden_end(state: &State, request: &FetchRequest) -> Option<FetchError> {
    // A server's fetch reports the end that it has found, and a follower goes on once that rises.
    let is_hidden = request.is_lookup && !request.wait && lacks_watermark(state, request);
    state.view_shortfall(request.partition).or(is_hidden.then_some(FetchError::Replica(request.partition)))
}

/// A response without records, with the partition's present state.
pub(super) fn response(state: &State, partition: &Partition, request: &FetchRequest) -> Found {
    Found {
        log_start: partition.log_start,
        end: visible_end(partition, request),
        durable_end: partition.flushed,
        is_end_hidden: hidden_end(state, request).is_some(),
        compacted: Compacted {
            tombstones_end: partition.tombstones_end,
            clean_end: partition.clean_end(),
            successors_end: partition.compacted_to,
        },
        ..Found::default()
    }
}

/// As [`serve_fetch`], on any thread: a fetch that needs I/O is left for [`serve_deferred`].
pub(crate) fn serve_from_memory(config: &ReadConfig, state: &mut State, request: FetchRequest) {
    if !request.is_wanted() {
        return;
    }
    if may_be_remote(state, &request) {
        return state.deferred_fetches.push(request);
    }
    state.note_early_reader(&request);
    match lookup(config, state, &request) {
        Lookup::Done(answer) => request.slot.fill(answer),
        Lookup::Wait => wait_at_end(config, state, request),
        Lookup::Disk(..) => state.deferred_fetches.push(request),
    }
}

/// Serves a fetch on any thread, if memory has its whole response. Otherwise returns it.
pub(crate) fn serve_cached(
    config: &ReadConfig,
    state: &mut State,
    request: FetchRequest,
) -> Option<FetchRequest> {
    if may_be_remote(state, &request) || lacks_watermark(state, &request) {
        return Some(request);
    }
    state.note_early_reader(&request);
    let Lookup::Done(answer) = lookup(config, state, &request) else { return Some(request) };
    request.slot.fill(answer);
    None
}

pub(crate) fn serve_deferred(core: &Rc<Core>) {
    let deferred = std::mem::take(&mut core.state_mut().deferred_fetches);
    deferred.into_iter().for_each(|request| _ = serve_fetch(core, request));
}

/// The first of a partition's `offsets` that a fetch may return.
fn first_wanted(from: ReadFrom, offsets: std::ops::Range<Offset>) -> Offset {
    match from {
        ReadFrom::Offset(offset) => offset,
        ReadFrom::Earliest | ReadFrom::Timestamp(_) => offsets.start,
        ReadFrom::Latest => offsets.end,
    }
}

fn lookup(config: &ReadConfig, state: &State, request: &FetchRequest) -> Lookup {
    let id = request.partition;
    if let Some(error) = state.view_refusal(id).or_else(|| missing_tier(state, request)) {
        return Lookup::Done(Err(error));
    }
    let Some(partition) = state.partitions.get(id) else {
        return Lookup::Done(Err(FetchError::NoSuchPartition(id)));
    };
    let end = visible_end(partition, request);
    let located = match (locate(id, partition, request.from, end), hidden_end(state, request)) {
        (Ok(Located::End) | Err(FetchError::BeyondEnd { .. }), Some(error)) | (Err(error), _) => {
            return Lookup::Done(Err(error));
        }
        (Ok(located), _) => located,
    };
    let from = first_wanted(request.from, partition.log_start..end);
    let bounds = Bounds { partition: id, from, end: end.min(request.until) };
    let visible_runs = &partition.runs[..partition.runs.partition_point(|run| run.base_offset < end)];
    let done = |Found { batches, lent, next, .. }| {
        Lookup::Done(Ok(Found { batches, lent, next, ..response(state, partition, request) }))
    };
    let empty = |next| done(Found { next, ..Found::default() });
    if let Some(next) = skip(partition, located, request.time_range()) {
        return empty(next.min(bounds.end).max(from));
    }
    match located {
        Located::Run { index, target } if index < visible_runs.len() => {
            Lookup::Disk(plan_runs(config, request, &visible_runs[index..], target), bounds)
        }
        Located::End if partition.is_in_open_group && from.max(partition.flushed) < end => {
            // If the open group has no copy of the batch, even a non-waiting fetch waits for its layout.
            let found = lend_open(state, request, from);
            found.map_or(Lookup::Wait, |it| {
                let len = it.batches[0].header().len;
                let fits = request.check_size(len, len, 1);
                fits.map_or_else(|error| Lookup::Done(Err(error)), |()| done(it))
            })
        }
        Located::End | Located::Run { .. } if request.wait && end < request.until => Lookup::Wait,
        Located::End | Located::Run { .. } => empty(end.max(from)),
        Located::Tail { index } if partition.tail[index].base_offset >= request.until => {
            empty(request.until.max(from))
        }
        Located::Tail { index } => lookup_tail(config, state, partition, request, index, bounds),
    }
}

/// Looks up a fetch that starts at this index of the partition's tail.
fn lookup_tail(
    config: &ReadConfig,
    state: &State,
    partition: &Partition,
    request: &FetchRequest,
    index: usize,
    bounds: Bounds,
) -> Lookup {
    let first = partition.tail[index];
    let times = request.time_range();
    if let Err(error) = request.check_size(first.len, first.unpacked_len, 1) {
        return Lookup::Done(Err(error));
    }
    // The cache still holds records that compaction has removed. If it evicted them in the middle of
    // an upload, the upload could contain a value without its tombstone.
    let as_stored = request.for_history && partition.is_compacted() && partition.is_sealed(&first);
    let is_wanted = |entry: &&TailEntry| entry.base_offset < bounds.end || **entry == first;
    let entries = partition.tail.range(index..).take(LENT_MAX).take_while(is_wanted);
    let entries = entries.filter(|entry| entry.may_overlap(times));
    if !as_stored && let Some(found) = lend(&state.cache, entries.clone(), request, &bounds) {
        let Found { batches, lent, unchecked, next, .. } = found;
        let rest = response(state, partition, request);
        return Lookup::Done(Ok(Found { batches, lent, unchecked, next, ..rest }));
    }
    if as_stored || state.wal.locate(first.position).is_none() {
        // Sealed and no longer cached: the segment has it.
        let run = partition.runs.partition_point(|run| run.end_offset <= first.base_offset);
        if run < partition.runs.len() {
            let (runs, target) = (&partition.runs[run..], Target::Offset(first.base_offset));
            return Lookup::Disk(plan_runs(config, request, runs, target), bounds);
        }
    }
    // Accepted, evicted from the cache, and not on the disk yet: wait until it is.
    if first.end_offset() > partition.flushed {
        return Lookup::Wait;
    }
    let entries = entries.take_while(|entry| entry.end_offset() <= partition.flushed);
    Lookup::Disk(plan_wal(entries, request.bytes_max, state.wal.stride()), bounds)
}

fn fetch_from_disk(core: &Rc<Core>, request: FetchRequest, plan: Plan, bounds: Bounds) {
    let mut state = core.state_mut();
    if state.disk_fetches >= core.config.read.disk_fetches_max {
        // Uploads go first: readers may take long, and tiered storage must not fall behind permanently.
        match request.for_history {
            true => state.disk_queue.push_front(request),
            false => state.disk_queue.push_back(request),
        }
        return;
    }
    state.disk_fetches += 1;
    // A compaction may end during the read, which still returns the values that it has removed.
    let clean_end = state.partitions.get(request.partition).map_or(Offset(0), Partition::clean_end);
    drop(state);
    let task_core = core.clone();
    core.reactor.spawn(async move {
        match read_plan(&task_core, &request, plan, bounds).await {
            Outcome::Done(mut answer) => {
                if let Ok(found) = &mut answer {
                    found.compacted.clean_end = clean_end;
                    report_success(&task_core, &request.attempts);
                }
                // The read and the pause before the next lookup may each be short enough to poll through.
                if request.is_lookup && request.promise.is_none() {
                    task_core.polling.borrow_mut().worked(task_core.reactor.now());
                }
                request.slot.fill(answer);
            }
            Outcome::Moved => task_core.state_mut().disk_queue.push_front(request),
            Outcome::Failed(_) if planted(Planted::ReadErrorIsEnd) => {
                let Bounds { end, .. } = bounds;
                request.slot.fill(Ok(Found { next: end, end, ..Found::default() }));
            }
            Outcome::Failed(failure) => retry_or_fail(&task_core, request, bounds.from, failure),
        }
        task_core.state_mut().disk_fetches -= 1;
        fetch_queued(&task_core);
    });
}

/// Starts queued disk fetches, up to `read.disk_fetches_max`.
fn fetch_queued(core: &Rc<Core>) {
    loop {
        let mut state = core.state_mut();
        if state.disk_fetches >= core.config.read.disk_fetches_max {
            return;
        }
        let Some(next) = state.disk_queue.pop_front() else { return };
        drop(state);
        serve_fetch(core, next);
    }
}

/// Reads the planned batches.
async fn read_plan(core: &Rc<Core>, request: &FetchRequest, mut plan: Plan, bounds: Bounds) -> Outcome {
    let respond = |batches, unchecked, next| {
        let found = build_response(&core.state, request, batches, unchecked, next, &bounds);
        found.map_or(Outcome::Moved, |found| Outcome::Done(Ok(found)))
    };
    for _ in 0..RETRIES_MAX {
        let read = match &plan {
            Plan::Wal(entries) => read_wal(core, request, entries, &bounds).await,
            Plan::Runs(runs, target) => read_runs(core, request, runs, *target, &bounds).await,
            Plan::Page(page, target) => match plan_page(core, request, page, *target, &bounds).await {
                Ok(Some(runs)) if runs.is_empty() => Ok(Read::empty(page.end_offset, page.file)),
                Ok(Some(runs)) => read_runs(core, request, &runs, *target, &bounds).await,
                Ok(None) => return Outcome::Moved,
                Err(PageError { file, source }) => Err((file, source)),
            },
        };
        let failure = match read {
            Ok(Read { too_large: Some(error), .. }) => return Outcome::Done(Err(error)),
            Ok(read) if !request.check => return respond(Vec::new(), read.pieces, read.next),
            Ok(read) => match check_pieces(&core.reactor, &read, plan.target()).await {
                Ok(batches) => return respond(batches, Vec::new(), read.next),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };
        // The shared blocks may hold the bytes that failed.
        core.blocks.clear();
        // Records that have left the disk meanwhile may be in tiered storage, which `lookup` ignores.
        if core.state().partitions.get(request.partition).is_some_and(|it| it.log_start > bounds.from) {
            return Outcome::Moved;
        }
        // The file may have been recycled during the read. If the records have moved, read them from their
        // new location.
        let found = lookup(&core.config.read, &core.state(), request);
        match found {
            Lookup::Done(answer) => return Outcome::Done(answer),
            Lookup::Wait => return Outcome::Moved,
            Lookup::Disk(again, _) if again.is(&plan) => return Outcome::Failed(failure),
            Lookup::Disk(again, _) => plan = again,
        }
    }
    Outcome::Moved
}

/// The runs of a page that a fetch takes. None if the page is gone, and the fetch has to start over.
async fn plan_page(
    core: &Core,
    request: &FetchRequest,
    page: &RunRef,
    target: Target,
    bounds: &Bounds,
) -> Result<Option<Vec<RunRef>>, PageError> {
    let id = request.partition;
    let Some(runs) = read_page(core, request.class(), id, page).await? else { return Ok(None) };
    let first = target.first_run(&runs).filter(|first| runs[*first].base_offset < bounds.end);
    let Some(first) = first else {
        // The page's summary suggested a match, but that record is trimmed or not visible yet.
        return load_page(core, request.class(), id, page).await.map(|()| None);
    };
    let visible = &runs[first..runs.partition_point(|run| run.base_offset < bounds.end)];
    let skipped = visible.iter().position(|run| run.may_overlap(request.time_range()));
    Ok(Some(
        skipped
            .map_or_else(Vec::new, |count| take_runs(&core.config.read, request, &visible[count..], target)),
    ))
}

fn build_response(
    state: &StateCell,
    request: &FetchRequest,
    batches: Vec<BatchView>,
    unchecked: Vec<Unchecked>,
    next: Offset,
    bounds: &Bounds,
) -> Option<Found> {
    let state = state.borrow();
    let partition = state.partitions.get(request.partition)?;
    let next = next.min(bounds.end);
    let log_start = match request.from {
        ReadFrom::Offset(_) => partition.log_start,
        // The reader drops earlier records, and must keep those that have only left the disk meanwhile.
        _ => state.first_offset(request.partition, partition),
    };
    Some(Found { batches, unchecked, next, log_start, ..response(&state, partition, request) })
}

impl Plan {
    fn is(&self, other: &Plan) -> bool {
        match (self, other) {
            (Plan::Wal(a), Plan::Wal(b)) => a.first() == b.first(),
            (Plan::Runs(a, _), Plan::Runs(b, _)) => a.first() == b.first(),
            (Plan::Page(a, _), Plan::Page(b, _)) => a == b,
            _ => false,
        }
    }

    fn target(&self) -> Option<Target> {
        match self {
            Plan::Wal(_) => None,
            Plan::Runs(_, target) | Plan::Page(_, target) => Some(*target),
        }
    }
}

/// Plans a read of the leading entries that are in one WAL file, up to `bytes_max`.
fn plan_wal<'a>(entries: impl Iterator<Item = &'a TailEntry>, bytes_max: u32, stride: u64) -> Plan {
    let file = |entry: &TailEntry| entry.position.split(stride).0;
    let (mut taken, mut bytes) = (Vec::<TailEntry>::new(), 0);
    for entry in entries {
        bytes += u64::from(entry.unpacked_len);
        if taken.first().is_some_and(|first| bytes > u64::from(bytes_max) || file(first) != file(entry)) {
            break;
        }
        taken.push(*entry);
    }
    Plan::Wal(taken)
}

fn plan_runs(config: &ReadConfig, request: &FetchRequest, runs: &[RunRef], target: Target) -> Plan {
    match runs[0] {
        page if page.is_page() => Plan::Page(page, target),
        _ => Plan::Runs(take_runs(config, request, runs, target), target),
    }
}

/// The first of `runs`, and the wanted ones that follow until the fetch is probably full.
fn take_runs(config: &ReadConfig, request: &FetchRequest, runs: &[RunRef], target: Target) -> Vec<RunRef> {
    let (first, mut taken) = (runs[0], vec![runs[0]]);
    // When the shard checks, it is looking for a timestamp or for the file that is corrupt.
    let (Target::Offset(from), false) = (target, request.check) else { return taken };
    // Each run keeps a file open.
    let files = config.open_files_max.saturating_sub(MAINTENANCE_FILES);
    let count_max = ((files / config.disk_fetches_max) as usize).min(EXTENTS_MAX);
    let offsets_from = |from: Offset| first.end_offset.0.saturating_sub(from.0).max(1) as f64;
    let mut bytes = (first.bytes as f64 * offsets_from(from) / offsets_from(first.base_offset)) as u64;
    let later = runs[1..].iter().take(SKIPPED_MAX).filter(|run| run.may_overlap(request.time_range()));
    for run in later.take(count_max.saturating_sub(1)) {
        if bytes >= u64::from(request.bytes_max) || run.is_page() || run.base_offset >= request.until {
            break;
        }
        bytes = bytes.saturating_add(run.bytes);
        taken.push(*run);
    }
    taken
}
