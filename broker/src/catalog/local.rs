//! Keeps a single broker's partitions in line with its topics.
//!
//! A topic exists when its record is in the metadata log. Its partitions are created before that record is
//! written, and removed after it is deleted, so a crash leaves only partitions that no topic has.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures_util::future::{BoxFuture, join_all};
use thalweg::{AppendError, ControlError, Log, Offset, Partition};
use thalweg_cluster::image::PartitionKey;
use uuid::Uuid;

use crate::catalog::modes::Modes;
use crate::catalog::registry::Registry;
use crate::catalog::{Catalog, EPOCHS, Followed, KEYS, PRODUCERS, Prepared, Topic, TopicRecord, key_of};
use crate::groups::Groups;
use crate::metadata::{Change, Journal, JournalError, View, partition_record_key};
use crate::partition::{Commit, Contents, Deployment, Leader, LeaderEpochs, ProducerStates, TopicPartition};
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
            history: history.map(OnceLock::from).unwrap_or_default(),
            modes,
            groups,
            begun_anew: HashSet::new(),
            pending: Mutex::default(),
        };
        local.remove_leftovers().await?;
        local.serve_modes();
        for topic in catalog.topics().iter().filter(|it| !it.settings.commits_to_store()) {
            let indexes = 0..topic.partitions.len() as i32;
            let missing = indexes
                .clone()
                .filter(|it| log.partition(&name_in_engine(&topic.name, *it)).is_err())
                .count();
            if missing > 0 {
                // They were not in the object store that the log was recovered from, or were removed by hand.
                tracing::error!(
                    topic = &*topic.name,
                    partitions = missing,
                    "the records of partitions are missing; recreating them empty"
                );
                local.begun_anew.extend((missing == indexes.len()).then(|| topic.name.to_string()));
            }
            let opened = local.open_partitions(&topic.name, topic.id, indexes, &topic.settings).await?;
            local.registry.replace_partitions([(topic.id, opened)].into());
        }
        for topic in catalog.topics() {
            local.configure(&topic).await?;
        }
        Ok(local)
    }

    pub(super) fn use_history(&self, history: Arc<History>) {
        self.history.get_or_init(|| history);
        self.registry.topics().iter().for_each(|topic| self.set_retention(topic));
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Shows hybrid and diskless partitions to requests while they are open.
    fn serve_modes(&self) {
        let Some(modes) = &self.modes else { return };
        let (journal, producers) = (self.journal.clone(), self.producers.clone());
        modes.serve(&self.registry, move |key, open| {
            let (commit, marks) = (Commit::Store(open?.clone()), open?.watermarks().clone());
            let contents = Contents::Batches { seed: journal.get(&partition_record_key(PRODUCERS, key)) };
            let (index, deployment) = (key.index.cast_signed(), Deployment::Single(LeaderEpochs::default()));
            Some(TopicPartition::led_by(Leader::new(index, commit, marks, deployment, contents, &producers)))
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

    /// Opens partitions of a local topic, and creates those that are missing.
    async fn open_partitions(
        &self,
        topic: &str,
        id: Uuid,
        indexes: Range<i32>,
        settings: &Settings,
    ) -> Result<Vec<TopicPartition>, ControlError> {
        let epochs: Vec<LeaderEpochs> = self.journal.get(&format!("{EPOCHS}{id}")).unwrap_or_default();
        let (epochs, config) = (&epochs, settings.of_partition());
        let open = |index: i32| async move {
            let name = name_in_engine(topic, index);
            let log = match self.log.partition(&name) {
                Ok(log) => log,
                Err(_) => self.log.start_create(&name, config).await?,
            };
            let marks = log.watermarks().await.ok_or(AppendError::Closed)?;
            let contents = Contents::Batches { seed: self.seed(id, index, marks.flushed()).await };
            let deployment = Deployment::Single(epochs.get(index as usize).cloned().unwrap_or_default());
            let leader = Leader::new(index, Commit::Local(log), marks, deployment, contents, &self.producers);
            Ok(TopicPartition::led_by(leader))
        };
        join_all(indexes.map(open)).await.into_iter().collect()
    }

    /// The producer snapshot that an earlier release has left for a partition. One that describes records
    /// beyond the log's `end` is deleted at once, because it would seem valid when new records have taken
    /// those offsets.
    async fn seed(&self, topic: Uuid, index: i32, end: Offset) -> Option<ProducersSnapshot> {
        let key = format!("{PRODUCERS}{topic}/{index}");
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
        // An earlier topic of this name may have left records there.
        self.remove_partitions(name, indexes.clone()).await?;
        let opened = self.open_partitions(name, record.id, indexes.clone(), &settings).await;
        if opened.is_err() {
            let _ = self.remove_partitions(name, indexes).await;
        }
        let key = |it: &TopicPartition| PartitionKey::new(record.id.as_u128(), it.index.cast_unsigned());
        Ok(opened?.into_iter().map(|partition| (key(&partition), partition)).collect())
    }

    /// Gives a topic's settings to whatever stores its partitions.
    async fn configure(&self, topic: &Topic) -> Result<(), ControlError> {
        if topic.settings.commits_to_store() {
            self.modes.iter().for_each(|modes| modes.lead(topic));
            return Ok(());
        }
        self.set_retention(topic);
        let changes =
            Vec::from_iter(topic.partitions.iter().map(|it| configure_partition(it.log(), &topic.settings)));
        join_all(changes).await.into_iter().collect()
    }

    /// Tells tiered storage how much of a local topic to keep in all.
    fn set_retention(&self, topic: &Topic) {
        let settings = &topic.settings;
        if let Some(history) =
            self.history.get().filter(|_| settings.is_tiered() && !settings.commits_to_store())
        {
            let retention = settings.retention();
            topic.partitions.iter().for_each(|it| history.retain(it.log().id(), retention));
        }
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

async fn configure_partition(log: &Partition, settings: &Settings) -> Result<(), ControlError> {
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
        let Followed { configured, deleted } = std::mem::take(&mut self.pending().followed);
        Box::pin(async move {
            for topic in deleted {
                self.remove(&topic).await;
            }
            // One topic that fails must not leave the others with their old settings.
            let mut outcome = Ok(());
            for id in configured {
                let Some(topic) = self.registry.topic_by_id(id) else { continue };
                outcome = outcome.and(self.configure(&topic).await);
            }
            Ok(outcome?)
        })
    }
}
