//! Keeps the partitions on this broker in line with the metadata: it configures them, makes their leaders,
//! and retires them.
//!
//! Only the creation of a partition's log is left to the deployment. A single broker does that ahead of the
//! topic's record, and in a cluster the replicator does.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use thalweg::config::{CompactionTrigger, PartitionSettings};
use thalweg::detail::Watermarks;
use thalweg::internal::{PartitionExt, replacing};
use thalweg::{AppendError, ControlError, LeaderEpoch, Log, Offset, Partition, Retention};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{METADATA, METADATA_NAME, Node};
use thalweg_io::mutex::lock;
use thalweg_remote::modes::{Components, StorageMode};
use thalweg_remote::tier::KeyCompaction;
use uuid::Uuid;

use crate::catalog::modes::{Modes, Role, SINGLE};
use crate::catalog::registry::Registry;
use crate::catalog::{Catalog, Followed, PRODUCERS, Retired, Topic, key_of};
use crate::groups::Groups;
use crate::metadata::{Journal, partition_record_key};
use crate::partition::{Contents, Deployment, Leader, ProducerStates, TopicPartition};
use crate::producers::ProducersSnapshot;
use crate::settings::of_replica;
use crate::tiering::History;
use crate::topology::{GROUPS, GROUPS_PREFIX};

/// A change that has begun, and must be awaited or spawned to complete.
pub(crate) type Work = BoxFuture<'static, Result<(), ControlError>>;

/// What a local partition should be like.
#[derive(Default)]
pub(crate) struct Wanted {
    pub name: String,
    pub config: PartitionSettings,
    trigger: CompactionTrigger,
    /// The total retention, on disk and in the object store together.
    retention: Retention,
    /// The key compaction in the object store.
    compaction: Option<KeyCompaction>,
}

/// A local partition, and the settings that the engine was given.
#[derive(Clone)]
pub(crate) struct Open {
    pub partition: Partition,
    pub marks: Watermarks,
    pub config: PartitionSettings,
    trigger: CompactionTrigger,
    /// Whether the engine has refused `config`.
    pub is_misconfigured: bool,
}

impl Open {
    /// Drops the records before `start`, as far as they are committed here. Returns whether all are gone.
    pub(crate) async fn trim(self, start: Offset) -> bool {
        let to = start.min(self.marks.high_watermark());
        (to <= self.marks.local_start() || self.partition.save_and_trim(to).await.is_ok()) && to == start
    }
}

pub(crate) struct Reconciler {
    pub log: Log,
    pub(super) journal: Journal,
    pub(super) registry: Arc<Registry>,
    pub producers: Arc<ProducerStates>,
    pub(super) tiering: OnceLock<Arc<History>>,
    pub(super) modes: Option<Arc<Modes>>,
    groups: Option<Groups>,
    /// None on a single broker.
    pub node: Option<Node>,
    /// Whether [`start`](Self::start) was called. Before that, the metadata may be outdated.
    has_started: AtomicBool,
    open: Mutex<BTreeMap<PartitionKey, Open>>,
}

impl Reconciler {
    pub(crate) fn new(
        catalog: &Catalog,
        log: &Log,
        (tiering, modes): (Option<Arc<History>>, Option<Arc<Modes>>),
        groups: Option<Groups>,
        node: Option<Node>,
    ) -> Arc<Reconciler> {
        Arc::new(Reconciler {
            log: log.clone(),
            journal: catalog.journal.clone(),
            registry: catalog.registry.clone(),
            producers: catalog.producers.clone(),
            tiering: tiering.map(OnceLock::from).unwrap_or_default(),
            modes,
            groups,
            node,
            has_started: false.into(),
            open: Mutex::default(),
        })
    }

    /// Starts to open the hybrid and diskless partitions that this broker leads. `on_lead` gets the name of
    /// each when it opens, and none when it closes.
    pub(crate) fn start(
        self: &Arc<Self>,
        on_lead: impl Fn(PartitionKey, Option<&str>) + Send + Sync + 'static,
    ) {
        let Some(modes) = &self.modes else { return };
        let reconciler = Arc::downgrade(self);
        modes.serve(&self.registry, move |key, open| {
            on_lead(key, open.map(|wal| wal.partition().name()));
            Some(reconciler.upgrade()?.leader(key, open?.clone().into(), open?.watermarks().clone(), 0))
        });
        self.has_started.store(true, Ordering::Release);
        self.registry.topics().iter().for_each(|topic| self.set_roles(topic));
    }

    fn started_modes(&self) -> Option<&Modes> {
        self.modes.as_deref().filter(|_| self.has_started.load(Ordering::Acquire))
    }

    /// None if the partition's topic is not known.
    pub(crate) fn wanted(&self, key: PartitionKey) -> Option<Wanted> {
        let internal = |name| {
            let tiered = self.tiering.get().is_some();
            let config = PartitionSettings { compact: true, tiered, ..PartitionSettings::default() };
            Wanted { name, config, ..Wanted::default() }
        };
        let mut wanted = match key {
            METADATA => internal(METADATA_NAME.to_owned()),
            PartitionKey { topic: GROUPS, index, .. } => internal(format!("{GROUPS_PREFIX}{index}")),
            _ => {
                let (topic, name) = self.registry.locate(key)?;
                let settings = self.registry.settings_of(&topic, key.index);
                let (config, trigger) = (settings.of_partition(), settings.compaction_trigger());
                let (retention, compaction) = (settings.retention(), settings.key_compaction());
                Wanted { name, config, trigger, retention, compaction }
            }
        };
        // A replica that is away must still get the tombstones, or it would keep deleted values for ever.
        let lacks_replica =
            |node: &Node| node.assignment(key).is_none_or(|it| it.isr.len() < it.replicas.len());
        if wanted.config.compact && self.node.as_ref().is_some_and(lacks_replica) {
            wanted.config.tombstone_age_ms = u64::MAX;
            wanted.compaction.iter_mut().for_each(|it| it.tombstone_age_ms = u64::MAX);
        }
        Some(wanted)
    }

    pub(crate) fn get(&self, key: PartitionKey) -> Option<Open> {
        lock(&self.open).get(&key).cloned()
    }

    /// Visits the local partitions. `pick` must not call the reconciler.
    pub(crate) fn select<T>(&self, mut pick: impl FnMut(PartitionKey, &Open) -> Option<T>) -> Vec<T> {
        lock(&self.open).iter().filter_map(|(key, open)| pick(*key, open)).collect()
    }

    /// Takes charge of a local partition. It should be [configured](Self::configure) before it gets a role.
    pub(crate) async fn adopt(
        &self,
        key: PartitionKey,
        partition: &Partition,
    ) -> Result<Watermarks, ControlError> {
        if let Some(known) = self.get(key).filter(|it| it.partition.id() == partition.id()) {
            return Ok(known.marks);
        }
        let (describing, marks) = (partition.describe(), partition.watermarks());
        let (info, marks) = describing.await.zip(marks.await).ok_or(AppendError::Closed)?;
        let (partition, config, trigger) = (partition.clone(), info.config, CompactionTrigger::default());
        let open = Open { partition, marks: marks.clone(), config, trigger, is_misconfigured: false };
        lock(&self.open).insert(key, open);
        Ok(marks)
    }

    /// Gives a local partition's settings to tiered storage, and to the engine if they have changed.
    pub(crate) fn configure(self: &Arc<Self>, key: PartitionKey) -> Option<Work> {
        let mut all = lock(&self.open);
        let open = all.get_mut(&key)?;
        let Wanted { name, config, trigger, retention, compaction } = self.wanted(key)?;
        if let Some(tiering) = self.tiering.get() {
            // The store keeps its records after tiering is turned off.
            tiering.retain(open.partition.id(), retention);
            tiering.tier().set_compaction(open.partition.id(), compaction);
        }
        let triggering = (open.trigger != trigger).then(|| open.partition.set_compaction_trigger(trigger));
        let is_retry = std::mem::take(&mut open.is_misconfigured);
        let configuring =
            (open.config != config || is_retry).then(|| open.partition.configure(replacing(config)));
        (open.config, open.trigger) = (config, trigger);
        let reconciler = (triggering.is_some() || configuring.is_some()).then(|| self.clone())?;
        Some(Box::pin(async move {
            OptionFuture::from(triggering).await;
            let Some(Err(error)) = OptionFuture::from(configuring).await else { return Ok(()) };
            if !is_retry {
                tracing::error!(partition = name, %error, "could not apply the topic's settings");
            }
            // The engine has missed an earlier change. The partition keeps its settings.
            if matches!(error, ControlError::StaysTiered(_)) {
                return Ok(());
            }
            lock(&reconciler.open).entry(key).and_modify(|open| open.is_misconfigured = true);
            Err(error)
        }))
    }

    /// The producer snapshot that an earlier release has left in the metadata log.
    pub(crate) fn seed(&self, key: PartitionKey) -> Option<ProducersSnapshot> {
        self.journal.get(&partition_record_key(PRODUCERS, key))
    }

    /// What serves requests while this broker leads a partition. See [`Deployment`] for `refreshes_min`.
    pub(crate) fn leader(
        &self,
        key: PartitionKey,
        storage: Components,
        marks: Watermarks,
        refreshes_min: u64,
    ) -> TopicPartition {
        let deployment = match &self.node {
            Some(node) => Deployment::cluster(node, key, refreshes_min),
            None => Deployment::Single(self.registry.leader_epochs(key)),
        };
        let contents =
            if key.topic == GROUPS { Contents::Groups } else { Contents::Batches { seed: self.seed(key) } };
        let index = key.index.cast_signed();
        TopicPartition::led_by(Leader::new(index, storage, marks, deployment, contents, &self.producers))
    }

    /// The epoch in which this broker serves a topic's partition as its leader.
    pub(crate) fn led_epoch(&self, key: PartitionKey) -> Option<LeaderEpoch> {
        let topic = self.registry.topic_by_id(Uuid::from_u128(key.topic))?;
        let partition = topic.partition(key.index.cast_signed()).filter(|it| it.leader().is_ok())?;
        Some(LeaderEpoch(partition.leader_epoch().cast_unsigned()))
    }

    /// Acts on changes of the topics, and of the assignments of `reassigned`.
    pub(crate) fn follow(self: &Arc<Self>, followed: &Followed, reassigned: &[PartitionKey]) -> Vec<Work> {
        let mut work = Vec::new();
        followed.retired.iter().for_each(|retired| self.retire(retired));
        for key in reassigned.iter().copied() {
            self.set_role(key);
            if !self.is_assigned(key) {
                lock(&self.open).remove(&key);
            } else if self.get(key).is_some_and(|open| open.config.compact) {
                // Of all settings, only the age of tombstones depends on the assignment.
                work.extend(self.configure(key));
            }
        }
        work.extend(followed.deleted.iter().filter_map(|topic| self.remove(topic)));
        for topic in followed.configured.iter().filter_map(|id| self.registry.topic_by_id(*id)) {
            work.extend(topic.partitions.iter().filter_map(|it| self.configure(key_of(&topic, it.index))));
            self.set_roles(&topic);
        }
        work
    }

    fn is_assigned(&self, key: PartitionKey) -> bool {
        let Some(node) = &self.node else {
            let topic = self.registry.topic_by_id(Uuid::from_u128(key.topic));
            return topic.is_some_and(|it| (key.index as usize) < it.partitions.len());
        };
        key == METADATA || node.assignment(key).is_some_and(|it| it.replicas.contains(&node.id()))
    }

    /// The names of the partitions in the engine that the metadata does not give to this broker.
    pub(crate) fn strays(&self) -> Vec<String> {
        let is_stray = |name: &String| match name.strip_prefix(GROUPS_PREFIX).and_then(|it| it.parse().ok()) {
            Some(index) => self.node.is_some() && !self.is_assigned(PartitionKey::new(GROUPS, index)),
            None => {
                of_replica(name).is_some()
                    && !self.registry.key_of(name).is_some_and(|it| self.is_assigned(it))
            }
        };
        self.log.partitions().iter().map(|it| it.name().to_owned()).filter(is_stray).collect()
    }

    /// Starts to delete those of these partitions that exist in the engine.
    pub(crate) fn delete(&self, names: impl IntoIterator<Item = String>) -> Work {
        let deletions =
            Vec::from_iter(names.into_iter().filter_map(|name| self.log.start_delete(&name).ok()));
        Box::pin(join_all(deletions).map(|all| all.into_iter().try_for_each(|deleted| deleted.map(drop))))
    }

    fn set_roles(&self, topic: &Topic) {
        self.started_modes().inspect(|modes| modes.maintain_copies(topic));
        if topic.settings.commits_to_store() || self.registry.has_changed_mode(topic) {
            topic.partitions.iter().for_each(|it| self.set_role(key_of(topic, it.index)));
        }
    }

    /// Tells a hybrid or diskless partition this broker's role and its settings.
    fn set_role(&self, key: PartitionKey) {
        let Some(modes) = self.started_modes() else { return };
        let role = match self.node.as_ref().map(|node| (node.id(), node.assignment(key))) {
            None => SINGLE,
            Some((_, None)) => return modes.delete(key),
            Some((_, Some(it))) if !it.is_external => return,
            Some((own, Some(it))) if it.leader == Some(own) => Role::Leader(it.epoch),
            Some((own, Some(it))) if it.leader.is_none() && it.replicas.contains(&own) => Role::Waiting,
            Some(_) => Role::Standby,
        };
        if let Some(topic) = self.registry.topic_by_id(Uuid::from_u128(key.topic)) {
            modes.set_role(&topic, key.index.cast_signed(), role);
        }
    }

    /// Gives up a partition that a copy in another mode has replaced. The next start retries what fails.
    fn retire(self: &Arc<Self>, Retired { key, name, mode }: &Retired) {
        self.modes.iter().for_each(|modes| modes.retire(*key));
        lock(&self.open).remove(key);
        if self.node.is_some() {
            // The replicator does so too, unless this node was away while the partition was external.
            tokio::spawn(self.delete([name.clone()]));
        } else if let (StorageMode::Local, Some(modes)) = (mode, &self.modes) {
            let (reconciler, id, name) = (Arc::downgrade(self), Uuid::from_u128(key.topic), name.clone());
            // Tiered storage drops it from the store with the next metadata, which must name its successor.
            modes.after_metadata_upload(async move {
                let deleting = reconciler.upgrade().and_then(|it| {
                    // A name without an id is deleted with its topic, and may belong to a new topic by now.
                    let (known, has_id) = (it.registry.read(), of_replica(&name)?.2.is_some());
                    (has_id || known.names.contains_key(&id)).then(|| it.delete([name.clone()]))
                });
                if let Some(Err(error)) = OptionFuture::from(deleting).await {
                    tracing::warn!(name, %error, "could not remove a partition that has changed its mode");
                }
            });
        }
    }

    /// Gives up the partitions of a deleted topic, and drops its committed offsets.
    fn remove(&self, topic: &Topic) -> Option<Work> {
        for key in topic.partitions.iter().map(|it| key_of(topic, it.index)) {
            self.modes.iter().for_each(|modes| modes.delete(key));
            lock(&self.open).remove(&key);
        }
        // Queued now, so that it precedes any commit to a new topic of the same name.
        let (forgetting, name) = (self.groups.as_ref()?.start_forgetting(&topic.name), topic.name.clone());
        Some(Box::pin(async move {
            if !forgetting.await {
                tracing::warn!(topic = &*name, "could not remove the committed offsets of a deleted topic");
            }
            Ok(())
        }))
    }
}
