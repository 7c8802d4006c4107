//! A shard's part of [`Log::erase`](crate::Log::erase): it makes all purges due now, and waits for them.
//!
//! It runs in the task that rewrites segments, so no rewrite that was planned before a removal is in flight.
//! Each step takes the work that exists when it begins, so appends and later removals cannot prolong it.

use std::collections::BTreeSet;
use std::rc::Rc;

use thalweg_io::Op;
use thalweg_io::shared::RingWriter;

use crate::files::names::file_number;
use crate::ids::{FileNumber, Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::mailbox::erase::{EraseCall, EraseError, ErasedPart, Remains};
use crate::maintain::dirty::{Compaction, erased_to};
use crate::maintain::merge::merge_segments;
use crate::maintain::policy::{self, Reason};
use crate::maintain::purge::{erase_tail, purge_quarantine};
use crate::maintain::scrub::scrub_segment;
use crate::maintain::space::Space;
use crate::maintain::walk::walk_partitions;
use crate::maintain::{MaintainError, record_failure};
use crate::manifest::generation_of;
use crate::paging::{load_index, load_page};
use crate::scheduler::Class;
use crate::segment::Origin;
use crate::state::Core;
use crate::state::erasure::Target;
use crate::state::failures::{Cause, Job};
use crate::state::segments::Queue;

/// How often an erasure looks at the work of other tasks, µs.
pub(crate) const RECHECK_US: u64 = 5000;

/// Fails if the log is closing, or the shard has stopped.
pub(crate) fn check_running(core: &Core) -> Result<(), EraseError> {
    let error = || core.state().halt_error().unwrap_or(AppendError::Closed).into();
    if core.is_closing() { Err(error()) } else { Ok(()) }
}

fn failure(core: &Core, error: impl Into<MaintainError>) -> EraseError {
    let error = error.into();
    record_failure(core, Job::Merge, &error);
    check_running(core).err().unwrap_or_else(|| match error.cause() {
        Cause::NoSpace => EraseError::NoSpace(core.shard),
        _ => EraseError::Disk(format!("shard {}: {error}", core.shard)),
    })
}

/// Limits a wait for other tasks to `commit.io_timeout_ms` without progress.
#[derive(Default)]
struct Wait {
    progress: u64,
    waited_us: u64,
}

impl Wait {
    /// Wakes the other tasks, and sleeps briefly. `progress` is any number that changes as they advance.
    async fn pause(&mut self, core: &Core, progress: u64, awaited: &str) -> Result<(), EraseError> {
        check_running(core)?;
        self.waited_us = if progress == self.progress { self.waited_us + RECHECK_US } else { 0 };
        self.progress = progress;
        if self.waited_us > u64::from(core.config.commit.io_timeout_ms) * 1000 {
            let cause = core.state().failures.any().map(|it| format!("; {it}")).unwrap_or_default();
            return Err(EraseError::Disk(format!(
                "shard {}: timed out waiting for {awaited}{cause}",
                core.shard
            )));
        }
        core.maintain.notify(usize::MAX);
        core.reactor.sleep_us(RECHECK_US).await;
        Ok(())
    }
}

/// Serves the next call. Returns whether there was one.
pub(super) async fn erase_next(core: &Rc<Core>) -> bool {
    let Some(call) = core.state_mut().erasure.calls.pop_front() else { return false };
    core.state_mut().erasure.is_running = true;
    _ = call.result.set(erase(core, &call).await);
    let erasure = &mut core.state_mut().erasure;
    erasure.is_running = false;
    erasure.targets.clear();
    true
}

async fn erase(core: &Rc<Core>, call: &EraseCall) -> Result<ErasedPart, EraseError> {
    if Space::measure(core).is_short {
        return Err(EraseError::NoSpace(core.shard));
    }
    let (mut part, rewritten_bytes) = (ErasedPart::default(), core.metrics.borrow().rewritten_bytes);
    let tail_end = core.state().shared.as_ref().map_or(0, RingWriter::committed);
    replace_wal(core).await?;
    let starts = survey(core, call, &mut part).await?;
    compact(core, &mut part).await?;
    purge(core, &mut part).await?;
    for (id, start) in starts {
        let state = core.state();
        let first = state.partitions.get(id).and_then(|partition| partition.runs.first());
        // The purge has cut every other batch.
        if first.is_some_and(|run| run.base_offset < start) {
            part.erased.remains.insert(Remains::OpaqueBatches);
        }
    }
    replace_manifest(core).await?;
    await_removals(core).await?;
    empty_quarantine(core, &mut part).await?;
    erase_tail(core, tail_end).await;
    // Closing cuts some steps short.
    check_running(core)?;
    part.erased.rewritten_bytes = core.metrics.borrow().rewritten_bytes - rewritten_bytes;
    Ok(part)
}

/// Retires the present WAL files, and waits until they are sealed and have left the ring.
async fn replace_wal(core: &Core) -> Result<(), EraseError> {
    let (first_new, mut wait) = (core.state().next_file, Wait::default());
    loop {
        {
            let state = &mut *core.state_mut();
            let wal = &mut state.wal;
            // A segment that is being recycled joins the ring later, with its old number.
            let used = wal.active.iter().chain(&wal.full).map(|file| file.number);
            let old = used.chain(wal.spares.iter().map(|spare| spare.number)).filter(|it| *it < first_new);
            let unmarked = Vec::from_iter(old.filter(|number| !wal.retiring.contains(number)));
            wal.retiring.extend(unmarked);
            if wal.retiring.iter().all(|number| *number >= first_new) {
                return Ok(());
            } else if state.out_of_space {
                return Err(EraseError::NoSpace(core.shard));
            } else if let Some(reason) = state.failures.of(Job::Prepare).or(state.failures.of(Job::Seal)) {
                return Err(EraseError::Disk(format!("shard {}: {reason}", core.shard)));
            }
        }
        wait.pause(core, core.scheduler.bytes(), "new WAL files").await?;
    }
}

/// Chooses how far to compact, and loads the runs that the next steps need from index files. Returns the log
/// start offsets that lie inside a run.
async fn survey(
    core: &Core,
    call: &EraseCall,
    part: &mut ErasedPart,
) -> Result<Vec<(PartitionId, Offset)>, EraseError> {
    let (mut starts, mut pages, mut targets, mut is_tiered) = (Vec::new(), Vec::new(), Vec::new(), false);
    walk_partitions(core, |id, partition| {
        let (config, start, is_cursors) = (&partition.config, partition.log_start, call.cursors == Some(id));
        let compacts = config.compact && (call.options.compact || is_cursors);
        let needed = partition.runs.iter().take_while(|run| compacts || run.base_offset < start);
        pages.extend(needed.filter(|run| run.is_page()).map(|page| (id, *page)));
        let is_cut = partition.runs.first().is_some_and(|run| run.base_offset < start);
        starts.extend((is_cut && partition.replica.is_none()).then_some((id, start)));
        part.erased.remains.extend(partition.replica.as_ref().map(|_| Remains::Replicas));
        is_tiered |= config.tiered;
        let end = match call.stored.as_ref().filter(|_| config.tiered && compacts) {
            Some(stored) => stored.get(&id).copied().unwrap_or_default(),
            None => partition.sealed_end(),
        };
        part.ends.extend(config.compact.then_some((id, end)));
        let may_drop = partition.replica.is_none() && config.tombstone_age_ms < u64::MAX;
        let drops_tombstones = may_drop && (is_cursors || !call.options.keep_tombstones);
        let target = Target { end, drops_tombstones, is_stored: config.tiered, tried_to: Offset(0) };
        targets.extend(compacts.then_some((id, target)));
    })
    .await;
    if is_tiered && call.stored.is_none() {
        return Err(EraseError::NoTieredStorage);
    }
    core.state_mut().erasure.targets.extend(targets);
    for (id, page) in pages {
        load_page(core, Class::Maintenance, id, &page).await.map_err(|error| failure(core, error))?;
    }
    let outdated = core.state().indexes.outdated.clone();
    for index in outdated {
        load_index(core, index).await.map_err(|error| failure(core, error))?;
    }
    Ok(starts)
}

/// Rewrites segments. Returns the input that is corrupt, if that has stopped it.
async fn rewrite(
    core: &Rc<Core>,
    inputs: &[FileNumber],
    reason: Reason,
) -> Result<Option<FileNumber>, EraseError> {
    check_running(core)?;
    match merge_segments(core, inputs, reason).await {
        Ok(()) | Err(MaintainError::Outdated) => Ok(None),
        Err(MaintainError::Segment { file, source, .. })
            if source.origin != Origin::Host && is_corrupt(core, file).await =>
        {
            Ok(Some(file))
        }
        Err(error) => Err(failure(core, error)),
    }
}

/// One failed read does not prove a segment corrupt.
async fn is_corrupt(core: &Core, file: FileNumber) -> bool {
    let is_marked = core.state().segments.get(file).is_some_and(|segment| segment.is_corrupt);
    is_marked || matches!(scrub_segment(core, file).await, Some(Err(_)))
}

async fn compact(core: &Rc<Core>, part: &mut ErasedPart) -> Result<(), EraseError> {
    let mut wait = Wait::default();
    while !core.state().erasure.targets.is_empty() {
        let compaction = Compaction::collect(core, Space::measure(core)).await;
        let job = compaction.job(&core.state(), core.reactor.wall_ms());
        match job {
            Some(policy::Job::Rewrite(inputs, reason)) => {
                let Some(corrupt) = rewrite(core, &inputs, reason).await? else { continue };
                part.erased.remains.insert(Remains::Corrupt);
                let state = &mut *core.state_mut();
                let runs = |id| state.partitions.get(id).into_iter().flat_map(|it| it.runs.iter());
                let count = state.erasure.targets.len();
                state.erasure.targets.retain(|id, _| runs(*id).all(|run| run.file != corrupt));
                if state.erasure.targets.len() == count {
                    break;
                }
            }
            _ if compaction.lacks_space => return Err(EraseError::NoSpace(core.shard)),
            _ if compaction.is_due => wait.pause(core, 0, "the segments of a compacted partition").await?,
            _ => break,
        }
    }
    let state = &mut *core.state_mut();
    state.erasure.targets.clear();
    let is_left = |(id, end): (&PartitionId, &Offset)| {
        state.partitions.get(*id).is_some_and(|it| erased_to(state, *id).max(it.log_start) < *end)
    };
    part.erased.remains.extend(part.ends.iter().any(is_left).then_some(Remains::Uncompacted));
    Ok(())
}

/// Rewrites the segments that hold removed records, one at a time.
async fn purge(core: &Rc<Core>, part: &mut ErasedPart) -> Result<(), EraseError> {
    let due = Vec::from_iter(core.state().segments.queue(Queue::Purge).map(|segment| segment.meta.file));
    for file in due {
        let mut wait = Wait::default();
        loop {
            let Some(segment) = core.state().segments.get(file).filter(|it| it.live_runs > 0).cloned() else {
                break;
            };
            if !segment.is_settled() {
                wait.pause(core, 0, "a segment that is in use").await?;
                continue;
            }
            // The copy may use the reserve only if it frees as much.
            let space = Space::measure(core);
            if segment.copy_bytes() > if core.is_shared(file) { space.room_bytes() } else { space.free_bytes }
            {
                return Err(EraseError::NoSpace(core.shard));
            } else if rewrite(core, &[file], Reason::Purge).await?.is_some() {
                part.erased.remains.insert(Remains::Corrupt);
                break;
            }
        }
    }
    Ok(())
}

/// Starts a generation of the manifest, because the edits of the present one name deleted partitions.
async fn replace_manifest(core: &Rc<Core>) -> Result<(), EraseError> {
    core.commit_manifest(Vec::new()).await.map_err(|error| failure(core, error))?;
    let pair = &mut *core.manifest.lock().await;
    let Some(file) = &mut pair.file else { unreachable!("a read-only shard runs no maintenance") };
    file.rewrite(&pair.manifest).await.map_err(|error| failure(core, error))?;
    if file.has_edits() {
        return Err(EraseError::Disk(format!("could not replace {}", file.path().display())));
    }
    Ok(())
}

/// Waits until the files that the shard no longer uses have durably left its directory.
async fn await_removals(core: &Core) -> Result<(), EraseError> {
    let (mut wait, mut before) = (Wait::default(), None::<BTreeSet<String>>);
    loop {
        let entries = core.reactor.list(&core.dir).await.map_err(|error| failure(core, error))?;
        let generation = entries.iter().filter_map(|entry| generation_of(&entry.name)).max();
        let is_unused = |name: &String| {
            let state = core.state();
            let Some(file) = file_number(&name.replace(".tmp", ".log")) else {
                return generation_of(name).is_some_and(|it| Some(it) < generation);
            };
            let (wal, is_live) = (&state.wal, state.segments.get(file).is_some_and(|it| it.live_runs > 0));
            let mut used = wal.active.iter().chain(&wal.full).map(|it| it.number);
            !is_live && !used.any(|it| it == file) && wal.spares.iter().all(|it| it.number != file)
        };
        let names = entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| entry.name);
        let names = names.filter(|name| before.as_ref().is_none_or(|before| before.contains(name)));
        let unused = before.insert(names.filter(is_unused).collect());
        let Some(name) = unused.first() else { break };
        let hint =
            if core.state().backup.deferred.is_empty() { "" } else { ", which a running backup needs" };
        wait.pause(core, unused.len() as u64, &format!("the removal of {name}{hint}")).await?;
    }
    core.reactor.run(Op::SyncDir { path: core.dir.clone() }).await.map_err(|error| failure(core, error))
}

async fn empty_quarantine(core: &Core, part: &mut ErasedPart) -> Result<(), EraseError> {
    purge_quarantine(core).await;
    if let Some(leftover) = core.state().quarantined.first() {
        return Err(EraseError::Disk(format!("could not remove {}", leftover.path.display())));
    }
    let path = core.dir.join("quarantine");
    let entries = core.reactor.list(&path).await.map_err(|error| failure(core, error))?;
    part.erased.remains.extend(entries.first().map(|_| Remains::Quarantine));
    match core.reactor.run(Op::SyncDir { path }).await {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(failure(core, error)),
        _ => Ok(()),
    }
}
