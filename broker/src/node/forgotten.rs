//! Brings back topics that a rebuilt quorum has forgotten, from the metadata that a node has set aside.

use thalweg::Log;
use thalweg_cluster::image::{NodeId, PartitionKey};
use thalweg_cluster::node::{Metadata, NodeError, Record, skip_lost_epochs, superseded_metadata};

use crate::catalog::{KEYS, STORAGE, TopicRecord};
use crate::metadata::{Change, LOG_STARTS, partition_record_key};
use crate::recovery::{DefaultsChange, StatedDefaults};

/// The records that add these topics to the node's present metadata.
pub(super) fn records_of(log: &Log, topics: &[String]) -> Result<Vec<Record>, NodeError> {
    if topics.is_empty() {
        return Ok(Vec::new());
    }
    let (present, superseded, mut records) = (Metadata::read(log)?, superseded_metadata(log)?, Vec::new());
    for name in topics {
        let refuse = |reason| NodeError::Metadata(format!("cannot restore the topic {name:?}: {reason}"));
        records.extend(of_topic(name, &present, &superseded).map_err(refuse)?);
    }
    records.iter_mut().try_for_each(|record| skip_lost_epochs(record).map(drop))?;
    Ok(records)
}

fn of_topic(name: &str, present: &Metadata, superseded: &[Metadata]) -> Result<Vec<Record>, &'static str> {
    let key = format!("{KEYS}{name}");
    let found = superseded.iter().find_map(|it| Some((it, it.get::<TopicRecord>(&key)?)));
    let (old, forgotten) = found.ok_or("it is not in the metadata that this node has set aside")?;
    let (id, partitions, known) = (forgotten.id, forgotten.partitions, present.get::<TopicRecord>(&key));
    if known.as_ref().is_some_and(|it| it.id != id) {
        return Err("another topic has its name now; delete that one first");
    }
    // The topic may only have lost its last partitions, or an earlier attempt may have been interrupted.
    let own = forgotten.settings.clone();
    let mut record =
        known.map_or(forgotten, |it| TopicRecord { partitions: partitions.max(it.partitions), ..it });
    // The rebuild may have lost a change of the defaults too.
    let file = StatedDefaults::stored(|key| present.get(key)).unwrap_or_default().topic_defaults;
    DefaultsChange::new(old, present, &file).keep(name, &mut record, own);
    let mut records = vec![Record::from(Change::put(key, &record))];
    let mut lost = Metadata::default();
    let directory =
        |of: &Metadata, node: &NodeId| of.image.nodes.get(node).map(|it| it.registration.directory);
    let keys = (0..partitions).map(|index| PartitionKey::new(id.as_u128(), index));
    for key in keys.filter(|key| !present.image.partitions.contains_key(key)) {
        let mut assignment = old.image.partitions.get(&key).ok_or("its metadata is incomplete")?.clone();
        assignment.replicas.retain(|node| present.image.nodes.contains_key(node));
        assignment.isr.retain(|node| directory(present, node) == directory(old, node));
        if assignment.replicas.is_empty() {
            return Err("all replicas of a partition were on nodes that have left the cluster");
        }
        // The controller elects a leader when a replica registers.
        (assignment.leader, assignment.target, assignment.adding) = (None, None, Vec::new());
        lost.image.partitions.insert(key, assignment);
        for key in [STORAGE, LOG_STARTS].map(|prefix| partition_record_key(prefix, key)) {
            lost.values.extend(old.values.get(&key).cloned().map(|value| (key, value)));
        }
    }
    records.extend(lost.records());
    Ok(records)
}
