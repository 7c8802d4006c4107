//! Retention inside a merged run. Merging a quiet partition joins the records of months, and the oldest of
//! them must not wait for the newest to expire.

use std::ops::ControlFlow;

use crate::ids::{Offset, PartitionId};
use crate::maintain::copy::{Windows, for_each_batch};
use crate::maintain::retain::is_expired;
use crate::record::BatchView;
use crate::state::Core;
use crate::state::partitions::Partition;
use crate::state::runs::{RunKind, RunRef};

/// A partition's first run, if it is merged and its oldest record has been expired for a while. Waiting lets
/// one read and one trim serve many records.
pub(super) fn overdue_run(partition: &Partition, now_ms: i64, purge_within_ms: u64) -> Option<RunRef> {
    let (config, run) = (&partition.config, partition.runs.first()?);
    let within_ms = purge_within_ms.min(config.segment_age_max_ms.unwrap_or(u64::MAX));
    let delay_ms = within_ms.min(config.retention.age_max_ms?) / 4;
    let is_overdue = is_expired(&config.retention, run.oldest_ms, now_ms.saturating_sub_unsigned(delay_ms));
    (run.kind == RunKind::Merged && is_overdue).then_some(*run)
}

/// Reads a run up to its first batch that has not expired. Returns the new log start offset, if there is one.
pub(super) async fn find_unexpired(core: &Core, id: PartitionId, run: RunRef, now_ms: i64) -> Option<Offset> {
    let (retention, log_start, limit, created_ms) = {
        let state = core.state();
        let (partition, segment) = (state.partitions.get(id)?, state.segments.get(run.file)?);
        (
            partition.config.retention,
            partition.log_start,
            state.retention_limit(id, partition),
            segment.created_ms,
        )
    };
    let (mut start, mut oldest_ms) = (log_start, None);
    let visit = async |batch: BatchView| {
        // A batch without a plausible timestamp counts from its segment, as a whole run does.
        let timestamp_ms = Some(batch.header().max_timestamp_ms).filter(|it| (0..=now_ms).contains(it));
        let timestamp_ms = timestamp_ms.unwrap_or(created_ms);
        if !is_expired(&retention, timestamp_ms, now_ms) {
            oldest_ms = Some(timestamp_ms);
        } else if batch.end_offset() <= limit {
            start = batch.end_offset();
            return Ok(ControlFlow::Continue(()));
        }
        Ok(ControlFlow::Break(()))
    };
    // What was read before an error has expired all the same. Readers and the scrub report the error.
    let _ = for_each_batch(core, id, &run, log_start, &mut Windows::default(), visit).await;
    let state = &mut *core.state_mut();
    let partition = state.partitions.get_mut(id).filter(|it| it.config.retention == retention)?;
    let is_allowed = state.derived.removable_to(id, &partition.name, start) == start;
    if partition.runs.first() != Some(&run) {
        return None;
    }
    // If anything but a young record has stopped it, the next attempt follows after the usual delay.
    let retry_ms = now_ms.saturating_sub_unsigned(retention.age_max_ms?);
    partition.runs.adjust(0, |run| run.oldest_ms = oldest_ms.filter(|_| is_allowed).unwrap_or(retry_ms));
    (is_allowed && start > partition.log_start).then_some(start)
}
