//! Reads a segment again, so that corruption is found before a reader needs the record, and while there may
//! still be another copy. A corrupt segment is marked, and the policy has it repaired.

use std::rc::Rc;
use std::sync::Arc;

use crate::ids::{FileNumber, PartitionId};
use crate::mailbox::query::{CheckedSegment, ReplyGuard};
use crate::mailbox::slot::Slot;
use crate::manifest::SegmentMeta;
use crate::segment::{Attempts, ReadFault, Verdict, check_segment};
use crate::state::read_faults::{judge, mark_corrupt, report_success};
use crate::state::{Core, Rewrite, StateCell};

/// Scrubs the first settled segment whose file number is at least `from`, and sends the result to `slot`.
pub(crate) fn scrub_next(core: &Rc<Core>, from: FileNumber, slot: Arc<Slot<Option<CheckedSegment>>>) {
    let (task_core, slot) = (core.clone(), ReplyGuard(slot));
    core.reactor.spawn(async move {
        let checked = match next_segment(&task_core.state, from) {
            Some(file) => scrub_segment(&task_core, file).await,
            None => None,
        };
        slot.0.fill(checked);
    });
}

fn next_segment(state: &StateCell, from: FileNumber) -> Option<FileNumber> {
    state.borrow().segments.range(from).find(|segment| segment.is_settled()).map(|segment| segment.meta.file)
}

/// None if it is dead, or being replaced: a merge verifies its inputs and its outputs.
fn live_segment(state: &StateCell, file: FileNumber) -> Option<SegmentMeta> {
    let state = state.borrow();
    let segment = state.segments.get(file).filter(|it| it.live_runs > 0 && it.rewrite != Rewrite::Committing);
    segment.map(|segment| segment.meta.clone())
}

/// None if a passing fault has prevented the check. The segment's mark is then unchanged.
pub(super) async fn scrub_segment(core: &Core, file: FileNumber) -> Option<CheckedSegment> {
    let Some(meta) = live_segment(&core.state, file) else { return Some(Ok(file)) };
    let mut attempts = Attempts::default();
    let checked = loop {
        let verified = verify_segment(core, &meta, |_| true).await;
        // A segment that was removed meanwhile is not corrupt.
        if core.is_closing() || live_segment(&core.state, file).as_ref() != Some(&meta) {
            return Some(Ok(file));
        }
        let Err(fault) = verified else {
            report_success(core, &attempts);
            core.state_mut().segments.update(file, |segment| segment.is_corrupt = false);
            break Ok(file);
        };
        match judge(core, &mut attempts, file, &fault) {
            Verdict::Retry { after_us } => core.reactor.sleep_us(after_us).await,
            Verdict::Corrupt => break Err(mark_corrupt(core, file, fault)),
            Verdict::Passing => return None,
        }
    };
    core.metrics.borrow_mut().scrubbed_bytes += meta.file_bytes;
    Some(checked)
}

/// Whether the run of `partition` in a segment keeps failing to read. Without a partition, this reads only
/// the footer, which all runs share.
pub(super) async fn is_run_corrupt(core: &Core, file: FileNumber, partition: Option<PartitionId>) -> bool {
    let mut attempts = Attempts::default();
    while let Some(meta) = live_segment(&core.state, file)
        && !core.is_closing()
    {
        let verified = verify_segment(core, &meta, |id| Some(id) == partition).await;
        let Err(fault) = verified else { return false };
        match judge(core, &mut attempts, file, &fault) {
            Verdict::Retry { after_us } => core.reactor.sleep_us(after_us).await,
            verdict => return verdict == Verdict::Corrupt,
        }
    }
    false
}

/// Checks the footer, and the runs of the partitions that are wanted.
async fn verify_segment(
    core: &Core,
    meta: &SegmentMeta,
    is_wanted: impl Fn(PartitionId) -> bool,
) -> Result<(), ReadFault> {
    let (open, footer) = core.files.footer(&core.scheduler, core.path(meta.file), meta).await?;
    let is_skipped = |id, end| !is_wanted(id) || core.state().is_removed(id, end);
    check_segment(&core.scheduler, open.id(), open.trailer(), &footer, is_skipped).await
}
