//! Keeps a single broker's partitions in line with its topics.
//!
//! A topic exists when its record is in the metadata log. Its partitions are created before that record is
//! written, and removed after it is deleted, so a crash leaves only partitions that no topic has.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures_util::future::{BoxFuture, join_all};
use thalweg::{AppendError, ControlError, Log, Offset, Partition, PartitionConfig};
use thalweg_cluster::image::PartitionKey;
use thalweg_remote::modes::StorageMode;
use uuid::Uuid;

use crate::catalog::modes::{Modes, SINGLE};
use crate::catalog::registry::Registry;
use crate::catalog::{
    Catalog, EPOCHS, Followed, KEYS, PRODUCERS, Prepared, Retired, Topic, TopicRecord, key_of,
};
use crate::groups::Groups;
use crate::metadata::{Change, Journal, JournalError, View, commit_all, partition_record_key};
use crate::partition::{Contents, Deployment, Leader, LeaderEpochs, ProducerStates, TopicPartition};
use crate::producers::ProducersSnapshot;
use crate::settings::{Settings, name_in_engine, of_replica};
use crate::tiering::History;

pub(super) struct LocalPartitions {
    log: Log,
    journal: Journal,
    registry: Arc<Registry>,
    pub history: OnceLock<Arc<History>>,
    producers: Arc<ProducerStates>,
    pub modes: Option<Arc<Modes>>,
    groups: Option<Groups>,
    /// Topics that had no partition left when the broker started.
    pub begun_anew: HashSet<String>,
    pending: Mutex<Pending>,
}

/// What one step of a command leaves for the next.
#[derive(Default)]
struct Pending {
    prepared: Prepared,
    followed: Followed,
}

impl LocalPartitions {
    /// Opens the local partitions of the catalog's topics, and starts to open the others.
    pub(super) async fn open(
        catalog: &Catalog,
        log: &Log,
        history: Option<Arc<History>>,
        modes: Option<Arc<Modes>>,
        groups: Option<Groups>,
    ) -> Result<LocalPartitions, ControlError> {
        let mut local = LocalPartitions {
            log: log.clone(),
            journal: catalog.journal.clone(),
            registry: catalog.registry.clone(),
            producers: catalog.producers.clone(),
            history: OnceLock::new(),
            modes,
            groups,
            begun_anew: HashSet::new(),
            pending: Mutex::default(),
        };
        history.into_iter().for_each(|history| local.use_history(history));
        local.remove_leftovers().await?;
        local.serve_modes();
        for topic in catalog.topics() {
            let keys = local.local_keys(&topic);
            let is_missing = |key: &&PartitionKey| {
                local.registry.locate(**key).is_none_or(|(_, name)| log.partition(&name).is_err())
            };
            let missing = keys.iter().filter(is_missing).count();
            if missing > 0 {
                // They were not in the object store that the log was recovered from, or were removed by hand.
                tracing::error!(
                    topic = &*topic.name,
                    partitions = missing,
                    "the records of partitions are missing; recreating them empty"
                );
                local.begun_anew.extend((missing == topic.partitions.len()).then(|| topic.name.to_string()));
            }
            local.open_partitions(&topic, keys).await?;
        }
        for topic in catalog.topics() {
            local.configure(&topic).await?;
        }
        Ok(local)
    }

    pub(super) fn use_history(&self, history: Arc<History>) {
        let (tier, registry) = (self.history.get_or_init(|| history).tier(), Arc::downgrade(&self.registry));
        tier.set_retention_source(move |replica| registry.upgrade()?.retention_of(replica));
        self.registry.topics().iter().for_each(|topic| self.set_retention(topic, &self.local_keys(topic)));
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Shows hybrid and diskless partitions to requests while they are open.
    fn serve_modes(&self) {
        let Some(modes) = &self.modes else { return };
        let (journal, producers) = (self.journal.clone(), self.producers.clone());
        modes.serve(&self.registry, move |key, open| {
            let (storage, marks) = (open?.clone().into(), open?.watermarks().clone());
            let contents = Contents::Batches { seed: journal.get(&partition_record_key(PRODUCERS, key)) };
            let epochs = leader_epochs(&journal, key.topic).into_iter().nth(key.index as usize);
            let (index, deployment) =
                (key.index.cast_signed(), Deployment::Single(epochs.unwrap_or_default()));
            Some(TopicPartition::led_by(Leader::new(index, storage, marks, deployment, contents, &producers)))
        });
    }

    async fn remove_leftovers(&self) -> Result<(), ControlError> {
        for partition in self.log.partitions() {
            let name = partition.name();
            let Some((topic, index, _)) = of_replica(name) else { continue };
            let exists = self.registry.topic(topic).is_some_and(|it| (index as usize) < it.partitions.len());
            if !exists || self.registry.key_of(name).is_none() {
                tracing::info!(partition = name, "removing a leftover partition that belongs to no topic");
                self.log.start_delete(name)?.await?;
            }
        }
        Ok(())
    }

    /// Those of a topic's partitions that are in local mode.
    fn local_keys(&self, topic: &Topic) -> Vec<PartitionKey> {
        let is_local = |key: &PartitionKey| !self.registry.settings_of(topic, key.index).commits_to_store();
        topic.partitions.iter().map(|it| key_of(topic, it.index)).filter(is_local).collect()
    }

    /// Opens local partitions of a topic that exists, and shows them to requests.
    async fn open_partitions(&self, topic: &Topic, keys: Vec<PartitionKey>) -> Result<(), ControlError> {
        let epochs = leader_epochs(&self.journal, topic.id.as_u128());
        let opening = keys.into_iter().filter_map(|key| {
            let config = self.registry.settings_of(topic, key.index).of_partition();
            let epochs = epochs.get(key.index as usize).cloned().unwrap_or_default();
            Some(self.open_partition(key, self.registry.locate(key)?.1, config, epochs))
        });
        let opened = join_all(Vec::from_iter(opening)).await.into_iter().collect::<Result<_, _>>()?;
        self.registry.replace_partitions([(topic.id, opened)].into());
        Ok(())
    }

    /// Opens a local partition, or creates it.
    async fn open_partition(
        &self,
        key: PartitionKey,
        name: String,
        config: PartitionConfig,
        epochs: LeaderEpochs,
    ) -> Result<TopicPartition, ControlError> {
        let log = match self.log.partition(&name) {
            Ok(log) => log,
            Err(_) => self.log.start_create(&name, config).await?,
        };
        // A copy from another mode was written as a replica.
        if self.registry.copied_to(key).is_some() {
            commit_all(&log.to_replica().await.map_err(|_| AppendError::Closed)?).await;
        }
        let marks = log.watermarks().await.ok_or(AppendError::Closed)?;
        let contents = Contents::Batches { seed: self.seed(key, marks.flushed()).await };
        let (index, storage) = (key.index.cast_signed(), self.producers.tier.components(log));
        Ok(TopicPartition::led_by(Leader::new(
            index,
            storage,
            marks,
            Deployment::Single(epochs),
            contents,
            &self.producers,
        )))
    }

    /// The producer snapshot that an earlier release has left for a partition. One that describes records
    /// beyond the log's `end` is deleted at once, because it would seem valid when new records have taken
    /// those offsets.
    async fn seed(&self, key: PartitionKey, end: Offset) -> Option<ProducersSnapshot> {
        let key = partition_record_key(PRODUCERS, key);
        let seed: ProducersSnapshot = self.journal.get(&key)?;
        let is_deleted =
            seed.end_offset > end.0 && self.journal.write(vec![Change::delete(key)]).await.is_ok();
        (!is_deleted).then_some(seed)
    }

    async fn remove_partitions(&self, topic: &str, indexes: Range<i32>) -> Result<(), ControlError> {
        let deletions = indexes.filter_map(|index| self.log.start_delete(&name_in_engine(topic, index)).ok());
        join_all(deletions).await.into_iter().try_for_each(|deleted| deleted.map(drop))
    }

    /// Creates the local partitions that a topic's next record adds.
    async fn create_partitions(&self, name: &str, record: TopicRecord) -> Result<Prepared, ControlError> {
        let first = self.registry.topic_by_id(record.id).map_or(0, |it| it.partitions.len() as i32);
        let indexes = first..record.partitions.cast_signed();
        let settings = record.settings.with_defaults(&self.registry.read().defaults);
        let config =
            record.created_as.map_or(settings.of_partition(), |mode| settings.while_in(mode).of_partition());
        // An earlier topic of this name may have left records there.
        self.remove_partitions(name, indexes.clone()).await?;
        let keys = indexes.clone().map(|index| PartitionKey::new(record.id.as_u128(), index.cast_unsigned()));
        let open = |key: PartitionKey| {
            self.open_partition(
                key,
                name_in_engine(name, key.index.cast_signed()),
                config,
                LeaderEpochs::default(),
            )
        };
        let opened: Result<Vec<_>, _> =
            join_all(Vec::from_iter(keys.clone().map(open))).await.into_iter().collect();
        if opened.is_err() {
            let _ = self.remove_partitions(name, indexes).await;
        }
        Ok(keys.zip(opened?).collect())
    }

    /// Gives a topic's settings to whatever stores its partitions.
    async fn configure(&self, topic: &Topic) -> Result<(), ControlError> {
        self.modes.iter().for_each(|modes| modes.lead(topic));
        self.configure_local(topic, self.local_keys(topic)).await
    }

    async fn configure_local(&self, topic: &Topic, keys: Vec<PartitionKey>) -> Result<(), ControlError> {
        self.set_retention(topic, &keys);
        let partitions =
            keys.iter().filter_map(|key| topic.partition(key.index.cast_signed())).filter(|it| it.is_led());
        let configure = |it: &Arc<TopicPartition>| {
            configure_partition(it.log().clone(), self.registry.settings_of(topic, it.index.cast_unsigned()))
        };
        join_all(Vec::from_iter(partitions.map(configure))).await.into_iter().collect()
    }

    /// Tells tiered storage how much of local partitions to keep in all, and whether to compact them.
    fn set_retention(&self, topic: &Topic, keys: &[PartitionKey]) {
        let Some(history) = self.history.get() else { return };
        for key in keys {
            let (settings, partition) =
                (self.registry.settings_of(topic, key.index), topic.partition(key.index.cast_signed()));
            if let Some(partition) = partition.filter(|it| it.is_led()) {
                history.retain(partition.log().id(), settings.retention());
                history.tier().set_compaction(partition.log().id(), settings.key_compaction());
            }
        }
    }

    /// Opens the copy that has replaced a partition, and deletes what it has replaced.
    async fn replace(&self, Retired { key, name, mode }: Retired) -> Result<(), ControlError> {
        self.modes.iter().for_each(|modes| modes.retire(key));
        if let Some(topic) = self.registry.topic_by_id(Uuid::from_u128(key.topic)) {
            self.modes.iter().for_each(|modes| modes.set_role(&topic, key.index.cast_signed(), SINGLE));
            if !self.registry.settings_of(&topic, key.index).commits_to_store() {
                self.open_partitions(&topic, vec![key]).await?;
                self.configure_local(&self.registry.topic_by_id(topic.id).unwrap_or(topic), vec![key])
                    .await?;
            }
        }
        if mode == StorageMode::Local
            && let Some(modes) = &self.modes
        {
            // Tiered storage drops it from the store with the next metadata, which must name its successor.
            modes.after_metadata_upload(delete_retired(self.log.clone(), self.registry.clone(), key, name));
        }
        Ok(())
    }

    /// Removes what is stored for a deleted topic. The next start retries what fails.
    async fn remove(&self, topic: &Topic) {
        let (name, indexes) = (&*topic.name, 0..topic.partitions.len() as i32);
        if let Some(modes) = &self.modes {
            indexes.clone().for_each(|index| modes.delete(key_of(topic, index)));
        }
        if let Err(error) = self.remove_partitions(name, indexes).await {
            tracing::warn!(topic = name, %error, "could not remove the partitions of a deleted topic");
        }
        if let Some(groups) = &self.groups
            && !groups.forget_topic(name).await
        {
            tracing::warn!(topic = name, "could not remove the committed offsets of a deleted topic");
        }
    }
}

/// Deletes a local partition that a copy has replaced. The next start retries what fails.
async fn delete_retired(log: Log, registry: Arc<Registry>, key: PartitionKey, name: String) {
    let deleting = {
        // A name without an id goes with its topic, and a new topic may then have it.
        let (known, has_id) = (registry.read(), of_replica(&name).is_some_and(|(.., id)| id.is_some()));
        (has_id || known.names.contains_key(&Uuid::from_u128(key.topic))).then(|| log.start_delete(&name))
    };
    if let Some(Ok(deleting)) = deleting
        && let Err(error) = deleting.await
    {
        tracing::warn!(partition = name, %error, "could not remove a partition that has changed its mode");
    }
}

/// A topic has them from its first recovery on.
fn leader_epochs(journal: &Journal, topic: u128) -> Vec<LeaderEpochs> {
    journal.get(&format!("{EPOCHS}{}", Uuid::from_u128(topic))).unwrap_or_default()
}

async fn configure_partition(log: Partition, settings: Cow<'_, Settings>) -> Result<(), ControlError> {
    let (config, info) = (settings.of_partition(), log.describe());
    log.set_compaction_trigger(settings.compaction_trigger()).await;
    if info.await.ok_or(AppendError::Closed)?.config != config {
        match log.configure(config).await {
            // The engine has missed an earlier change. The partition keeps its settings.
            Err(error @ ControlError::StaysTiered(_)) => {
                tracing::error!(partition = log.name(), %error, "could not apply the topic's settings");
            }
            configured => drop(configured?),
        }
    }
    Ok(())
}

impl View for LocalPartitions {
    fn prepare<'a>(&'a self, changes: &'a [Change]) -> BoxFuture<'a, Result<(), JournalError>> {
        Box::pin(async move {
            let mut prepared = Prepared::new();
            for change in changes {
                if let Some(name) = change.key.strip_prefix(KEYS)
                    && let Some(record) = change.parse::<TopicRecord>()?.filter(|it| !it.in_store)
                {
                    prepared.extend(self.create_partitions(name, record).await?);
                }
            }
            self.pending().prepared = prepared;
            Ok(())
        })
    }

    fn apply(&self, changes: &[Change]) -> Result<(), JournalError> {
        let mut pending = self.pending();
        pending.followed = self.registry.follow(changes, std::mem::take(&mut pending.prepared))?;
        Ok(())
    }

    fn finish(&self) -> BoxFuture<'_, Result<(), JournalError>> {
        let Followed { configured, deleted, retired } = std::mem::take(&mut self.pending().followed);
        Box::pin(async move {
            // One topic that fails must not leave the others with their old settings.
            let mut outcome = Ok(());
            for replaced in join_all(Vec::from_iter(retired.into_iter().map(|it| self.replace(it)))).await {
                outcome = outcome.and(replaced);
            }
            for topic in deleted {
                self.remove(&topic).await;
            }
            for id in configured {
                let Some(topic) = self.registry.topic_by_id(id) else { continue };
                outcome = outcome.and(self.configure(&topic).await);
            }
            Ok(outcome?)
        })
    }
}
