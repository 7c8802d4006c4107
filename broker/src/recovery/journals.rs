//! The metadata log, and a cluster's group partitions, during a recovery.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::{LeaderEpoch, Log, Offset, Partition, PartitionConfig};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{self, skip_lost_epochs};
use thalweg_remote::tier::Tier;

use crate::catalog::{EPOCHS, KEYS, PRODUCERS, TopicRecord};
use crate::clock::now_ms;
use crate::groups;
use crate::metadata::{
    Change, Found, IN_USE, Journal, JournalError, LOG_STARTS, PARTITION, ProducerIds, partition_record_key,
};
use crate::partition::LeaderEpochs;
use crate::producers::{ProducerEpoch, ProducersSnapshot};
use crate::recovery::partitions::Wanted;
use crate::recovery::scan::Tails;
use crate::settings::replica_name;
use crate::tiering::HistoryError;
use crate::topology::GROUPS_PREFIX;
use crate::transactions::TRANSACTIONAL_IDS;
use crate::transactions::record::Record;

struct Restored {
    partition: Partition,
    journal: Journal,
    values: Found,
}

pub(super) struct Journals {
    /// The metadata log comes first.
    all: Vec<Restored>,
    topics: BTreeMap<String, TopicRecord>,
    pub is_cluster: bool,
}

fn keys_of(topic: &TopicRecord) -> impl Iterator<Item = PartitionKey> {
    (0..topic.partitions).map(|index| PartitionKey::new(topic.id.as_u128(), index))
}

fn group_partitions(log: &Log) -> impl Iterator<Item = Partition> {
    log.partitions().into_iter().filter(|it| it.name().starts_with(GROUPS_PREFIX))
}

impl Journals {
    /// Whether the log is a broker's, and not that of another program.
    pub(super) fn exist(log: &Log) -> bool {
        log.partition(PARTITION).is_ok() || group_partitions(log).next().is_some()
    }

    pub(super) async fn read(log: &Log) -> Result<Journals, JournalError> {
        let config = PartitionConfig { compact: true, tiered: true, ..PartitionConfig::default() };
        let metadata = match log.partition(PARTITION) {
            Ok(partition) => partition,
            Err(_) => log.start_create(PARTITION, config).await?,
        };
        let mut all = Vec::new();
        for partition in Vec::from_iter([metadata].into_iter().chain(group_partitions(log))) {
            let (journal, values) = Journal::open_partition(partition.clone()).await?;
            all.push(Restored { partition, journal, values });
        }
        let is_cluster = all.len() > 1 || all[0].values.has_key(node::Record::is_of_cluster);
        Ok(Journals { topics: all[0].values.read(KEYS)?.into_iter().collect(), all, is_cluster })
    }

    /// The partitions of all topics. Those of a cluster get new leader epochs, which are uploaded first, so
    /// that no later recovery claims a partition with the same one.
    pub(super) async fn partitions(&mut self, tier: &Tier) -> Result<Vec<Wanted>, HistoryError> {
        let epochs = self.skip_cluster_epochs(tier).await?;
        let (metadata, mut all) = (&self.all[0].values, Vec::new());
        let snapshots = BTreeMap::<_, ProducersSnapshot>::from_iter(metadata.read(PRODUCERS)?);
        let has_transactions = metadata.has_key(|key| key == IN_USE);
        for (name, topic) in &self.topics {
            for key in keys_of(topic) {
                // The transactions that began before a snapshot had ended, but a tiered partition may have
                // lost their markers.
                let snapshot = snapshots.get(&partition_record_key("", key));
                let snapshot = snapshot.filter(|_| topic.in_store || !has_transactions);
                let epoch = if self.is_cluster { epochs.get(&key).copied() } else { Some(LeaderEpoch(0)) };
                all.push(Wanted {
                    key,
                    name: replica_name(name, key.index, topic.named_by_id.then_some(topic.id)),
                    in_store: epoch.filter(|_| topic.in_store).map(|epoch| (topic.settings.mode(), epoch)),
                    seed: snapshot.cloned(),
                });
            }
        }
        Ok(all)
    }

    async fn skip_cluster_epochs(
        &mut self,
        tier: &Tier,
    ) -> Result<BTreeMap<PartitionKey, LeaderEpoch>, HistoryError> {
        let (metadata, mut epochs, mut changed) = (&mut self.all[0], BTreeMap::new(), Found::default());
        for change in metadata.values.take_where(node::Record::is_of_cluster) {
            let mut record = node::Record::from(change);
            let skipped = skip_lost_epochs(&mut record);
            let skipped = skipped
                .map_err(|it| JournalError::Malformed { key: record.key.clone(), reason: it.to_string() })?;
            let change = Change { key: record.key, value: record.value };
            if let Some((key, epoch)) = skipped {
                epochs.insert(key, epoch);
                changed.put(change.clone());
            }
            metadata.values.put(change);
        }
        metadata.journal.write_again(changed).await?;
        tier.flush().await?;
        Ok(epochs)
    }

    /// The last stored state of each transactional id.
    pub(super) fn decisions(&self) -> Result<Vec<Record>, JournalError> {
        let mut all = Vec::new();
        for restored in &self.all {
            all.extend(restored.values.read::<Record>(TRANSACTIONAL_IDS)?.into_iter().map(|(_, it)| it));
        }
        Ok(all)
    }

    /// Brings the values in line with the partitions. The stored decisions of the producers in `completed`
    /// have been carried out in all of those.
    pub(super) fn reconcile(&mut self, tails: &Tails, completed: &BTreeSet<i64>) -> Result<(), JournalError> {
        let Journals { all, topics, is_cluster } = self;
        let mut next_id = ProducerIds::first_after_loss(&mut all[0].values)?;
        let mut has_transactions = tails.values().any(|tail| tail.has_transactions());
        let kept = topics.iter().filter(|(_, it)| keys_of(it).any(|key| tails.contains_key(&key)));
        let kept = BTreeMap::from_iter(kept.map(|(name, topic)| (name.as_str(), topic)));
        let end_of = |topic: &str, index: i32| {
            let (topic, index) = (kept.get(topic)?, u32::try_from(index).ok()?);
            (index < topic.partitions).then(|| end(tails, PartitionKey::new(topic.id.as_u128(), index)))
        };
        for Restored { values, .. } in all.iter_mut() {
            // Only in the same log as a decision are pending offsets known to be of the same transaction.
            let mut committed = BTreeSet::new();
            for (id, record) in values.take::<Record>(TRANSACTIONAL_IDS)? {
                committed.extend(record.commit_marker().map(|it| it.id).filter(|id| completed.contains(id)));
                // Any epoch of the old producer id may have been given out.
                let fresh = Record::new(ProducerEpoch { id: next_id, epoch: 0 }, None, record.timeout_ms);
                let fresh = Record { updated_ms: now_ms(), ..fresh };
                values.put(Change::put(format!("{TRANSACTIONAL_IDS}{id}"), &fresh));
                (next_id, has_transactions) = (next_id + 1, true);
            }
            groups::reconcile(values, &committed, end_of)?;
        }
        let metadata = &mut all[0].values;
        metadata.put(ProducerIds::taken_below(next_id));
        if has_transactions {
            metadata.put(Change::put(IN_USE, &true));
        }
        limit_to_ends(metadata, topics, tails)?;
        if *is_cluster { Ok(()) } else { raise_leader_epochs(metadata, topics, tails) }
    }

    /// Writes all values to the disk, because a broker must start during an outage of the store. Then uploads
    /// them and trims what precedes them, which deletes the keys that are left out.
    pub(super) async fn store(self, tier: &Tier) -> Result<(), HistoryError> {
        for Restored { partition, journal, values } in self.all {
            let end = partition.describe().await.map_or(Offset(0), |info| info.log_end);
            journal.write_again(values).await?;
            tier.flush().await?;
            tier.trim(partition.id(), end).await?;
        }
        Ok(())
    }
}

/// A partition that is not in the store starts again from 0.
fn end(tails: &Tails, key: PartitionKey) -> i64 {
    tails.get(&key).map_or(0, |tail| tail.end)
}

/// New records reuse the lost offsets, and must be neither deleted nor taken for known ones.
fn limit_to_ends(
    metadata: &mut Found,
    topics: &BTreeMap<String, TopicRecord>,
    tails: &Tails,
) -> Result<(), JournalError> {
    let ends = topics.values().flat_map(keys_of).map(|key| (partition_record_key("", key), end(tails, key)));
    let ends = BTreeMap::from_iter(ends);
    for (key, start) in metadata.take::<i64>(LOG_STARTS)? {
        if let Some(end) = ends.get(&key) {
            metadata.put(Change::put(format!("{LOG_STARTS}{key}"), &start.min(*end)));
        }
    }
    for (key, snapshot) in metadata.take::<ProducersSnapshot>(PRODUCERS)? {
        if ends.get(&key).is_some_and(|end| snapshot.end_offset <= end.cast_unsigned()) {
            metadata.put(Change::put(format!("{PRODUCERS}{key}"), &snapshot));
        }
    }
    Ok(())
}

/// Starts a new leader epoch in each local partition of a single broker. The store has all that consumers
/// have seen of the others.
pub(super) fn raise_leader_epochs(
    metadata: &mut Found,
    topics: &BTreeMap<String, TopicRecord>,
    tails: &Tails,
) -> Result<(), JournalError> {
    let mut stored = BTreeMap::<_, Vec<LeaderEpochs>>::from_iter(metadata.take(EPOCHS)?);
    for topic in topics.values().filter(|topic| !topic.in_store) {
        let mut all = stored.remove(&topic.id.to_string()).unwrap_or_default();
        all.resize(topic.partitions as usize, LeaderEpochs::default());
        keys_of(topic).zip(&mut all).for_each(|(key, epochs)| epochs.raise(end(tails, key)));
        metadata.put(Change::put(format!("{EPOCHS}{}", topic.id), &all));
    }
    Ok(())
}
