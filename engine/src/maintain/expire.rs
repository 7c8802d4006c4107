//! Retention inside a merged run. Merging a quiet partition joins the records of months, and the oldest of
//! them must not wait for the newest to expire.

use std::ops::{ControlFlow, RangeInclusive};

use crate::ids::{Offset, PartitionId};
use crate::maintain::ages::Ages;
use crate::maintain::compact::transaction_of;
use crate::maintain::input::{Windows, for_each_batch};
use crate::maintain::retain::is_expired;
use crate::maintain::transactions::Transactions;
use crate::record::{AgeRule, BatchView, OpaqueFormat};
use crate::state::Core;
use crate::state::partitions::Partition;
use crate::state::runs::{RunKind, RunRef};

/// Finds the expired batches at the start of a partition. Tiered storage does so too, when it compacts.
pub struct ExpiryScan {
    format: Option<OpaqueFormat>,
    rule: AgeRule,
    before_ms: i64,
    /// The segment's creation time, if that is known, and the latest time that it may be now.
    created_ms: i64,
    now_ms: i64,
    /// A batch whose time lies outside this range expires with the next one.
    plausible_ms: Option<RangeInclusive<i64>>,
    transactions: Transactions,
    end: Offset,
    /// The time of the first batch that has not expired.
    oldest_ms: Option<i64>,
}

impl ExpiryScan {
    pub(crate) fn new(
        format: Option<OpaqueFormat>,
        rule: AgeRule,
        before_ms: i64,
        now_ms: i64,
    ) -> ExpiryScan {
        let (created_ms, (plausible_ms, transactions, end, oldest_ms)) = (i64::MAX, Default::default());
        ExpiryScan { format, rule, before_ms, created_ms, now_ms, plausible_ms, transactions, end, oldest_ms }
    }

    /// Takes the next batch, and breaks at one that has not expired.
    pub fn note(&mut self, batch: &BatchView) -> ControlFlow<()> {
        let (timestamp_ms, arrival_ms) = (batch.header().max_timestamp_ms, batch.header().arrival_ms());
        let (stored_ms, mut is_dated) = (self.rule.since_ms(timestamp_ms, arrival_ms), true);
        let is_implausible = self.plausible_ms.as_ref().is_some_and(|it| !it.contains(&stored_ms));
        let since_ms = match self.rule {
            // A batch without a plausible timestamp counts from its segment, as a whole run does.
            AgeRule::Timestamp if !(0..=self.now_ms).contains(&timestamp_ms) => self.created_ms,
            // A gap expires with the next batch. Its segment's time won't do: rewrites keep renewing that.
            _ if timestamp_ms < 0 && arrival_ms.is_none() => return ControlFlow::Continue(()),
            _ if is_implausible => return ControlFlow::Continue(()),
            // So does a batch whose arrival is unknown, unless its timestamp keeps it.
            rule => rule.since_or(timestamp_ms, arrival_ms, self.now_ms, || {
                is_dated = false;
                i64::MIN
            }),
        };
        if since_ms >= self.before_ms {
            self.oldest_ms = Some(since_ms);
            return ControlFlow::Break(());
        }
        let format = self.format.as_ref().filter(|_| self.rule == AgeRule::Topic);
        if let Some(part) = transaction_of(batch, format.map(OpaqueFormat::records)) {
            self.transactions.note(part, batch.base_offset());
        }
        if is_dated {
            self.end = batch.end_offset();
        }
        ControlFlow::Continue(())
    }

    /// The records before this offset have expired. Those of a transaction wait for their marker.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.transactions.first_open().map_or(self.end, |open| open.min(self.end))
    }
}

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
    let (config, log_start, limit, mut scan) = {
        let state = core.state();
        let (partition, segment) = (state.partitions.get(id)?, state.segments.get(run.file)?);
        let (retention, rule) = (partition.config.retention, state.age_rule(partition));
        let before_ms = now_ms.saturating_sub_unsigned(retention.age_max_ms?);
        let scan = ExpiryScan::new(core.config.opaque.clone(), rule, before_ms, core.now_ms());
        let plausible_ms = Ages::new(&state, partition, core.reactor.wall_ms()).plausible_ms();
        let scan = ExpiryScan { created_ms: segment.created_ms, plausible_ms, ..scan };
        (*partition.config, partition.log_start, state.retention_limit(id, partition), scan)
    };
    let visit = async |batch: BatchView| {
        Ok(if batch.end_offset() <= limit { scan.note(&batch) } else { ControlFlow::Break(()) })
    };
    // Batches read before an error have still expired. Readers and the scrub report the error.
    let _ = for_each_batch(core, id, &run, log_start, &mut Windows::default(), visit).await;
    let (start, state) = (scan.end().max(log_start), &mut *core.state_mut());
    let partition = state.partitions.get_mut(id).filter(|it| *it.config == config)?;
    let is_allowed = state.derived.removable_to(id, &partition.name, start) == start;
    if partition.runs.first() != Some(&run) {
        return None;
    }
    // Unless an unexpired record stopped the scan, retry after the usual delay.
    partition
        .runs
        .adjust(0, |run| run.oldest_ms = scan.oldest_ms.filter(|_| is_allowed).unwrap_or(scan.before_ms));
    (is_allowed && start > partition.log_start).then_some(start)
}
