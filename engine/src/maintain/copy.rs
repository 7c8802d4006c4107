//! Copies a partition's live batches into a new segment, and compacts them by key where that is allowed.

use std::ops::ControlFlow;
use std::rc::Rc;

use thalweg_io::Reactor;

use crate::config::PartitionSettings;
use crate::ids::Offset;
use crate::maintain::MaintainError;
use crate::maintain::compact::{Keep, Rule, compact_batch};
use crate::maintain::input::{Stored, Windows, for_each_batch, for_each_stored};
use crate::maintain::layout::Stretch;
use crate::maintain::scan::KeyScan;
use crate::planted::{Planted, planted};
use crate::record::{AgeRule, BatchKind, BatchView, OpaqueFormat, cut_before};
use crate::segment::{Repacker, SegmentWriter};
use crate::state::grace::CompactionState;
use crate::state::{Core, StateCell};

/// Scans the keys of a stretch that is to be compacted. All keys must be known before any record is removed.
pub(super) async fn compaction_of(
    core: &Rc<Core>,
    stretch: &Stretch,
    windows: &mut Windows<'_>,
) -> Result<Option<Rule>, MaintainError> {
    if !stretch.compact {
        return Ok(None);
    }
    let keys_max = core.state().segments.sizes.keys_max;
    // Records before `compacted_to` have already removed the records that they supersede.
    let first_new = stretch.runs.iter().find(|run| run.end_offset > stretch.compacted_to);
    let new_from = first_new.map_or(Offset(u64::MAX), |run| run.base_offset);
    let mut scan = KeyScan::new(core.config.opaque.clone(), keys_max, new_from);
    while let Some(from) = scan.next_pass() {
        let (start, mut flow) = (from.max(stretch.log_start), ControlFlow::Continue(()));
        let mut without_format = false;
        for run in stretch.runs.iter().filter(|run| run.end_offset > from) {
            for_each_batch(core, stretch.partition, run, start, windows, async |batch: BatchView| {
                without_format = batch.header().kind == BatchKind::Opaque && core.config.opaque.is_none();
                flow = if without_format { ControlFlow::Break(()) } else { scan.note(&batch)? };
                yield_after(&core.reactor, &batch).await;
                Ok(flow)
            })
            .await?;
            if flow.is_break() {
                break;
            }
        }
        if without_format {
            disable_compaction(core, stretch);
            return Ok(None);
        }
    }
    Ok(Some(into_rule(core, stretch, scan)))
}

fn into_rule(core: &Core, stretch: &Stretch, scan: KeyScan) -> Rule {
    let PartitionSettings { tombstone_age_ms, compact_lag_ms, .. } = stretch.config.values;
    let end = stretch.runs.last().map_or(Offset(0), |run| run.end_offset);
    let tombstone_age_ms = match stretch.age {
        // A tombstone's age counts from its first compaction. That time is lost on restart, but it was after
        // `compact_lag_ms`.
        AgeRule::Topic => tombstone_age_ms.saturating_add(compact_lag_ms),
        _ => tombstone_age_ms,
    };
    // The grace period begins when a tombstone's values go, because a replay may have just read them.
    let grace_end = scan.keys.end().unwrap_or(end);
    let seen_to =
        tombstone_horizon(&core.reactor, &core.state, stretch, grace_end).min(stretch.tombstones_to);
    if let Some(state) = core.state_mut().compaction.get_mut(&stretch.partition) {
        let waits = scan.keys.end().is_some() && scan.keys.end() == scan.transactions.first_open();
        state.searched_to = if waits { end } else { Offset(0) };
    }
    let before_ms = core.expiry_ms().saturating_sub_unsigned(tombstone_age_ms);
    let mut filter = scan.into_filter(stretch.log_end, seen_to, before_ms);
    filter.set_age_rule(stretch.age);
    filter.erase_tombstones_before(stretch.erases_to);
    let has_waited = core.state().compaction.get(&stretch.partition).is_some_and(|it| it.has_waited);
    filter.ignore_unusable_times(core.now_ms(), has_waited);
    filter.rule
}

/// Stops compacting a partition until the log is reopened: its opaque batches have no format to decode them.
fn disable_compaction(core: &Core, stretch: &Stretch) {
    tombstone_horizon(&core.reactor, &core.state, stretch, stretch.log_end);
    if let Some(grace) = core.state_mut().compaction.get_mut(&stretch.partition) {
        grace.is_disabled = true;
    }
}

/// The offset up to which readers have had time to see a partition's tombstones. Also starts that grace
/// period for the tombstones before `end`, unless one is running.
fn tombstone_horizon(reactor: &Reactor, state: &StateCell, stretch: &Stretch, end: Offset) -> Offset {
    let now = reactor.now();
    let mut state = state.borrow_mut();
    if state.partitions.get(stretch.partition).is_none() {
        return Offset(0); // deleted meanwhile
    }
    // Trimmed records may be in tiered storage, whose range may not be registered yet after a restart.
    let compacted_to = if stretch.log_start == Offset(0) { stretch.compacted_to } else { Offset(0) };
    let grace = state.compaction.entry(stretch.partition);
    let grace = grace.or_insert_with(|| CompactionState::new(compacted_to, end, now));
    grace.seen_to(end, now, stretch.config.tombstone_age_ms)
}

/// Copies a stretch from offset `from` on, as one run. Returns the offset to continue from, if the run
/// reached the partition's target size or the end of the keys that compaction has scanned.
pub(super) async fn copy_stretch(
    core: &Rc<Core>,
    writer: &mut SegmentWriter<'_>,
    repacker: &mut Repacker<'_>,
    stretch: &Stretch,
    from: Offset,
    compaction: Option<&Rule>,
    windows: &mut Windows<'_>,
) -> Result<Option<Offset>, MaintainError> {
    let Some(last) = stretch.runs.last() else { return Ok(None) };
    let known = compaction.map_or(last.end_offset, |rule| rule.end(last.end_offset));
    // Batches after the scanned keys are copied unchanged.
    let compaction = compaction.filter(|_| from < known);
    let mut end = if compaction.is_some() { known } else { last.end_offset };
    let piece = stretch.piece_bytes(&core.state().segments.sizes);
    let before = writer.bytes();
    writer.begin_run(stretch.partition, from);
    repacker.begin_run(stretch.config.compress);
    for run in stretch.runs.iter().filter(|run| run.end_offset > from) {
        if run.base_offset >= end {
            break;
        }
        let start = from.max(stretch.log_start);
        for_each_stored(core, stretch.partition, run, start, windows, async |mut stored: Stored| {
            if writer.bytes() - before >= piece {
                end = end.min(stored.header.base_offset);
            }
            if stored.header.base_offset >= end {
                return Ok(ControlFlow::Break(()));
            }
            stored.wanted.end = stored.wanted.end.min(end);
            copy_stored(core, writer, repacker, stretch, &stored, compaction).await?;
            Ok(ControlFlow::Continue(()))
        })
        .await?;
    }
    repacker.flush(writer).await?;
    // A run with an undecodable batch is not marked as compacted, so that it can be compacted later.
    // A plain copy keeps the mark, from which views and later openings take the clean end.
    let is_compacted = compaction.map_or(end <= stretch.clean_to, |rule| rule.unread_from.get() >= end);
    writer.end_run(end, is_compacted);
    Ok((end < last.end_offset).then_some(end))
}

async fn copy_stored(
    core: &Core,
    writer: &mut SegmentWriter<'_>,
    repacker: &mut Repacker<'_>,
    stretch: &Stretch,
    stored: &Stored,
    compaction: Option<&Rule>,
) -> Result<(), MaintainError> {
    let Stored { header, bytes, wanted, .. } = stored;
    if planted(Planted::MergeLosesBatch) && header.base_offset.0 % 16 == 9 {
        return Ok(());
    }
    if compaction.is_none() && wanted.start <= header.base_offset && header.end_offset() <= wanted.end {
        return Ok(repacker.add(writer, header, bytes).await?);
    }
    let (batches, mut kept) = (stored.batches(&core.reactor).await?, Vec::new());
    for batch in &batches {
        kept.push(keep(core, stretch, batch, compaction)?);
        yield_after(&core.reactor, batch).await;
    }
    let has_all = batches.iter().map(|it| it.header().len).sum::<u32>() == header.unpacked_len();
    if has_all && kept.iter().all(|it| *it == Keep::Whole) {
        return Ok(repacker.add(writer, header, bytes).await?);
    }
    for (batch, kept) in batches.iter().zip(&kept) {
        match kept {
            Keep::Whole | Keep::Unread(_) => {
                repacker.add_part(writer, header, batch.header(), batch.bytes()).await?
            }
            Keep::Part(part, bytes) => repacker.add_part(writer, header, part, bytes).await?,
            Keep::Nothing => {}
        }
    }
    Ok(())
}

/// What remains of a batch after the trim and the compaction.
fn keep(
    core: &Core,
    stretch: &Stretch,
    batch: &BatchView,
    compaction: Option<&Rule>,
) -> Result<Keep, MaintainError> {
    // The replicas of a partition trim at different times, and must keep the same batches.
    let cut = if stretch.is_replica { None } else { cut_before(batch, stretch.log_start) };
    let (batch, format) =
        (cut.as_ref().unwrap_or(batch), core.config.opaque.as_ref().map(OpaqueFormat::records));
    Ok(match compaction.map_or(Ok(Keep::Whole), |rule| compact_batch(batch, rule, format))? {
        Keep::Whole if cut.is_some() => Keep::Part(*batch.header(), batch.bytes().to_vec()),
        Keep::Unread(reason) => {
            // Report the batch only once: in later compactions it lies below `compacted_to`.
            if batch.base_offset() >= stretch.compacted_to {
                report_unreadable(core, batch, &reason);
            }
            Keep::Whole
        }
        kept => kept,
    })
}

/// Yields to commits after an opaque batch, which may be compressed and slow to decode.
async fn yield_after(reactor: &Reactor, batch: &BatchView) {
    if batch.header().kind == BatchKind::Opaque {
        reactor.yield_now().await;
    }
}

fn report_unreadable(core: &Core, batch: &BatchView, reason: &str) {
    core.metrics.borrow_mut().background_errors += 1;
    let (partition, offset) = (batch.header().partition, batch.base_offset());
    tracing::warn!(
        shard = core.shard.0, %partition, %offset, reason,
        "compaction can't decode a batch and keeps it unchanged"
    );
}
