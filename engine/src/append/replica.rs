//! Validates a write to replicas, and adds it to the commit group.

use std::ops::Range;

use crate::append::admit::all_keyed;
use crate::append::formed::Formed;
use crate::append::group::Assigned;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::Mailbox;
use crate::mailbox::append::{AppendError, Appended};
use crate::mailbox::write::{Framing, Removal, ReplicaError, ReplicaOps, WriteRequest};
use crate::manifest::ReplicaChange;
use crate::planted::{Planted, planted};
use crate::state::State;
use crate::state::partitions::Partition;
use crate::wal::control::Control;
use crate::wal::replica::ReplicaControl;

/// Refuses a write unless all of it can be applied. `keyed_opaque` has the same meaning as for an append.
pub(super) fn admit_write(
    mailbox: &Mailbox,
    state: &State,
    request: &WriteRequest,
    keyed_opaque: bool,
) -> Result<(), ReplicaError> {
    let find = |id: PartitionId| state.partitions.get_open(id).ok_or(AppendError::NoSuchPartition(id));
    if let Some(id) = request.replicate
        && find(id)?.has_appender
    {
        return Err(AppendError::HasAppender(id).into());
    }
    request.replicas.iter().try_for_each(|ops| {
        let known = find(ops.partition)?;
        mailbox.check_owner(known.config.tiered && !ops.batches.is_empty())?;
        admit_ops(known, ops, keyed_opaque)?;
        let truncates =
            ops.removal.is_some_and(|removal| removal.end(known.high_watermark()) < known.log_end);
        if truncates && known.config.tiered && !state.remote_ranges.contains_key(&ops.partition) {
            return Err(ReplicaError::UploadsUnknown(ops.partition));
        }
        Ok(())
    })
}

fn admit_ops(known: &Partition, ops: &ReplicaOps, keyed_opaque: bool) -> Result<(), ReplicaError> {
    let partition = ops.partition;
    let replica = known.replica.as_ref().ok_or(AppendError::NoSuchPartition(partition))?;
    if ops.epoch < replica.fence {
        return Err(ReplicaError::Fenced { partition, epoch: ops.epoch, current: replica.fence });
    }
    if let Some(expected) = ops.version.filter(|expected| *expected != replica.version) {
        return Err(ReplicaError::UnexpectedVersion { partition, expected, actual: replica.version });
    }
    let (mut actual, mut lowest) = (known.log_end, replica.epochs.last());
    if let Some(removal) = ops.removal {
        let (wanted, high_watermark) = (removal.offset(), known.high_watermark());
        let floor = if planted(Planted::TruncationBelowWatermark) { known.log_start } else { high_watermark };
        if wanted < floor {
            return Err(ReplicaError::BelowHighWatermark { partition, wanted, high_watermark });
        }
        actual = if matches!(removal, Removal::Reset(_)) { wanted } else { wanted.min(actual) };
        let mut epochs = replica.epochs.clone();
        epochs.truncate(removal.end(high_watermark));
        lowest = epochs.last();
    }
    for (part, framing) in &ops.batches {
        if let Some(expected) = part.expected.filter(|expected| *expected != actual) {
            return Err(AppendError::UnexpectedOffset { partition, expected, actual }.into());
        }
        let epoch = framing.epoch();
        if !(lowest..=ops.epoch).contains(&epoch) {
            return Err(ReplicaError::BatchEpoch { partition, epoch, lowest, highest: ops.epoch });
        }
        // A copied batch's keys were already checked by the replica that it comes from.
        if known.config.compact && matches!(framing, Framing::Own(_)) && !all_keyed(part, keyed_opaque) {
            return Err(AppendError::KeyRequired(partition).into());
        }
        (actual, lowest) = (actual.plus(part.batch.count().into()), epoch);
    }
    Ok(())
}

/// Takes an admitted write into the group.
pub(super) fn take_write(
    state: &mut State,
    request: WriteRequest,
    assigned: &mut Vec<Assigned>,
    formed: &mut Formed,
) {
    let is_plain = |id: &PartitionId| state.partitions.get(*id).is_some_and(|known| known.replica.is_none());
    if let Some(partition) = request.replicate.filter(is_plain) {
        state.replicate(partition);
        formed.replica_controls.push(ReplicaControl::Replicate { partition });
        formed.replica_changes.push(ReplicaChange::Replica { partition, epochs: Default::default() });
    }
    let offsets = request.replicas.into_iter().map(|ops| take_ops(state, ops, assigned, formed)).collect();
    formed.writes.push((request.slot, offsets));
    formed.budget += request.budget;
}

fn take_ops(
    state: &mut State,
    ops: ReplicaOps,
    assigned: &mut Vec<Assigned>,
    formed: &mut Formed,
) -> Range<Offset> {
    let id = ops.partition;
    let mut epochs_changed = ops.removal.is_some_and(|removal| take_removal(state, id, removal, formed));
    let Some(partition) = state.partitions.get_mut(id) else { unreachable!("the write was admitted") };
    let Some(replica) = &mut partition.replica else { unreachable!("the write was admitted") };
    assert!(ops.epoch >= replica.fence, "a fenced write is not admitted");
    (replica.fence, replica.version) = (ops.epoch, replica.version + 1);
    let start = partition.log_end;
    for (part, framing) in ops.batches {
        let at = Appended { base_offset: partition.log_end, count: part.batch.count() };
        assert!(part.expected.is_none_or(|it| it == at.base_offset), "a batch gets its expected offset");
        epochs_changed |= replica.epochs.record(framing.epoch(), at.base_offset);
        partition.log_end = at.end_offset();
        formed.records += match &framing {
            Framing::Copied(header) => u64::from(header.record_count),
            _ => u64::from(at.count),
        };
        assigned.push(Assigned { part, at, framing, arrival: assigned.len() as u32 });
    }
    if epochs_changed && !planted(Planted::EpochsNotInManifest) {
        // The records of a tiered partition outlive their copy on disk.
        if !partition.config.tiered {
            replica.epochs.trim(partition.log_start);
        }
        formed.replica_changes.push(ReplicaChange::Replica { partition: id, epochs: replica.epochs.clone() });
    }
    let before = partition.high_watermark();
    if ops.high_watermark > Offset(0) {
        partition.set_high_watermark(ops.high_watermark);
    }
    if partition.high_watermark() > before {
        formed.committed.push(id);
    }
    start..partition.log_end
}

/// Returns whether it truncated anything.
fn take_removal(state: &mut State, partition: PartitionId, removal: Removal, formed: &mut Formed) -> bool {
    let Some(known) = state.partitions.get_mut(partition) else { unreachable!("the write was admitted") };
    let end = removal.end(known.high_watermark());
    assert!(end >= known.high_watermark(), "committed records are never truncated");
    let truncates = end < known.log_end;
    if truncates {
        // Sealing must look at the partition before it drops this file: see `take_entries`.
        if let Some(active) = state.wal.active.as_mut().filter(|active| known.touched != active.sequence) {
            known.touched = active.sequence;
            active.touched.push(partition);
            active.seal_within(known.config.segment_age_max_ms, active.since_ms);
        }
        if let Some(derived) = state.derived.get(partition) {
            derived.truncated(end);
        }
        state.start_truncation(partition, end);
        formed.replica_controls.push(ReplicaControl::Truncate { partition, end });
    }
    if let (Removal::Reset(log_start), Some(known)) = (removal, state.partitions.get_mut(partition)) {
        known.log_end = log_start;
        formed.controls.push((Control::Trim { partition, log_start }, None));
    }
    truncates
}
