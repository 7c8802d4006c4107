//! Creates and deletes the logs of a single broker's local partitions.
//!
//! A topic exists when its record is in the metadata log. Its partitions are created before that record is
//! written, and removed after it is deleted, so a crash leaves only partitions that no topic has.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use futures_util::future::{BoxFuture, OptionFuture, join_all};
use thalweg::config::PartitionSettings;
use thalweg::internal::creating;
use thalweg::{AppendError, ControlError};
use thalweg_cluster::image::PartitionKey;
use thalweg_io::mutex::lock;
use thalweg_remote::internal::tier::TierExt;

use crate::catalog::{Followed, KEYS, PRODUCERS, Prepared, Reconciler, Topic, TopicRecord, key_of};
use crate::metadata::{Change, JournalError, View, commit_all, partition_record_key};
use crate::partition::TopicPartition;
use crate::settings::name_in_engine;
use crate::tiering::History;

pub(super) struct LocalPartitions {
    pub reconciler: Arc<Reconciler>,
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
    /// Opens the local partitions of all topics, and starts to open the others.
    pub(super) async fn open(reconciler: Arc<Reconciler>) -> Result<LocalPartitions, ControlError> {
        let (begun_anew, pending) = Default::default();
        let mut local = LocalPartitions { reconciler: reconciler.clone(), begun_anew, pending };
        reconciler.tiering.get().into_iter().for_each(|tiering| local.use_tiering(tiering.clone()));
        for name in reconciler.strays() {
            tracing::info!(partition = name, "removing a leftover partition that belongs to no topic");
            reconciler.delete([name]).await?;
        }
        for topic in reconciler.registry.topics() {
            let missing = local.open_partitions(&topic, 0..topic.partitions.len() as u32).await?;
            if missing > 0 {
                // They were not in the object store that the log was recovered from, or were removed by hand.
                tracing::error!(
                    topic = &*topic.name,
                    partitions = missing,
                    "the records of partitions are missing; recreating them empty"
                );
                local.begun_anew.extend((missing == topic.partitions.len()).then(|| topic.name.to_string()));
            }
        }
        reconciler.start(|_, _| ());
        Ok(local)
    }

    pub(super) fn use_tiering(&self, tiering: Arc<History>) {
        let (reconciler, registry) = (&self.reconciler, Arc::downgrade(&self.reconciler.registry));
        let tier = reconciler.tiering.get_or_init(|| tiering).tier();
        tier.set_retention_source(move |replica| registry.upgrade()?.retention_of(replica));
        // The engine has its settings already.
        reconciler.select(|key, _| Some(key)).into_iter().for_each(|key| drop(reconciler.configure(key)));
    }

    /// Opens those of a topic's partitions that are local, and shows them to requests. Returns how many had
    /// to be created.
    async fn open_partitions(&self, topic: &Topic, indexes: Range<u32>) -> Result<usize, ControlError> {
        let (Reconciler { log, registry, .. }, mut opening, mut missing) = (&*self.reconciler, Vec::new(), 0);
        for index in indexes.filter(|index| !registry.settings_of(topic, *index).commits_to_store()) {
            let key = key_of(topic, index.cast_signed());
            let Some(wanted) = self.reconciler.wanted(key) else { continue };
            missing += usize::from(log.partition(&wanted.name).is_err());
            opening.push(self.open_partition(key, wanted.name, wanted.config));
        }
        let opened = join_all(opening).await.into_iter().collect::<Result<_, _>>()?;
        registry.replace_partitions([(topic.id, opened)].into());
        Ok(missing)
    }

    /// Opens a local partition, or creates it.
    async fn open_partition(
        &self,
        key: PartitionKey,
        name: String,
        config: PartitionSettings,
    ) -> Result<TopicPartition, ControlError> {
        let reconciler = &self.reconciler;
        let log = match reconciler.log.partition(&name) {
            Ok(log) => log,
            Err(_) => reconciler.log.start_create(&name, creating(config)).await?,
        };
        // A copy from another mode was written as a replica.
        if reconciler.registry.copied_to(key).is_some() {
            commit_all(&log.to_replica().await.map_err(|_| AppendError::Closed)?).await;
        }
        let marks = reconciler.adopt(key, &log).await?;
        OptionFuture::from(reconciler.configure(key)).await.transpose()?;
        // A producer snapshot that describes records past the log end would seem valid once new records have
        // those offsets.
        if reconciler.seed(key).is_some_and(|seed| seed.end_offset > marks.flushed().0) {
            let _ =
                reconciler.journal.write(vec![Change::delete(partition_record_key(PRODUCERS, key))]).await;
        }
        Ok(reconciler.leader(key, reconciler.producers.tier.components(log), marks, 0))
    }

    async fn remove_partitions(&self, topic: &str, indexes: Range<i32>) -> Result<(), ControlError> {
        self.reconciler.delete(indexes.map(|index| name_in_engine(topic, index))).await
    }

    /// Creates the local partitions that a topic's next record adds.
    async fn create_partitions(&self, name: &str, record: TopicRecord) -> Result<Prepared, ControlError> {
        let registry = &self.reconciler.registry;
        let first = registry.topic_by_id(record.id).map_or(0, |it| it.partitions.len() as i32);
        let indexes = first..record.partitions.cast_signed();
        let settings = record.settings.with_defaults(&registry.read().defaults);
        let config =
            record.created_as.map_or(settings.of_partition(), |mode| settings.while_in(mode).of_partition());
        // An earlier topic of this name may have left records there.
        self.remove_partitions(name, indexes.clone()).await?;
        let keys = indexes.clone().map(|index| PartitionKey::new(record.id.as_u128(), index.cast_unsigned()));
        let open = |key: PartitionKey| {
            self.open_partition(key, name_in_engine(name, key.index.cast_signed()), config)
        };
        let opened: Result<Vec<_>, _> =
            join_all(Vec::from_iter(keys.clone().map(open))).await.into_iter().collect();
        if opened.is_err() {
            let _ = self.remove_partitions(name, indexes).await;
        }
        Ok(keys.zip(opened?).collect())
    }

    /// Opens the copy that has replaced a partition.
    async fn open_copy(&self, key: PartitionKey) -> Result<(), ControlError> {
        let Some((topic, _)) = self.reconciler.registry.locate(key) else { return Ok(()) };
        self.open_partitions(&topic, key.index..key.index + 1).await.map(drop)
    }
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
            lock(&self.pending).prepared = prepared;
            Ok(())
        })
    }

    fn apply(&self, changes: &[Change]) -> Result<(), JournalError> {
        let mut pending = lock(&self.pending);
        pending.followed = self.reconciler.registry.follow(changes, std::mem::take(&mut pending.prepared))?;
        Ok(())
    }

    fn finish(&self) -> BoxFuture<'_, Result<(), JournalError>> {
        let followed = std::mem::take(&mut lock(&self.pending).followed);
        Box::pin(async move {
            let copies = Vec::from_iter(followed.retired.iter().map(|it| it.key));
            let mut work: Vec<BoxFuture<'_, _>> = self.reconciler.follow(&followed, &copies);
            for key in copies {
                work.push(Box::pin(self.open_copy(key)));
            }
            for topic in &followed.deleted {
                // The next start retries.
                if let Err(error) =
                    self.remove_partitions(&topic.name, 0..topic.partitions.len() as i32).await
                {
                    tracing::warn!(topic = &*topic.name, %error, "could not remove a deleted topic's logs");
                }
            }
            // One topic that fails must not leave the others with their old settings.
            Ok(join_all(work).await.into_iter().collect::<Result<(), _>>()?)
        })
    }
}
