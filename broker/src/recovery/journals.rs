//! The metadata log, and a cluster's group partitions, during a recovery.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use thalweg::{FetchError, LeaderEpoch, Log, Offset, Partition, PartitionConfig};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{self, skip_lost_epochs};
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{Tier, TierError};

use crate::catalog::{EPOCHS, KEYS, PRODUCERS, STORAGE, StorageRecord, TopicRecord};
use crate::clock::now_ms;
use crate::groups::{self, group_of_key};
use crate::metadata::{
    Change, Found, IN_USE, Journal, JournalError, LOG_STARTS, PARTITION, ProducerIds, partition_record_key,
};
use crate::partition::LeaderEpochs;
use crate::producers::{ProducerEpoch, ProducersSnapshot};
use crate::recovery::partitions::Wanted;
use crate::recovery::reading::read;
use crate::recovery::scan::Tails;
use crate::settings::{of_replica, replica_name};
use crate::tiering::HistoryError;
use crate::topology::{GROUPS_PREFIX, partition_of};
use crate::transactions::record::Record;
use crate::transactions::{TRANSACTIONAL_IDS, transactional_id_of_key};

struct Restored {
    partition: Partition,
    journal: Journal,
    values: Found,
}

pub(super) struct Journals {
    /// The metadata log comes first.
    all: Vec<Restored>,
    topics: BTreeMap<String, TopicRecord>,
    /// Whether the metadata is from after `cluster init`.
    pub has_assignments: bool,
    /// The names and errors of the group partitions that have lost objects.
    pub unreadable: Vec<(String, String)>,
}

fn keys_of(topic: &TopicRecord) -> impl Iterator<Item = PartitionKey> {
    (0..topic.partitions).map(|index| PartitionKey::new(topic.id.as_u128(), index))
}

fn group_partitions(log: &Log) -> impl Iterator<Item = Partition> {
    log.partitions().into_iter().filter(|it| it.name().starts_with(GROUPS_PREFIX))
}

/// The partition of a cluster that stores a key, if the key belongs to a group or a transactional id.
pub(crate) fn coordinator_of(key: &str) -> Option<usize> {
    group_of_key(key).or_else(|| transactional_id_of_key(key)).map(partition_of)
}

/// The last value of each key, and the error if objects are lost.
async fn read_values(
    log: &Log,
    remote: (&dyn ObjectStore, &Tier),
    partition: &Partition,
) -> Result<(Found, Option<FetchError>), HistoryError> {
    // `cluster init` moves groups out of the metadata log, which may be uploaded before their new partitions.
    let is_lost = |index| log.partition(&format!("{GROUPS_PREFIX}{index}")).is_err();
    let (mut values, mut is_cluster, mut malformed) = (BTreeMap::new(), false, None);
    let reading = read(remote, partition, Offset(0), |batch| {
        for record in batch.records() {
            let parsed =
                record.as_ref().ok().and_then(|it| Some((str::from_utf8(it.key()?).ok()?, it.value())));
            match parsed {
                Some((key, Some(value))) => {
                    is_cluster |= node::Record::is_of_cluster(key);
                    values.insert(key.to_owned(), (batch.base_offset(), Bytes::copy_from_slice(value)));
                    if let Some(start) = node::Record::rebuilt_from(key, value) {
                        values.retain(|_, (offset, _)| *offset >= start);
                    }
                }
                Some((key, None)) if is_cluster && coordinator_of(key).is_some_and(is_lost) => {}
                Some((key, None)) => _ = values.remove(key),
                None => malformed = Some(format!("at offset {}", batch.base_offset())),
            }
        }
    });
    let loss = reading.await?;
    if let Some(key) = malformed {
        return Err(
            JournalError::Malformed { key, reason: "the key is missing or is not UTF-8".into() }.into()
        );
    }
    Ok((values.into_iter().map(|(key, (_, value))| Change { key, value: Some(value) }).collect(), loss))
}

impl Journals {
    /// Whether the log is a broker's, and not that of another program.
    pub(super) fn exist(log: &Log) -> bool {
        let has_id = |it: &Partition| of_replica(it.name()).is_some_and(|(.., id)| id.is_some());
        log.partition(PARTITION).is_ok()
            || group_partitions(log).next().is_some()
            || log.partitions().iter().any(has_id)
    }

    pub(super) async fn read(log: &Log, remote: (&dyn ObjectStore, &Tier)) -> Result<Journals, HistoryError> {
        let config = PartitionConfig::default().with_compact(true).with_tiered(true);
        let metadata = match log.partition(PARTITION) {
            Ok(partition) => partition,
            Err(_) => log.start_create(PARTITION, config).await?,
        };
        let (mut all, mut unreadable) = (Vec::new(), Vec::new());
        for partition in Vec::from_iter([metadata].into_iter().chain(group_partitions(log))) {
            let (values, loss) = read_values(log, remote, &partition).await?;
            match loss {
                // A broker deletes the topics that its metadata lacks.
                Some(error) if partition.name() == PARTITION => return Err(JournalError::from(error).into()),
                loss => unreadable.extend(loss.map(|error| (partition.name().to_owned(), error.to_string()))),
            }
            all.push(Restored { journal: Journal::on(partition.clone()), partition, values });
        }
        let has_assignments = all[0].values.has_key(node::Record::is_of_cluster);
        let topics = all[0].values.read(KEYS)?.into_iter().collect();
        let mut journals = Journals { all, topics, has_assignments, unreadable };
        if has_assignments {
            journals.grow_topics(log);
        }
        Ok(journals)
    }

    /// Those of the metadata log or of a group partition, which must exist.
    pub(super) fn values(&mut self, name: &str) -> &mut Found {
        &mut self.all.iter_mut().find(|it| it.partition.name() == name).expect("the log was read").values
    }

    /// Continues with other metadata of a cluster. It precedes the new epochs in the log, because a repeated
    /// restore takes the metadata with the higher epochs for the newer.
    pub(super) async fn replace_metadata(
        &mut self,
        log: &Log,
        mut values: Found,
    ) -> Result<(), JournalError> {
        (self.topics, self.has_assignments) = (values.read(KEYS)?.into_iter().collect(), true);
        let all = values.take_where(|_| true);
        self.all[0].values = all.iter().cloned().collect();
        self.grow_topics(log);
        self.all[0].journal.write_again(all.into_iter().collect()).await
    }

    /// Adds keys to a single broker's metadata, or replaces them.
    pub(super) fn add_metadata(&mut self, changes: Vec<Change>) -> Result<(), JournalError> {
        changes.into_iter().for_each(|change| self.all[0].values.put(change));
        self.topics = self.all[0].values.read(KEYS)?.into_iter().collect();
        Ok(())
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.has_assignments || self.all.len() > 1
    }

    /// A new partition's leader may have uploaded it before the controller uploaded the topic's new size.
    fn grow_topics(&mut self, log: &Log) {
        for partition in log.partitions() {
            if let Some((name, index, id)) = of_replica(partition.name())
                && let Some(topic) = self.topics.get_mut(name)
                && id == topic.named_by_id.then_some(topic.id)
                && index >= topic.partitions
                && !topic.in_store
            {
                topic.partitions = index + 1;
                self.all[0].values.put(Change::put(format!("{KEYS}{name}"), topic));
            }
        }
    }

    /// The partitions of all topics. Those of a cluster get new leader epochs, which are uploaded first, so
    /// that no later recovery claims a partition with the same one.
    pub(super) async fn partitions(&mut self, tier: &Tier) -> Result<Vec<Wanted>, HistoryError> {
        let epochs = self.skip_cluster_epochs(tier).await?;
        let (metadata, mut all) = (&self.all[0].values, Vec::new());
        let snapshots = BTreeMap::<_, ProducersSnapshot>::from_iter(metadata.read(PRODUCERS)?);
        let storage = BTreeMap::<_, StorageRecord>::from_iter(metadata.read(STORAGE)?);
        let has_transactions = metadata.has_key(|key| key == IN_USE);
        for (name, topic) in &self.topics {
            for key in keys_of(topic) {
                let storage = storage.get(&partition_record_key("", key));
                let (mode, id) = topic.location(storage);
                let in_store = mode != StorageMode::Local;
                // The transactions that began before a snapshot had ended, but a tiered partition may have
                // lost their markers.
                let snapshot = snapshots.get(&partition_record_key("", key));
                let snapshot = snapshot.filter(|_| in_store || !has_transactions);
                let epoch =
                    if self.has_assignments { epochs.get(&key).copied() } else { Some(LeaderEpoch(0)) };
                all.push(Wanted {
                    key,
                    name: replica_name(name, key.index, id),
                    in_store: epoch.filter(|_| in_store).map(|epoch| (mode, epoch)),
                    may_be_local: storage
                        .and_then(|it| it.next)
                        .is_some_and(|it| it.mode == StorageMode::Local),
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
        let Journals { all, topics, .. } = self;
        let mut next_id = ProducerIds::first_after_loss(&mut all[0].values)?;
        let mut has_transactions = tails.values().any(|tail| tail.may_have_transactions());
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
        raise_leader_epochs(metadata, topics, tails)
    }

    /// Writes all values to the disk, because a broker must start during an outage of the store. Then uploads
    /// them and trims what precedes them, which deletes the keys that are left out.
    pub(super) async fn store(self, tier: &Tier) -> Result<(), HistoryError> {
        for Restored { partition, journal, values } in self.all {
            let info = partition.describe().await.ok_or(TierError::Stopped)?;
            journal.write_again(values).await?;
            if info.config.tiered {
                tier.flush().await?;
                tier.trim(partition.id(), info.log_end).await?;
            }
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

/// Starts a new leader epoch in each partition that may be local. The others have lost nothing that was read.
pub(super) fn raise_leader_epochs(
    metadata: &mut Found,
    topics: &BTreeMap<String, TopicRecord>,
    tails: &Tails,
) -> Result<(), JournalError> {
    let mut stored = BTreeMap::<_, Vec<LeaderEpochs>>::from_iter(metadata.take(EPOCHS)?);
    for topic in topics.values().filter(|topic| !topic.in_store || topic.created_as.is_some()) {
        let mut all = stored.remove(&topic.id.to_string()).unwrap_or_default();
        all.resize(topic.partitions as usize, LeaderEpochs::default());
        keys_of(topic).zip(&mut all).for_each(|(key, epochs)| epochs.raise(end(tails, key)));
        metadata.put(Change::put(format!("{EPOCHS}{}", topic.id), &all));
    }
    Ok(())
}
