//! Connects the broker to its node: it applies the metadata, and takes over and gives up partitions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thalweg::{CompactionTrigger, LeaderEpoch, Offset, PartitionConfig, Replica};
use thalweg_cluster::image::{Image, NodeId, PartitionKey};
use thalweg_cluster::node::{Host, METADATA, Node, NodeError, Proposal, Record};
use thalweg_cluster::replication::{Leadership, Replicas, is_corrupt};
use uuid::Uuid;

use crate::catalog::modes::Role;
use crate::catalog::{Followed, PRODUCERS, Prepared, Retired, Topic, key_of};
use crate::metadata::{
    Change, CommitError, Journal, JournalError, LOG_STARTS, partition_of_record, partition_record_key,
};
use crate::node::commands;
use crate::node::replicas::{Open, OpenReplicas, Wanted};
use crate::node::roles::Led;
use crate::partition::{Contents, Deployment, Leader, Replicated, TopicPartition};
use crate::producers::ProducersSnapshot;
use crate::services::Broker;
use crate::settings::of_replica;
use crate::topology::{GROUPS, GROUPS_PREFIX};

#[derive(Clone)]
pub(super) struct BrokerHost {
    pub broker: Arc<Broker>,
    node: Node,
    pub replicas: Arc<OpenReplicas>,
    led: Arc<Led>,
    /// Whether the node's metadata is no older than its start.
    is_registered: Arc<AtomicBool>,
}

/// The producer snapshot that an earlier release has left in the metadata log.
fn seed(node: &Node, key: PartitionKey) -> Option<ProducersSnapshot> {
    node.metadata().get(&partition_record_key(PRODUCERS, key))
}

impl BrokerHost {
    pub(super) fn new(broker: Arc<Broker>, node: Node, led: Arc<Led>) -> BrokerHost {
        if let Some(modes) = &broker.modes {
            let (node, led, producers) = (node.clone(), led.clone(), broker.topics.producers.clone());
            modes.serve(&broker.topics.registry, move |key, open| {
                led.set(key, open.map(|wal| wal.partition().name().into()));
                let (storage, marks) = (open?.clone().into(), open?.watermarks().clone());
                let (index, deployment) = (key.index.cast_signed(), Deployment::cluster(&node, key, 0));
                let contents = Contents::Batches { seed: seed(&node, key) };
                let leader = Leader::new(index, storage, marks, deployment, contents, &producers);
                Some(TopicPartition::led_by(leader))
            });
        }
        BrokerHost { broker, node, replicas: Arc::default(), led, is_registered: Arc::default() }
    }

    fn configure(&self, key: PartitionKey) {
        self.replicas.configure(&self.broker, &self.node, key);
    }

    fn follow(&self, records: &[Record]) -> Result<Followed, JournalError> {
        let changes = Vec::from_iter(records.iter().cloned().map(Change::from));
        self.broker.metadata.apply(&changes)?;
        for change in &changes {
            if let Some(partition) = partition_of_record(LOG_STARTS, &change.key)
                && let Some(start) = change.parse()?
            {
                self.replicas.trim(partition, start);
                let topic = self.broker.topics.topic_by_id(Uuid::from_u128(partition.topic));
                if let Some(served) =
                    topic.as_ref().and_then(|it| it.partition(partition.index.cast_signed()))
                {
                    served.hide_before(start);
                }
            }
        }
        self.broker.topics.registry.follow(&changes, Prepared::new())
    }

    /// Up to where DeleteRecords has trimmed a partition.
    fn log_start(&self, key: PartitionKey) -> Option<u64> {
        self.node.metadata().get(&partition_record_key(LOG_STARTS, key))
    }

    fn lead_topic(&self, key: PartitionKey, leadership: Leadership) -> Option<TopicPartition> {
        let replicas = &self.replicas;
        let (marks, is_tiered) = replicas.lock().get(&key).map(|it| (it.marks.clone(), it.config.tiered))?;
        let is_tiered = is_tiered || self.broker.topics.registry.copied_to(key).is_some();
        // As a follower it may have been behind when the records were deleted.
        if let Some(start) = self.log_start(key).filter(|start| *start > marks.local_start().0) {
            let (host, leadership) = (self.clone(), leadership.clone());
            tokio::spawn(async move {
                if leadership.committed(leadership.epoch_start()).await.is_ok() {
                    let _ = leadership.replica().describe().await;
                    host.replicas.trim(key, start);
                }
            });
        }
        // The refresh in progress may have begun before this replica was reset to its leader's start.
        let history = self.broker.history.as_ref().filter(|_| is_tiered);
        let deployment = Deployment::cluster(&self.node, key, history.map_or(0, |it| it.refreshes() + 2));
        let contents = match key.topic {
            GROUPS => Contents::Groups,
            _ => Contents::Batches { seed: seed(&self.node, key) },
        };
        let producers = &self.broker.topics.producers;
        let (index, storage) = (key.index.cast_signed(), producers.tier.components(Replicated(leadership)));
        let leader = Leader::new(index, storage, marks, deployment, contents, producers);
        Some(TopicPartition::led_by(leader))
    }

    /// Tells a hybrid or diskless partition this node's role and its settings. Replication ignores those.
    fn follow_external(&self, key: PartitionKey) {
        let BrokerHost { node, is_registered, .. } = self;
        let Some(modes) = self.broker.modes.as_ref().filter(|_| is_registered.load(Ordering::Relaxed)) else {
            return;
        };
        let Some(assignment) = node.assignment(key) else { return modes.delete(key) };
        let role = match assignment.leader {
            _ if !assignment.is_external => return,
            Some(leader) if leader == node.id() => Role::Leader(assignment.epoch),
            None if assignment.replicas.contains(&node.id()) => Role::Waiting,
            _ => Role::Standby,
        };
        if let Some(topic) = self.broker.topics.topic_by_id(Uuid::from_u128(key.topic)) {
            modes.set_role(&topic, key.index.cast_signed(), role);
        }
    }

    fn follow_external_topic(&self, topic: &Topic) {
        if let Some(modes) = self.broker.modes.as_ref().filter(|_| self.is_registered.load(Ordering::Relaxed))
        {
            modes.maintain_copies(topic);
        }
        if topic.settings.commits_to_store() || self.broker.topics.registry.has_changed_mode(topic) {
            topic.partitions.iter().for_each(|it| self.follow_external(key_of(topic, it.index)));
        }
    }

    /// Gives up a partition's replica, because a copy in another mode has taken its place.
    fn retire(&self, Retired { key, name, .. }: &Retired) {
        self.broker.modes.iter().for_each(|modes| modes.retire(*key));
        self.replicas.lock().remove(key);
        self.led.set(*key, None);
        // The replicator does so too, unless this node was away while the partition was external.
        self.broker.log.start_delete(name).into_iter().for_each(|deleting| drop(tokio::spawn(deleting)));
    }

    /// Loads the groups and transactions of a partition, once all that earlier leaders wrote is committed.
    async fn coordinate(self, key: PartitionKey, leadership: Leadership) {
        while leadership.committed(leadership.epoch_start()).await.is_ok() && !leadership.has_ended() {
            let Err(error) = self.load_groups(key, &leadership).await else { return };
            tracing::error!(partition = key.index, %error, "cannot load consumer groups; retrying");
            if matches!(&error, CommitError::Failed(JournalError::Read(error)) if is_corrupt(error)) {
                self.node.report_corrupt(key);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn load_groups(&self, key: PartitionKey, leadership: &Leadership) -> Result<(), CommitError> {
        leadership.replica().set_high_watermark(leadership.epoch_start()).await;
        let (_, mut found) = Journal::open_partition(leadership.partition().clone()).await?;
        let journal = Journal::led(leadership.clone(), self.node.clone());
        self.broker.groups.drop_replaced(&self.broker.metadata, &journal, &mut found).await?;
        self.broker.transactions.load(key.index as usize, journal.clone(), &mut found)?;
        self.broker.groups.load(key.index as usize, journal, &mut found)?;
        self.broker.groups.forget_gone(|topic| self.broker.topics.readable(topic).is_some()).await;
        Ok(())
    }
}

impl Replicas for BrokerHost {
    fn locate(&self, key: PartitionKey) -> (String, PartitionConfig) {
        // The engine refuses an empty name, and the replicator retries when the topic's record has come.
        Wanted::of(&self.broker, &self.node, key).map(|it| (it.name, it.config)).unwrap_or_default()
    }

    fn opened(&self, key: PartitionKey, replica: &Replica) -> BoxFuture<'static, Offset> {
        let (host, partition) = (self.clone(), replica.partition().clone());
        Box::pin(async move {
            let replicas = &host.replicas;
            if replicas.partition(key).is_none_or(|known| known.id() != partition.id()) {
                let (describing, marks) = (partition.describe(), partition.watermarks());
                let Some((info, marks)) = describing.await.zip(marks.await) else { return Offset(0) };
                let (config, trigger) = (info.config, CompactionTrigger::default());
                replicas.lock().insert(key, Open { partition: partition.clone(), marks, config, trigger });
                host.configure(key);
            }
            if let Some(open) = replicas.lock().get(&key).filter(|_| of_replica(partition.name()).is_some()) {
                host.broker.topics.producers.prepare(&partition, &open.marks);
            }
            // This node's remote manifest may not have the copy yet.
            let start =
                Offset(host.log_start(key).max(host.broker.topics.registry.copied_to(key)).unwrap_or(0));
            let Some(history) = &host.broker.history else { return start };
            history.attach(&partition).await.max(start)
        })
    }

    /// With older metadata than the store's, the cluster would delete the newer topics there.
    fn may_skip_to_store(&self, key: PartitionKey) -> bool {
        if key == METADATA {
            let reason = "it is older than its copy in the object store, as after a restore from a backup; \
                start a node that has a newer one, or run `thalweg recover`";
            self.node.fail(NodeError::Metadata(reason.into()));
        }
        key != METADATA
    }

    fn restore(
        &self,
        key: PartitionKey,
        replica: &Replica,
        leader: NodeId,
        epoch: LeaderEpoch,
    ) -> BoxFuture<'static, bool> {
        let (log, node, producers) =
            (replica.partition().clone(), self.node.clone(), self.broker.topics.producers.clone());
        Box::pin(async move {
            of_replica(log.name()).is_none()
                || producers.follow(&log, &node, (leader, epoch), seed(&node, key)).await
        })
    }
}

impl Host for BrokerHost {
    fn validate(
        &self,
        command: &str,
        values: &BTreeMap<String, Bytes>,
        image: &Image,
    ) -> Option<(Proposal, String)> {
        commands::validate(command, values, image)
    }

    fn apply(&self, records: &[Record], partitions: &[PartitionKey]) {
        let BrokerHost { node, replicas, .. } = self;
        let followed = match self.follow(records) {
            Ok(followed) => followed,
            Err(error) => return node.fail(NodeError::Metadata(error.to_string())),
        };
        followed.retired.iter().for_each(|retired| self.retire(retired));
        for key in partitions {
            self.follow_external(*key);
            match *key == METADATA || node.assignment(*key).is_some_and(|it| it.replicas.contains(&node.id()))
            {
                // Of all settings, only the age of tombstones depends on the assignment.
                true if replicas.is_compacted(*key) => self.configure(*key),
                true => {}
                false => drop(replicas.lock().remove(key)),
            }
        }
        followed
            .configured
            .iter()
            .flat_map(|id| replicas.of_topic(id.as_u128()))
            .for_each(|key| self.configure(key));
        let configured = followed.configured.iter().filter_map(|id| self.broker.topics.topic_by_id(*id));
        configured.for_each(|topic| self.follow_external_topic(&topic));
        for topic in followed.deleted {
            // Queued now, so that it precedes any commit to a new topic of the same name.
            tokio::spawn(self.broker.groups.start_forgetting(&topic.name));
        }
    }

    /// Deletes the replicas that were moved or deleted while this node was down.
    fn registered(&self) {
        let (broker, node) = (&self.broker, &self.node);
        for partition in broker.log.partitions() {
            let name = partition.name();
            let key = match name.strip_prefix(GROUPS_PREFIX).and_then(|index| index.parse().ok()) {
                Some(index) => Some(PartitionKey::new(GROUPS, index)),
                None if of_replica(name).is_some() => broker.topics.registry.key_of(name),
                None => continue,
            };
            if !key.and_then(|key| node.assignment(key)).is_some_and(|it| it.replicas.contains(&node.id())) {
                tracing::info!(replica = name, "deleting a replica that is no longer assigned to this node");
                broker.log.start_delete(name).into_iter().for_each(|deleting| drop(tokio::spawn(deleting)));
            }
        }
        self.is_registered.store(true, Ordering::Relaxed);
        broker.topics.topics().iter().for_each(|topic| self.follow_external_topic(topic));
    }

    fn leads_external(&self, key: PartitionKey) -> bool {
        self.broker.modes.as_ref().is_none_or(|modes| modes.is_settled(key))
    }

    fn lead(&self, changes: Vec<(PartitionKey, Option<Leadership>)>) {
        let mut by_topic: HashMap<Uuid, Vec<TopicPartition>> = HashMap::new();
        for (key, leadership) in changes {
            // It has been retired already, and its successor may be open.
            if leadership.is_none() && self.node.assignment(key).is_some_and(|it| it.is_external) {
                continue;
            }
            self.led.set(key, leadership.as_ref().map(|it| it.partition().name().into()));
            let partition = |leadership: Option<Leadership>| {
                let led = leadership.and_then(|leadership| self.lead_topic(key, leadership));
                led.unwrap_or_else(|| TopicPartition::elsewhere(key.index.cast_signed()))
            };
            if key.topic == GROUPS {
                self.broker.topics.replace_offsets_partition(partition(leadership.clone()));
                self.broker.groups.unload(key.index as usize, leadership.is_some());
                self.broker.transactions.unload(key.index as usize, leadership.is_some());
                leadership.into_iter().for_each(|it| drop(tokio::spawn(self.clone().coordinate(key, it))));
            } else if key != METADATA {
                by_topic.entry(Uuid::from_u128(key.topic)).or_default().push(partition(leadership));
            }
        }
        self.broker.topics.registry.replace_partitions(by_topic);
    }
}
