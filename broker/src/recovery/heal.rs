//! Heals a single broker's directory that `thalweg recover` of release e0d8571 made.
//!
//! That command turned the metadata log into a replica, whose high watermark nothing raised. Each start then
//! saw the metadata as it was recovered, and appended its changes behind those of earlier runs. Reading the
//! whole log brings all of them back, but two kinds would now do harm, and are undone here.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use thalweg::{Log, ReadFrom};
use thalweg_cluster::node::is_node;

use crate::catalog::{EPOCHS, KEYS, TopicRecord};
use crate::metadata::{Change, Journal, JournalError, PARTITION, ProducerIds, commit_all};
use crate::settings::name_in_engine;

/// Commits all of a single broker's metadata log, if release e0d8571 has made that a replica. It does nothing
/// in other directories. Call it before tiered storage starts, which uploads only what is committed.
///
/// # Errors
/// [`JournalError`].
pub fn heal_metadata(log: &Log, data_dir: &Path) -> Result<(), JournalError> {
    if is_node(data_dir) {
        return Ok(());
    }
    let Some(replica) = log.partition(PARTITION).ok().and_then(|it| it.as_replica()) else { return Ok(()) };
    thalweg::internal::block_on(commit_all(&replica));
    let (mut first, mut last_of_topics, mut id_ends) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    // Tiered storage has not started, and a recovery leaves all values on the disk.
    let start = replica.partition().info().wait().map_err(|error| error.source)?.local_start;
    for record in replica.partition().read(ReadFrom::Offset(start)).to_end().records() {
        let (_, thalweg::Record { key, value, .. }) = record?;
        let key = String::from_utf8_lossy(key.as_deref().unwrap_or_default());
        id_ends.extend(value.as_ref().and_then(|value| ProducerIds::end_in(&key, value)));
        if let Some(name) = key.strip_prefix(KEYS) {
            last_of_topics.insert(name.to_owned(), topic_in(value.as_ref()));
        }
        if key.starts_with(KEYS) || key.starts_with(EPOCHS) {
            first.entry(key.into_owned()).or_insert(value);
        }
    }
    let as_recovered = |key: String| Change { value: first.get(&key).cloned().flatten(), key };
    let journal = Journal::on(replica.partition().clone());
    // A later run may have given out fewer producer ids than an earlier one.
    if let Some(highest) = id_ends.iter().max().filter(|highest| Some(*highest) != id_ends.last()) {
        journal.write_now(vec![ProducerIds::taken_below(*highest)])?;
    }
    for (name, last) in last_of_topics {
        let restore = as_recovered(format!("{KEYS}{name}"));
        if let Some(topic) = topic_in(restore.value.as_ref())
            && outlived_its_deletion(log, &name, &topic, last.as_ref())
        {
            tracing::warn!(topic = name, "keeping a deleted topic that still has its partitions and records");
            journal.write_now(vec![restore, as_recovered(format!("{EPOCHS}{}", topic.id))])?;
        }
    }
    Ok(())
}

/// The broker's start reports a value that cannot be parsed.
fn topic_in(value: Option<&Bytes>) -> Option<TopicRecord> {
    serde_json::from_slice(value?).ok()
}

/// Whether a run deleted the topic, and a later run, which did not know that, stored records in partitions
/// that the `last` value lacks. A crash at the start of a deletion looks alike, and may be undone too.
fn outlived_its_deletion(log: &Log, name: &str, first: &TopicRecord, last: Option<&TopicRecord>) -> bool {
    let local_partitions = |it: &TopicRecord| if it.named_by_id { 0 } else { it.partitions as usize };
    let (had, has) = (local_partitions(first), last.map_or(0, local_partitions));
    if has >= had {
        return false;
    }
    let on_disk = Vec::from_iter((0..).map_while(|index| log.partition(&name_in_engine(name, index)).ok()));
    on_disk.len() == had
        && on_disk[has..].iter().any(|it| it.describe().wait().is_some_and(|info| info.log_end.0 > 0))
}

#[cfg(test)]
mod tests {
    use thalweg::{Config, Engine, PartitionConfig};
    use uuid::Uuid;

    use super::*;
    use crate::catalog::fixture::open_catalog;
    use crate::recovery::journals::raise_leader_epochs;
    use crate::settings::Settings;

    fn topic(name: &str, partitions: u32) -> Change {
        let record = TopicRecord::new(Uuid::new_v4(), partitions, &Settings::default());
        Change::put(format!("{KEYS}{name}"), &record)
    }

    #[tokio::test]
    async fn forgotten_changes_return_without_deleting_later_records_or_reusing_producer_ids() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new(dir.path());
        (config.wal.file_bytes, config.cache.bytes, config.threads.pin) = (4 << 20, 16 << 20, false);
        let engine = Engine::open(config.clone()).unwrap();
        let (journal, _) = Journal::open(&engine).unwrap();
        let recovered = ["deleted", "shrunk", "unused"];
        journal.write_now(recovered.map(|name| topic(name, 2)).into()).unwrap();
        let (_, mut found) = Journal::open(&engine).unwrap();
        let topics = found.take(KEYS).unwrap().into_iter().collect();
        raise_leader_epochs(&mut found, &topics, &BTreeMap::new()).unwrap();
        let epochs = found.take_where(|key| key.starts_with(EPOCHS));
        journal.write_now(epochs.clone()).unwrap();
        engine.partition(PARTITION).unwrap().to_replica().wait().unwrap();
        // The first run.
        journal.write_now(epochs.into_iter().map(|change| Change::delete(change.key)).collect()).unwrap();
        journal.write_now(recovered.map(|name| Change::delete(format!("{KEYS}{name}"))).into()).unwrap();
        journal.write_now(vec![topic("shrunk", 1), topic("new", 3), ProducerIds::taken_below(5000)]).unwrap();
        // The second run, which saw none of that.
        journal.write_now(vec![ProducerIds::taken_below(1000)]).unwrap();
        for (name, index) in recovered.into_iter().flat_map(|name| [(name, 0), (name, 1)]) {
            let partition = engine.create(&name_in_engine(name, index), PartitionConfig::default()).unwrap();
            if name != "unused" {
                partition.append("acknowledged").wait().unwrap();
            }
        }
        engine.close().unwrap();

        for next_id in [5000, 6000] {
            let engine = Engine::open(config.clone()).unwrap();
            heal_metadata(&engine, dir.path()).unwrap();
            let (journal, mut found) = Journal::open(&engine).unwrap();
            assert!(found.has_key(|key| key.starts_with(EPOCHS)), "a kept topic's leader epoch would fall");
            let catalog = open_catalog(&engine);
            let ends = |name| {
                let topic = catalog.topic(name)?;
                Some(Vec::from_iter(topic.partitions.iter().map(|it| it.high_watermark())))
            };
            assert_eq!([ends("deleted"), ends("shrunk")], [Some(vec![1, 1]), Some(vec![1, 1])]);
            assert_eq!([ends("new"), ends("unused")], [Some(vec![0, 0, 0]), None]);
            assert_eq!(ProducerIds::open(journal, &mut found).unwrap().take().await.unwrap(), next_id);
        }
    }
}
