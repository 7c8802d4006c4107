//! A shard's background tasks: they keep spare WAL files ready, seal full ones into segments, enforce
//! retention, rewrite, compact and scrub. They do their I/O through the scheduler, and run in short steps
//! between the shard's turns, so that they don't block commits.
//!
//! Start with `seal.rs` and with `policy.rs`, which chooses the next rewrite. These rules hold for all jobs:
//!
//! - No file is deleted until its replacement is durable, verified and in the manifest.
//! - A file that a backup has pinned, or that has several hard links, is never recycled, truncated or
//!   punched.
//! - Retention and compaction stop at a replica's high watermark. Merging does not, because one idle Raft
//!   group's uncommitted entry would keep a whole shared segment on disk.
//! - No periodic job looks at all segments or runs. `state/segments.rs` keeps totals and queues of work.
//! - A job that keeps failing is reported to the appends that wait for it, and by `close`.
//! - A task without work, or whose job has failed, sleeps in `wait_for_work`. A close waits until all do.

mod adopt;
mod ages;
pub(crate) mod backlog;
pub(crate) mod clock;
mod compact;
mod copy;
mod dirty;
mod due;
pub(crate) mod erase;
pub(crate) mod expire;
pub(crate) mod full_ring;
mod grow;
mod input;
mod keys;
mod layout;
mod links;
mod marks;
pub(crate) mod merge;
mod page;
mod pieces;
mod policy;
pub(crate) mod prepare;
mod punch;
mod purge;
mod regroup;
mod remove;
mod retain;
mod rewrite;
pub(crate) mod scan;
pub(crate) mod schedule;
pub(crate) mod scrub;
mod seal;
pub(crate) mod shrink;
mod source;
pub(crate) mod space;
mod survivors;
mod transactions;
pub(crate) mod walk;
pub(crate) mod watch;

use std::future::Future as _;
use std::io;
use std::rc::Rc;

use crate::ids::{FileNumber, PartitionId};
use crate::maintain::backlog::{update_segment_backlog, update_wal_backlog};
use crate::maintain::clock::{ClockFile, tick_clock};
use crate::maintain::full_ring::add_extra_file;
use crate::maintain::grow::{grow_spare, pause_growth, target_bytes};
use crate::maintain::page::keep_paged;
use crate::maintain::prepare::{Spare, fill_spare, prepare_spare, remove_spare, wanted_spare};
use crate::maintain::purge::{TailPurge, purge_quarantine};
use crate::maintain::remove::{remove_left_over, remove_replaced, remove_unpinned};
use crate::maintain::retain::{RetentionState, drop_dead_segments, enforce_retention, recycle};
use crate::maintain::rewrite::keep_rewriting;
use crate::maintain::schedule::keep_schedule;
use crate::maintain::seal::{request_roll_by_age, seal_due};
use crate::maintain::source::SealMemory;
use crate::maintain::space::{check_space, end_shortage, require_wal_space};
use crate::maintain::watch::start_watching;
use crate::manifest::{ManifestError, is_full};
use crate::paging::PageError;
use crate::segment::{Attempts, ReadError, ReadFault, Verdict};
use crate::state::failures::{Cause, Job};
use crate::state::read_faults::{judge, mark_corrupt};
use crate::state::{Core, StateCell};

/// The delay before a failed step is retried, µs.
const RETRY_AFTER_US: u64 = 500_000;
/// How often the segment backlog is measured while it slows appends, µs.
const BEHIND_RECHECK_US: u64 = 20_000;

/// Why a background step failed or was abandoned.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MaintainError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Manifest(#[from] ManifestError),
    #[error("{0}")]
    Read(#[from] ReadFault),
    #[error("segment {:016x}, {source}", file.0)]
    Segment { file: FileNumber, partition: Option<PartitionId>, source: ReadFault },
    #[error("{0}")]
    Page(#[from] PageError),
    #[error("the merge is outdated, or not worth its writes")]
    Outdated,
    #[error("the log is closing")]
    Closing,
}

impl From<ReadError> for MaintainError {
    fn from(error: ReadError) -> MaintainError {
        MaintainError::Read(error.into())
    }
}

fn cause_of(error: &io::Error) -> Cause {
    match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Cause::Denied,
        _ if is_full(error) => Cause::NoSpace,
        _ => Cause::Other,
    }
}

impl MaintainError {
    fn cause(&self) -> Cause {
        match self {
            MaintainError::Io(source) | MaintainError::Manifest(ManifestError::Io { source, .. }) => {
                cause_of(source)
            }
            _ => Cause::Other,
        }
    }

    /// Whether the manifest on disk may differ from the one in memory. The files that the edit named must
    /// then stay untouched, and the shard stops.
    fn is_fatal(&self) -> bool {
        let MaintainError::Manifest(error) = self else { return false };
        !matches!(error, ManifestError::Io { .. })
    }
}

/// Starts the background tasks.
pub(crate) fn start_maintenance(core: &Rc<Core>, clock_file: ClockFile) {
    core.state_mut().derived.prefix = core.config.derived_prefix();
    core.state_mut().clock = core.clock();
    core.state_mut().ending.started_at = core.reactor.now();
    core.maintenance_tasks.set(7);
    tick(core);
    core.reactor.spawn(keep_spares(core.clone()));
    core.reactor.spawn(keep_sealed(core.clone()));
    core.reactor.spawn(keep_retention(core.clone()));
    core.reactor.spawn(keep_removed(core.clone()));
    core.reactor.spawn(keep_rewriting(core.clone()));
    core.reactor.spawn(keep_paged(core.clone()));
    core.reactor.spawn(keep_schedule(core.clone(), clock_file));
    start_watching(core);
}

/// Applies changed settings, checks the clock, and gives the segment summaries the current time, with which
/// they stamp removals.
fn tick(core: &Core) {
    tick_clock(core);
    let config = core.mailbox.maintenance();
    core.scheduler.state_limits(config.disk_limits());
    core.state_mut().segments.tick(core.reactor.wall_ms(), config.purge_within_ms);
}

/// Records that the WAL can't grow, so that appends fail once it is full. Only for the jobs that the WAL
/// depends on: a merge needs more space than they do, and its failure must not stop appends.
fn record_disk_full(core: &Core, what: &str) {
    if !std::mem::replace(&mut core.state_mut().out_of_space, true) {
        tracing::warn!(
            shard = core.shard.0,
            what,
            backlog = core.state().backlog.as_deref(),
            "no space left; free some, or appends will fail once the WAL is full"
        );
    }
}

/// Records a failed step. Returns whether the task should continue.
fn record_failure(core: &Core, job: Job, error: &MaintainError) -> bool {
    let what = job.name();
    if error.is_fatal() {
        core.halt(&format!("{what}: {error}"));
        return false;
    }
    if matches!(error, MaintainError::Closing) {
        return false;
    }
    core.metrics.borrow_mut().background_errors += 1;
    let mut state = core.state_mut();
    let before = state.failures.of(job);
    state.failures.failed(job, error.cause(), error);
    // A full disk, and a job that keeps failing in the same way, are logged once.
    let known = before.is_some() && before == state.failures.of(job);
    if !(known || error.cause() == Cause::NoSpace && state.out_of_space) {
        tracing::warn!(shard = core.shard.0, what, %error, "a background job failed; retrying");
    }
    // Appends that wait for WAL space may have to be rejected now.
    core.mailbox.wake();
    true
}

/// Records a failure to create a WAL file while the shard opens.
pub(crate) fn record_prepare_failure(state: &StateCell, error: &MaintainError) {
    let mut state = state.borrow_mut();
    state.out_of_space = error.cause() == Cause::NoSpace;
    state.failures.failed(Job::Prepare, error.cause(), error);
}

/// Waits until maintenance is notified, or for `micros`.
async fn wait_for_work(core: &Core, micros: u64) {
    if core.is_stopping() {
        return;
    }
    let mut event = Box::pin(core.maintain.listen());
    let mut sleep = Box::pin(core.reactor.sleep_us(micros));
    core.idle_tasks.set(core.idle_tasks.get() + 1);
    std::future::poll_fn(|context| {
        if event.as_mut().poll(context).is_ready() || sleep.as_mut().poll(context).is_ready() {
            return std::task::Poll::Ready(());
        }
        std::task::Poll::Pending
    })
    .await;
    core.idle_tasks.set(core.idle_tasks.get() - 1);
    tick(core);
}

/// Keeps spare WAL files ready.
async fn keep_spares(core: Rc<Core>) {
    while !core.is_stopping() {
        check_space(&core);
        let step = match wanted_spare(&core) {
            Some(Spare::Recycled(dead)) => recycle(&core, dead).await,
            Some(Spare::Short(spare, len)) => grow_spare(&core, spare, len).await,
            Some(Spare::Unfilled(spare)) => fill_spare(&core, spare).await,
            Some(Spare::New) => match require_wal_space(&core, target_bytes(&core)) {
                Ok(()) => prepare_spare(&core).await,
                Err(error) => Err(error.into()),
            },
            Some(Spare::Extra) => add_extra_file(&core).await,
            Some(Spare::Retired(number)) => remove_spare(&core, number).await,
            None => {
                // The ring needs no new file, perhaps because sealing has freed one.
                core.state_mut().failures.succeeded(Job::Prepare);
                end_shortage(&core);
                wait_for_work(&core, core.config.segment.check_interval_ms * 1000).await;
                continue;
            }
        };
        if step.is_err() {
            pause_growth(&core);
        }
        if !finish_step(&core, Job::Prepare, step).await {
            break;
        }
    }
    core.task_ended();
}

/// Seals full WAL files.
async fn keep_sealed(core: Rc<Core>) {
    let (memory, mut attempts) = (SealMemory::default(), Attempts::default());
    while !core.is_stopping() {
        check_space(&core);
        request_roll_by_age(&core);
        memory.expire(core.reactor.now());
        // After a failure, seal one file at a time, so that a bad file does not hold up the others.
        let alone = core.state().failures.is_retrying(Job::Seal);
        let sealed = seal_due(&core, alone, &memory).await;
        match &sealed {
            Err(MaintainError::Read(fault)) if alone => judge_oldest_wal_file(&core, &mut attempts, fault),
            _ => attempts = Attempts::default(),
        }
        match sealed {
            Ok(false) => wait_for_work(&core, core.config.segment.check_interval_ms * 1000).await,
            sealed => {
                if sealed.is_ok() {
                    // Retention may be able to remove the new runs.
                    core.maintain.notify(usize::MAX);
                }
                core.mailbox.wake();
                if !finish_step(&core, Job::Seal, sealed.map(drop)).await {
                    break;
                }
            }
        }
    }
    core.task_ended();
}

/// Marks the oldest WAL file if sealing it has failed often enough to prove it corrupt.
fn judge_oldest_wal_file(core: &Core, attempts: &mut Attempts, fault: &ReadFault) {
    let Some(file) = core.state().wal.full.front().map(|file| file.number) else { return };
    match judge(core, attempts, file, fault) {
        Verdict::Corrupt => _ = mark_corrupt(core, file, fault.clone()),
        Verdict::Passing => *attempts = Attempts::default(),
        Verdict::Retry { .. } => {}
    }
}

/// Enforces retention, and measures the backlog that this and the merge task leave.
async fn keep_retention(core: Rc<Core>) {
    let mut retention = RetentionState::default();
    while !core.is_stopping() {
        enforce_retention(&core, &mut retention).await;
        update_segment_backlog(&core).await;
        let interval_us = core.config.segment.check_interval_ms * 1000;
        let is_behind = core.scheduler.backpressure.slows_for_segments();
        wait_for_work(&core, if is_behind { interval_us.min(BEHIND_RECHECK_US) } else { interval_us }).await;
    }
    core.task_ended();
}

/// Removes dead segments and old copies. It is a separate task, because a merge or a long removal must not
/// delay the others.
async fn keep_removed(core: Rc<Core>) {
    let mut tail_purge = TailPurge::default();
    while !core.is_stopping() {
        purge_quarantine(&core).await;
        tail_purge.step(&core).await;
        remove_left_over(&core).await;
        remove_unpinned(&core).await;
        let removed = drop_dead_segments(&core).await;
        match &removed {
            Ok(_) => core.state_mut().failures.succeeded(Job::Retain),
            Err(error) if record_failure(&core, Job::Retain, error) => {}
            Err(_) => break,
        }
        // More segments may have become dead during a removal.
        if !matches!(removed, Ok(true)) {
            wait_for_work(&core, core.config.segment.check_interval_ms * 1000).await;
        }
    }
    purge_quarantine(&core).await;
    remove_replaced(&core).await;
    remove_unpinned(&core).await;
    core.task_ended();
}

/// Records the result of a step that prepares or seals WAL files, and waits before the retry if it failed.
/// Returns whether the task should continue.
async fn finish_step(core: &Core, job: Job, step: Result<(), MaintainError>) -> bool {
    match step {
        Ok(()) => {
            let mut state = core.state_mut();
            state.failures.succeeded(job);
            if !state.wal.spares.is_empty() {
                state.out_of_space = state.borrows_reserve;
            }
            update_wal_backlog(core, &state);
            true
        }
        Err(error) => {
            if error.cause() == Cause::NoSpace {
                record_disk_full(core, job.name());
            }
            let go_on = record_failure(core, job, &error);
            if go_on {
                wait_for_work(core, RETRY_AFTER_US).await;
            }
            go_on
        }
    }
}
