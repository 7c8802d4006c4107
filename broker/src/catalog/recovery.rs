//! Brings the engine's partitions in line with the metadata log, at a start or after a recovery.

use std::collections::HashMap;

use thalweg::{AppendError, ControlError, Log, Partition, Watermarks};

use crate::catalog::TopicRecord;
use crate::settings::{Settings, name};

pub(super) fn remove_leftovers(log: &Log, records: &[(String, TopicRecord)]) -> Result<(), ControlError> {
    let records: HashMap<_, _> = records.iter().map(|(name, record)| (name.as_str(), record)).collect();
    for partition in log.partitions() {
        let Some((topic, index, id)) = name::of_replica(partition.name()) else { continue };
        let owns = |it: &&TopicRecord| index < it.partitions && id == it.named_by_id.then_some(it.id);
        if !records.get(topic).is_some_and(owns) {
            tracing::info!(
                partition = partition.name(),
                "removing a leftover partition that belongs to no topic"
            );
            log.delete(partition.name())?;
        }
    }
    Ok(())
}

/// The engine's partitions of a topic, with these settings.
pub(super) fn find(
    log: &Log,
    topic: &str,
    count: i32,
    settings: &Settings,
) -> Result<Vec<(Partition, Watermarks)>, ControlError> {
    let (config, trigger) = (settings.of_partition(), settings.compaction_trigger());
    let mut found = Vec::new();
    for index in 0..count {
        let name = name::in_engine(topic, index);
        let partition = match log.partition(&name) {
            Ok(partition) => partition,
            Err(_) => {
                // They were not in the object store that the log was recovered from, or somebody removed
                // them.
                tracing::error!(topic, index, "the partition's records are missing; recreating it empty");
                log.create(&name, config)?
            }
        };
        // All are asked before the first answer is waited for.
        let (info, extent) = (partition.describe(), partition.watermarks());
        let triggered = partition.set_compaction_trigger(trigger);
        found.push((partition, info, extent, triggered));
    }
    let mut partitions = Vec::new();
    for (partition, info, extent, triggered) in found {
        if info.wait().is_some_and(|info| info.config != config)
            && let Err(error) = partition.configure(config).wait()
        {
            // Only if changes before the last did not get there. It goes on as it was.
            if !matches!(error, ControlError::StaysTiered(_)) {
                return Err(error);
            }
            tracing::error!(topic, %error, "could not apply the topic's settings to one of its partitions");
        }
        let extent = triggered.wait().and(extent.wait()).ok_or(AppendError::Closed)?;
        partitions.push((partition, extent));
    }
    Ok(partitions)
}
