//! Validates a change to the partition table and adds it to the commit group.

use crate::append::formed::Formed;
use crate::append::pipeline::Pipeline;
use crate::config::codec::needs_version_3;
use crate::config::{PartitionConfig, Stated};
use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::mailbox::remote::RemoteTrim;
use crate::mailbox::request::{ControlError, ControlReply, ControlRequest, TrimKind};
use crate::planted::{Planted, planted};
use crate::state::State;
use crate::wal::control::Control;
use crate::wire::HISTORY_VERSION;

pub(super) fn refuse(reply: Option<ControlReply>, error: ControlError) {
    if let Some(reply) = reply {
        reply.answer(Err(error));
    }
}

/// Keeps the settings of version 3 out of a directory that must stay at an earlier version.
fn fit_to_format(control: &mut Control, version: u8) -> Result<(), ControlError> {
    if let Control::Create { config, .. } | Control::Configure { config, .. } = control
        && version < HISTORY_VERSION
    {
        config.stated = Stated::default();
        if needs_version_3(config) {
            let reason =
                "a cluster's node keeps its format; leave expire_by_timestamp and store_retention off";
            return Err(ControlError::Upgrade(reason.to_owned()));
        }
    }
    Ok(())
}

/// Checks a partition's new settings, and carries over what its program has stated.
fn admit_settings(
    pipeline: &Pipeline,
    state: &State,
    id: PartitionId,
    config: &mut PartitionConfig,
) -> Result<(), ControlError> {
    let known = state.partitions.get_open(id).ok_or(AppendError::NoSuchPartition(id))?;
    let loses_tombstones = config.compact && config.tombstone_age_ms < u64::MAX;
    if known.config.tiered && !config.tiered && loses_tombstones {
        return Err(ControlError::StaysTiered(id));
    }
    // A reader without the store could not tell that it misses records. A broker allows it, as Kafka does.
    let owns_store = pipeline.mailbox.gate.get().is_some();
    if known.config.tiered && !config.tiered && owns_store && state.has_remote_prefix(id, known) {
        return Err(ControlError::OnlyInStore { partition: id, local_start: known.log_start });
    }
    // A partition that was tiered may still have records in the store, which its limits apply to.
    if config.lacks_tiered() && !known.config.tiered && !known.config.lacks_tiered() {
        return Err(ControlError::NotTiered);
    }
    if config.stated.is_nothing() {
        config.stated = known.config.stated;
    }
    Ok(())
}

/// Whether a trim is valid, and tiered storage may have records that it removes. That includes records whose
/// upload is in flight, which would otherwise come back.
fn reaches_store(state: &State, id: PartitionId, log_start: Offset, trim: TrimKind) -> bool {
    let Some(partition) = state.partitions.get(id).filter(|it| !it.deleting) else { return false };
    let removes = match trim {
        TrimKind::Local => false,
        TrimKind::Everywhere => true,
        // A program may repeat the call with which it began the partition after its remote records.
        TrimKind::Begin => log_start > partition.log_start,
    };
    let stored = state.remote_ranges.get(&id).map_or(Offset(0)..Offset(0), |kept| kept.range.clone());
    removes
        && (partition.config.tiered || !stored.is_empty())
        && stored.start < log_start
        && log_start <= partition.high_watermark()
}

/// Refuses to move the end of a partition whose appender has given out offsets already.
fn spare_appender(state: &State, control: &Control, trim: TrimKind) -> Result<(), ControlError> {
    let (Control::Trim { partition, .. }, TrimKind::Begin) = (control, trim) else { return Ok(()) };
    let is_taken =
        state.partitions.get(*partition).is_some_and(|it| it.has_appender && it.log_end == Offset(0));
    if is_taken { Err(AppendError::HasAppender(*partition).into()) } else { Ok(()) }
}

/// Passes a trim to tiered storage, which sends it back as a local one.
fn trim_store_first(
    pipeline: &Pipeline,
    state: &State,
    id: PartitionId,
    log_start: Offset,
    reply: Option<ControlReply>,
) {
    match state.remote_ranges.get(&id).map(|kept| &kept.by).or(state.remote_log.as_ref()) {
        Some(remote) => remote.trim(RemoteTrim::new(id, log_start, reply, pipeline.mailbox.clone())),
        None => refuse(reply, ControlError::NoTieredStorage(id)),
    }
}

/// Adds a change of the partition table to the commit group, or refuses it.
pub(super) fn take_control(
    pipeline: &Pipeline,
    state: &mut State,
    request: ControlRequest,
    formed: &mut Formed,
) {
    let ControlRequest { mut control, trim, mut reply } = request;
    let fitted = fit_to_format(&mut control, pipeline.config.format_version);
    if let Err(error) = fitted.and_then(|()| spare_appender(state, &control, trim)) {
        return refuse(reply, error);
    }
    match &mut control {
        Control::Create { partition, config, name } => {
            let limit = pipeline.config.limits.partitions_max;
            if state.partitions.len() >= limit as usize {
                return refuse(reply, ControlError::TooMany(limit));
            }
            let Some(id) = state.take_partition_id(pipeline.shards) else {
                return refuse(reply, ControlError::NoIdsLeft);
            };
            *partition = id;
            state.wal.active.iter_mut().for_each(|file| file.created.push(id));
            state.partitions.insert(*partition, name.as_str().into(), *config, Offset(0));
        }
        Control::Delete { partition } => {
            let known = state.partitions.get_mut(*partition).filter(|known| !known.deleting);
            let Some(known) = known else {
                return refuse(reply, AppendError::NoSuchPartition(*partition).into());
            };
            known.deleting = true;
        }
        Control::Trim { partition, log_start } if reaches_store(state, *partition, *log_start, trim) => {
            return trim_store_first(pipeline, state, *partition, *log_start, reply);
        }
        Control::Trim { partition, log_start } => {
            let Some(start) = state.trimmed_start(*partition, *log_start) else {
                return refuse(reply, ControlError::HistoryUnknown(*partition));
            };
            *log_start = start;
            let known = state.partitions.get_mut(*partition).filter(|known| !known.deleting);
            let Some(known) = known else {
                return refuse(reply, AppendError::NoSuchPartition(*partition).into());
            };
            if trim == TrimKind::Begin && known.log_end == Offset(0) {
                known.log_end = *log_start;
            } else if *log_start <= known.log_start {
                // The trim is already durable. Skip the write, because space for changes may be short.
                if let Some(reply) = reply {
                    reply.answer(Ok(*partition));
                }
                return;
            } else if *log_start > known.high_watermark() && !planted(Planted::RetentionPastWatermark) {
                let (partition, wanted, end) = (*partition, *log_start, known.high_watermark());
                return refuse(reply, ControlError::BeyondEnd { partition, wanted, end });
            }
            if planted(Planted::TrimNotDurable)
                && let Some(reply) = reply.take()
            {
                reply.answer(Ok(*partition));
            }
        }
        Control::Configure { partition, config } => {
            if let Err(error) = admit_settings(pipeline, state, *partition, config) {
                return refuse(reply, error);
            }
        }
        Control::Joint { .. } => {}
    }
    formed.controls.push((control, reply));
}
