//! Validates a change to the partition table and adds it to the commit group.

use crate::append::formed::Formed;
use crate::append::pipeline::Pipeline;
use crate::config::codec::format_version;
use crate::config::stated::{SettingsChange, StoredSettings};
use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::mailbox::request::{ControlError, ControlReply, ControlRequest, Requester, TrimKind};
use crate::planted::{Planted, planted};
use crate::state::State;
use crate::wal::control::Control;
use crate::wire::PREFIX_VERSION;

pub(super) fn refuse(reply: Option<ControlReply>, error: ControlError) {
    if let Some(reply) = reply {
        reply.answer(Err(error));
    }
}

/// Keeps newer settings out of a directory that must stay at an earlier version. It does without statements.
fn fit_to_format(config: StoredSettings, version: u8) -> Result<StoredSettings, ControlError> {
    let fitting = [config, config.values.into()].into_iter().find(|it| format_version(it) <= version);
    fitting.ok_or_else(|| {
        let reason = "a cluster's node keeps its format; leave compress, expire_by_timestamp and \
                      store_retention off";
        ControlError::Upgrade(reason.to_owned())
    })
}

/// A partition's settings after a request to change some of them, unless the result is refused.
fn admit_settings(
    pipeline: &Pipeline,
    state: &State,
    id: PartitionId,
    change: &SettingsChange,
) -> Result<StoredSettings, ControlError> {
    let known = state.partitions.get_open(id).ok_or(AppendError::NoSuchPartition(id))?;
    let present = state.partitions.config_in_flight(id).unwrap_or(&known.config);
    let config = present.after(change);
    if !change.is_programs() {
        // The store has these settings, or none of the records that the checks below protect.
        return fit_to_format(config, pipeline.mailbox.format_version());
    }
    let loses_tombstones = config.compact && config.tombstone_age_ms < u64::MAX;
    if present.tiered && !config.tiered && loses_tombstones {
        return Err(ControlError::StaysTiered(id));
    }
    // A reader without the store could not tell that it misses records. A broker allows it, as Kafka does.
    let owns_store = pipeline.mailbox.gate.get().is_some();
    if present.tiered && !config.tiered && owns_store && state.has_remote_prefix(id, known) {
        return Err(ControlError::OnlyInStore { partition: id, local_start: known.log_start });
    }
    if owns_store && known.replica.is_none() && present.must_state_tiered(&config) {
        return Err(ControlError::UnclearTiering { name: known.name.to_string() });
    }
    // A partition that was tiered may still have records in the store, which its limits apply to.
    if config.lacks_tiered() && !present.tiered && !present.lacks_tiered() {
        return Err(ControlError::NotTiered);
    }
    fit_to_format(config, pipeline.mailbox.format_version())
}

/// Whether a trim is valid, and removes records that tiered storage may have.
pub(super) fn reaches_store(state: &State, id: PartitionId, log_start: Offset, trim: TrimKind) -> bool {
    let Some(partition) = state.partitions.get_open(id) else { return false };
    let removes = match trim {
        TrimKind::Local => false,
        TrimKind::Everywhere => log_start > state.trimmed_to(id, partition),
        // A program may repeat the call with which it began the partition after its remote records.
        TrimKind::Begin => log_start > partition.log_start,
    };
    removes && state.may_be_stored_before(id, partition, log_start) && log_start <= partition.high_watermark()
}

/// Refuses to move the end of a partition whose appender has given out offsets already.
fn spare_appender(state: &State, control: &Control, trim: TrimKind) -> Result<(), ControlError> {
    let (Control::Trim { partition, .. }, TrimKind::Begin) = (control, trim) else { return Ok(()) };
    let is_taken =
        state.partitions.get(*partition).is_some_and(|it| it.has_appender && it.log_end == Offset(0));
    if is_taken { Err(AppendError::HasAppender(*partition).into()) } else { Ok(()) }
}

/// The control that removes the records before `start` everywhere. Tiered storage carries it to the store
/// later. A directory without a known store may be a node's, which must not trim a store that others share.
fn trim_everywhere(
    pipeline: &Pipeline,
    state: &State,
    id: PartitionId,
    start: Offset,
) -> Result<Control, ControlError> {
    let partition = state.partitions.get_open(id).ok_or(AppendError::NoSuchPartition(id))?;
    match state.remote_ranges.get(&id).map(|kept| &kept.by).or(state.remote_log.as_ref()) {
        None if pipeline.mailbox.gate.get().is_none() => Err(ControlError::NoTieredStorage(id)),
        Some(remote) if !remote.follows_trims() => {
            let reason =
                "the store is shared; trim through the broker, the `ObjectLog` or `Tier::trim`".into();
            Err(ControlError::RemoteTrim { partition: id, reason })
        }
        _ if pipeline.mailbox.format_version() < PREFIX_VERSION => {
            Err(ControlError::Upgrade("a cluster's node keeps its format; trim through the broker".into()))
        }
        _ => {
            Ok(Control::TieredTrim { partition: id, prefix: state.prefix_after(id, partition, start, start) })
        }
    }
}

/// The control that removes the records before `log_start` from the disk only.
fn trim_disk(pipeline: &Pipeline, state: &State, id: PartitionId, log_start: Offset) -> Control {
    // The times are unknown if a partition begins beyond its end.
    let tiered = state.partitions.get(id).filter(|it| it.config.tiered && log_start <= it.flushed);
    match tiered.filter(|_| pipeline.mailbox.format_version() >= PREFIX_VERSION) {
        Some(it) => {
            Control::TieredTrim { partition: id, prefix: state.prefix_after(id, it, Offset(0), log_start) }
        }
        None => Control::Trim { partition: id, log_start },
    }
}

/// Adds a partition, and sets the id and the settings that it is stored with.
fn create(
    pipeline: &Pipeline,
    state: &mut State,
    id: &mut PartitionId,
    name: &str,
    config: &mut StoredSettings,
) -> Result<(), ControlError> {
    *config = fit_to_format(*config, pipeline.mailbox.format_version())?;
    let limit = pipeline.config.limits.partitions_max;
    (state.partitions.len() < limit as usize).ok_or(ControlError::TooMany(limit))?;
    *id = state.take_partition_id(pipeline.shards).ok_or(ControlError::NoIdsLeft)?;
    state.wal.active.iter_mut().for_each(|file| file.created.push(*id));
    state.partitions.insert(*id, name.into(), *config, Offset(0));
    Ok(())
}

/// Only the owner of the store makes or changes a tiered partition. Freeing the disk is no such change.
fn check_owner(pipeline: &Pipeline, state: &State, request: &ControlRequest) -> Result<(), ControlError> {
    let present = |id: PartitionId| {
        let known = state.partitions.get_open(id)?;
        Some(state.partitions.config_in_flight(id).unwrap_or(&known.config))
    };
    let is_tiered = |id| present(id).is_some_and(|it| it.tiered);
    let changes_tiered = match *request.control {
        _ if request.requester == Requester::Takeover => false,
        Control::Create { ref config, .. } => config.tiered,
        Control::Delete { partition } => is_tiered(partition),
        Control::Trim { partition, .. } => request.trim != TrimKind::Local && is_tiered(partition),
        Control::Configure { partition, .. } => match (present(partition), &request.change) {
            (Some(present), Some(change)) => {
                let next = present.after(change);
                (present.tiered || next.tiered) && next.values != present.values
            }
            _ => false,
        },
        Control::TieredTrim { .. } | Control::Joint { .. } => false,
    };
    Ok(pipeline.mailbox.check_owner(changes_tiered)?)
}

/// Adds a change of the partition table to the commit group, or refuses it.
pub(super) fn take_control(
    pipeline: &Pipeline,
    state: &mut State,
    request: ControlRequest,
    formed: &mut Formed,
) {
    let checked = check_owner(pipeline, state, &request);
    let ControlRequest { mut control, trim, change, mut reply, .. } = request;
    if let Err(error) = checked.and_then(|()| spare_appender(state, &control, trim)) {
        return refuse(reply, error);
    }
    match &mut *control {
        Control::Create { partition, config, name } => {
            if let Err(error) = create(pipeline, state, partition, name, config) {
                return refuse(reply, error);
            }
        }
        Control::Delete { partition } => {
            let known = state.partitions.get_mut(*partition).filter(|known| !known.deleting);
            let Some(known) = known else {
                return refuse(reply, AppendError::NoSuchPartition(*partition).into());
            };
            known.deleting = true;
        }
        Control::Trim { partition, log_start } if reaches_store(state, *partition, *log_start, trim) => {
            match trim_everywhere(pipeline, state, *partition, *log_start) {
                Ok(everywhere) => *control = everywhere,
                Err(error) => return refuse(reply, error),
            }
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
            *control = trim_disk(pipeline, state, *partition, start);
        }
        Control::Configure { partition, config } => {
            let change = change.expect("a request to configure has its change");
            match admit_settings(pipeline, state, *partition, &change) {
                Ok(admitted) => *config = admitted,
                Err(error) => return refuse(reply, error),
            }
            state.partitions.start_configuring(*partition, *config);
        }
        Control::TieredTrim { .. } | Control::Joint { .. } => {}
    }
    formed.controls.push((*control, reply));
}
