//! The task that carries out the [policy](super::policy), one job at a time.

use std::rc::Rc;

use crate::ids::{FileNumber, Offset, PartitionId};
use crate::maintain::dirty::Compaction;
use crate::maintain::erase::erase_next;
use crate::maintain::links::Links;
use crate::maintain::merge::merge_segments;
use crate::maintain::policy::{self, Reason, Survey, next_job};
use crate::maintain::punch::punch_segment;
use crate::maintain::regroup::{has_room_to_copy, propose_regrouping};
use crate::maintain::retain::request_trims;
use crate::maintain::scrub::{is_run_corrupt, scrub_segment};
use crate::maintain::space::Space;
use crate::maintain::{MaintainError, RETRY_AFTER_US, record_failure, wait_for_work};
use crate::segment::Origin;
use crate::state::failures::Job;
use crate::state::summary::Backoff;
use crate::state::{Core, State};

/// A segment whose rewrite has failed waits this long, ms, and twice as long after each further failure.
const BACKOFF_MS: (i64, i64) = (1000, 3_600_000);

pub(super) async fn keep_rewriting(core: Rc<Core>) {
    let (mut last_compaction_ms, mut retry_until_ms) = (core.reactor.wall_ms(), i64::MIN);
    let mut links = Links::default();
    while !core.is_stopping() {
        if erase_next(&core).await {
            continue;
        }
        links.refresh_if_due(&core).await;
        let Some(job) = choose(&core, last_compaction_ms).await else {
            if core.reactor.wall_ms() >= retry_until_ms {
                // The segments whose rewrite failed are gone, or no longer need one.
                core.state_mut().failures.succeeded(Job::Merge);
            }
            wait_for_work(&core, core.config.segment.check_interval_ms * 1000).await;
            continue;
        };
        if !links.confirm(&core, job.inputs()) {
            core.reactor.yield_now().await;
            continue;
        }
        let (done, inputs) = match job {
            policy::Job::Punch(file) => (punch_segment(&core, file).await, Vec::new()),
            policy::Job::Rewrite(inputs, reason) => {
                let done = rewrite(&core, &inputs, reason).await;
                if let (Ok(()), Reason::Compact { bystander_bytes: bytes @ 1.. }) = (&done, reason) {
                    let credit = &mut core.state_mut().segments.compaction_credit;
                    (*credit, last_compaction_ms) =
                        (credit.saturating_sub_unsigned(bytes), core.reactor.wall_ms());
                }
                (done, inputs)
            }
        };
        match done {
            Ok(()) => {
                core.state_mut().failures.succeeded(Job::Merge);
                if core.state().out_of_space || core.state().lacks_headroom {
                    // The WAL may be able to grow now.
                    core.maintain.notify(usize::MAX);
                }
            }
            Err(MaintainError::Outdated) => {}
            Err(error) if !core.is_stopping() => {
                retry_until_ms = retry_until_ms.max(back_off(&core, &error, &inputs));
                if !record_failure(&core, Job::Merge, &error) {
                    break;
                }
                repair_from_copies(&core, &error).await;
                wait_for_work(&core, RETRY_AFTER_US).await;
            }
            Err(_) => {}
        }
    }
    core.task_ended();
}

async fn rewrite(core: &Rc<Core>, inputs: &[FileNumber], reason: Reason) -> Result<(), MaintainError> {
    let is_early = core.state().ending.is_early(core.reactor.now());
    core.state_mut().ending.is_rewrite_early = is_early;
    let done = merge_segments(core, inputs, reason).await;
    core.state_mut().ending.is_rewrite_early = false;
    if is_early && matches!(done, Err(MaintainError::Closing)) {
        tracing::info!(
            shard = core.shard.0,
            ?reason,
            "the close had no time to complete a rewrite; a close without a timeout completes it"
        );
    }
    done
}

/// The caller must take the job's segments before it yields.
async fn choose(core: &Core, last_compaction_ms: i64) -> Option<policy::Job> {
    // Forgive negative credit after a while, or a partition that has become idle is never compacted.
    if core.reactor.wall_ms().abs_diff(last_compaction_ms) >= core.mailbox.maintenance().purge_within_ms / 2 {
        let credit = &mut core.state_mut().segments.compaction_credit;
        *credit = (*credit).max(0);
    }
    let space = Space::measure(core);
    let compaction = Compaction::collect(core, space).await;
    let (state, now_ms) = (core.state(), core.reactor.wall_ms());
    let regrouping = propose_regrouping(core, &state, now_ms);
    let compaction = compaction.job(&state, now_ms);
    let is_busy = !has_room_to_copy(core, &state);
    next_job(&Survey { segments: &state.segments, space, now_ms, is_busy, compaction, regrouping })
}

/// Backs off from the segment that is at fault, or else from all `inputs`. Returns the time of the last
/// retry, ms.
fn back_off(core: &Core, error: &MaintainError, inputs: &[FileNumber]) -> i64 {
    let at_fault = match error {
        MaintainError::Segment { file, .. } if inputs.contains(file) => std::slice::from_ref(file),
        _ => inputs,
    };
    let (since_ms, (first_ms, longest_ms), mut delay_ms) = (core.reactor.wall_ms(), BACKOFF_MS, 0);
    for file in at_fault {
        core.state_mut().segments.update(*file, |segment| {
            let next_ms = segment.backoff.map_or(first_ms, |before| longest_ms.min(2 * before.delay_ms));
            (segment.backoff, delay_ms) =
                (Some(Backoff { since_ms, delay_ms: next_ms }), delay_ms.max(next_ms));
        });
    }
    since_ms.saturating_add(delay_ms)
}

/// Handles a local run that a rewrite could not read, if its segment is corrupt. If the object store has the
/// run, trims the local copy so that readers use the remote one. Otherwise notifies the partition's owner,
/// which may be able to restore it from a replica.
async fn repair_from_copies(core: &Core, error: &MaintainError) {
    let MaintainError::Segment { file, partition, source } = error else { return };
    if source.origin == Origin::Host {
        return;
    }
    let is_marked = core.state().segments.get(*file).is_some_and(|segment| segment.is_corrupt);
    // One failed read is no reason to give up a copy.
    if !is_marked && !matches!(scrub_segment(core, *file).await, Some(Err(_))) {
        return;
    }
    // The segment may be marked because of another partition's run.
    if !is_run_corrupt(core, *file, *partition).await {
        return;
    }
    let ids = match partition {
        Some(id) => vec![*id],
        None => core.state().partitions.iter().map(|(id, _)| id).collect(),
    };
    let trims = ids.into_iter().filter_map(|id| Some((id, give_up_run(&mut core.state_mut(), id, *file)?)));
    request_trims(core, &Vec::from_iter(trims)).await;
}

/// Returns the log start offset that drops a partition's run in `file`, if the bucket can replace it.
fn give_up_run(state: &mut State, id: PartitionId, file: FileNumber) -> Option<Offset> {
    let partition = state.partitions.get(id)?;
    let end = partition.runs.iter().find(|run| run.file == file)?.end_offset;
    let is_uploaded = partition.config.tiered && end <= state.retention_limit(id, partition);
    if is_uploaded && state.derived.removable_to(id, &partition.name, end) == end {
        let name = &*partition.name;
        tracing::warn!(partition = name, %end, "dropping a corrupt run that the object store has");
        return Some(end);
    }
    state.partitions.get_mut(id)?.extent().show_read_failure();
    None
}
