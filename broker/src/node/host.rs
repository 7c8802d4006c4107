//! Connects the broker to its node: it applies the metadata, and takes over and gives up partitions.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use thalweg::{CompactionTrigger, Offset, PartitionConfig, Replica};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{Host, METADATA, NodeError, Record};
use thalweg_cluster::replication::{Leadership, Replicas, is_corrupt};
use uuid::Uuid;

use crate::catalog::{Followed, Topic};
use crate::metadata::{Journal, JournalError};
use crate::modes::Role;
use crate::partition::{Commit, TopicPartition};
use crate::services::Broker;
use crate::settings::of_replica;
use crate::topology::replicas::{Open, Wanted};
use crate::topology::{Cluster, GROUPS, GROUPS_PREFIX, LOG_STARTS, key_of, partition_record_key};
use crate::transactions::IN_USE;

#[derive(Clone)]
pub(super) struct BrokerHost(pub Arc<Broker>);

impl BrokerHost {
    fn cluster(&self) -> &Cluster {
        self.0.cluster.as_ref().expect("only a node has a host")
    }

    fn configure(&self, key: PartitionKey) {
        self.cluster().replicas.configure(&self.0, &self.cluster().node, key);
    }

    fn follow(&self, record: &Record, followed: &mut Followed) -> serde_json::Result<()> {
        let (key, value) = (&record.key[..], record.value.as_deref());
        self.0.topics.follow(key, value, followed)?;
        self.0.security.follow(key, value)?;
        self.0.quotas.follow(key, value)?;
        if key == IN_USE {
            self.0.transactions.set_in_use();
        }
        let partition = key.strip_prefix(LOG_STARTS).and_then(|rest| {
            let (topic, index) = rest.split_once('/')?;
            Some(PartitionKey::new(topic.parse::<Uuid>().ok()?.as_u128(), index.parse().ok()?))
        });
        if let Some((partition, start)) = partition.zip(value) {
            self.cluster().replicas.trim(partition, serde_json::from_slice(start)?);
        }
        Ok(())
    }

    /// Up to where DeleteRecords has trimmed a partition.
    fn log_start(&self, key: PartitionKey) -> Option<u64> {
        self.cluster().node.metadata().get(&partition_record_key(LOG_STARTS, key))
    }

    fn lead_topic(&self, key: PartitionKey, leadership: Leadership) -> Option<TopicPartition> {
        let replicas = &self.cluster().replicas;
        let (marks, is_tiered) = replicas.lock().get(&key).map(|it| (it.marks.clone(), it.config.tiered))?;
        // As a follower it may have been behind when the records were deleted.
        if let Some(start) = self.log_start(key).filter(|start| *start > marks.local_start().0) {
            let (host, leadership) = (self.clone(), leadership.clone());
            tokio::spawn(async move {
                if leadership.committed(leadership.epoch_start()).await.is_ok() {
                    let _ = leadership.replica().describe().await;
                    host.cluster().replicas.trim(key, start);
                }
            });
        }
        // The refresh in progress may have begun before this replica was reset to its leader's start.
        let history = self.0.history.as_ref().filter(|_| is_tiered);
        let refreshes_min = history.map(|it| (Arc::downgrade(it), it.refreshes() + 2));
        Some(self.cluster().leading(key, Commit::Replicas(leadership), marks, refreshes_min))
    }

    /// Tells a hybrid or diskless partition this node's role and its settings. Replication ignores those.
    fn follow_external(&self, key: PartitionKey) {
        let Cluster { node, is_registered, .. } = self.cluster();
        let Some(modes) = self.0.modes.as_ref().filter(|_| is_registered.load(Ordering::Relaxed)) else {
            return;
        };
        let Some(assignment) = node.assignment(key) else { return modes.delete(key) };
        let role = match assignment.leader {
            _ if !assignment.is_external => return,
            Some(leader) if leader == node.id() => Role::Leader(assignment.epoch),
            None if assignment.replicas.contains(&node.id()) => Role::Waiting,
            _ => Role::Standby,
        };
        if let Some(topic) = self.0.topics.topic_by_id(Uuid::from_u128(key.topic)) {
            modes.set_role(&topic, key.index.cast_signed(), role);
        }
    }

    /// The controller uploads the record of a hybrid or diskless topic at once. A cluster that is recovered
    /// from the store would otherwise not know the topic, and delete its records.
    fn upload_new_topics(&self, followed: &Followed) {
        let (node, mut topics) = (&self.cluster().node, followed.configured.iter());
        if let Some(history) = self.0.history.clone().filter(|_| node.controller() == Some(node.id()))
            && topics
                .any(|id| self.0.topics.topic_by_id(*id).is_some_and(|it| it.settings.commits_to_store()))
        {
            tokio::spawn(async move { history.flush().await });
        }
    }

    fn follow_external_topic(&self, topic: &Topic) {
        if topic.settings.commits_to_store() {
            topic.partitions.iter().for_each(|it| self.follow_external(key_of(topic, it.index)));
        }
    }

    /// Loads the groups and transactions of a partition, once all that earlier leaders wrote is committed.
    async fn coordinate(self, key: PartitionKey, leadership: Leadership) {
        while leadership.committed(leadership.epoch_start()).await.is_ok() && !leadership.has_ended() {
            let Err(error) = self.load_groups(key, &leadership).await else { return };
            tracing::error!(partition = key.index, %error, "cannot load consumer groups; retrying");
            if matches!(&error, JournalError::Read(error) if is_corrupt(error)) {
                self.cluster().node.report_corrupt(key);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn load_groups(&self, key: PartitionKey, leadership: &Leadership) -> Result<(), JournalError> {
        leadership.replica().set_high_watermark(leadership.epoch_start()).await;
        let partition = leadership.partition().clone();
        let reading = tokio::task::spawn_blocking(move || Journal::open_partition(partition));
        let (_, mut found) = reading.await.map_err(|_| thalweg::AppendError::Closed)??;
        let journal = Journal::led(leadership.clone(), self.cluster().node.clone());
        self.0.transactions.load(key.index as usize, journal.clone(), &mut found)?;
        self.0.groups.load(key.index as usize, journal, &mut found)?;
        self.0.groups.forget_gone(|topic| self.0.topics.readable(topic).is_some()).await;
        Ok(())
    }
}

impl Replicas for BrokerHost {
    fn locate(&self, key: PartitionKey) -> (String, PartitionConfig) {
        // The engine refuses an empty name, and the replicator retries when the topic's record has come.
        Wanted::of(&self.0, &self.cluster().node, key).map(|it| (it.name, it.config)).unwrap_or_default()
    }

    fn opened(&self, key: PartitionKey, replica: &Replica) -> BoxFuture<'static, Offset> {
        let (host, partition) = (self.clone(), replica.partition().clone());
        Box::pin(async move {
            let replicas = &host.cluster().replicas;
            if replicas.partition(key).is_none_or(|known| known.id() != partition.id()) {
                let (describing, marks) = (partition.describe(), partition.watermarks());
                let Some((info, marks)) = describing.await.zip(marks.await) else { return Offset(0) };
                let (config, trigger) = (info.config, CompactionTrigger::default());
                replicas.lock().insert(key, Open { partition: partition.clone(), marks, config, trigger });
                host.configure(key);
            }
            let deleted_to = Offset(host.log_start(key).unwrap_or(0));
            let Some(history) = &host.0.history else { return deleted_to };
            history.attach(&partition).await.max(deleted_to)
        })
    }
}

impl Host for BrokerHost {
    fn apply(&self, records: &[Record], partitions: &[PartitionKey]) {
        let (Cluster { node, replicas, .. }, mut followed) = (self.cluster(), Followed::default());
        for record in records {
            if let Err(error) = self.follow(record, &mut followed) {
                let key = &record.key;
                node.fail(NodeError::Metadata(format!(
                    "key {key:?}: {error}; was it written by a newer version?"
                )));
            }
        }
        for key in partitions {
            self.follow_external(*key);
            match *key == METADATA || node.assignment(*key).is_some_and(|it| it.replicas.contains(&node.id()))
            {
                true => self.configure(*key),
                false => drop(replicas.lock().remove(key)),
            }
        }
        followed
            .configured
            .iter()
            .flat_map(|id| replicas.of_topic(id.as_u128()))
            .for_each(|key| self.configure(key));
        let configured = followed.configured.iter().filter_map(|id| self.0.topics.topic_by_id(*id));
        configured.for_each(|topic| self.follow_external_topic(&topic));
        self.upload_new_topics(&followed);
        for name in followed.deleted {
            // Queued now, so that it precedes any commit to a new topic of the same name.
            tokio::spawn(self.0.groups.start_forgetting(&name));
        }
    }

    /// Deletes the replicas that were moved or deleted while this node was down.
    fn registered(&self) {
        let (broker, node) = (&self.0, &self.cluster().node);
        for partition in broker.log.partitions() {
            let name = partition.name();
            let key = match name.strip_prefix(GROUPS_PREFIX).and_then(|index| index.parse().ok()) {
                Some(index) => Some(PartitionKey::new(GROUPS, index)),
                None if of_replica(name).is_some() => broker.topics.key_of(name),
                None => continue,
            };
            if !key.and_then(|key| node.assignment(key)).is_some_and(|it| it.replicas.contains(&node.id())) {
                tracing::info!(replica = name, "deleting a replica that is no longer assigned to this node");
                broker.log.start_delete(name).into_iter().for_each(|deleting| drop(tokio::spawn(deleting)));
            }
        }
        self.cluster().is_registered.store(true, Ordering::Relaxed);
        broker.topics.topics().iter().for_each(|topic| self.follow_external_topic(topic));
    }

    fn leads_external(&self, key: PartitionKey) -> bool {
        self.0.modes.as_ref().is_none_or(|modes| modes.is_settled(key))
    }

    fn lead(&self, changes: Vec<(PartitionKey, Option<Leadership>)>) {
        let mut by_topic: HashMap<Uuid, Vec<TopicPartition>> = HashMap::new();
        for (key, leadership) in changes {
            self.cluster().led.set(key, leadership.as_ref().map(|it| it.partition().name().into()));
            let partition = |leadership: Option<Leadership>| {
                let led = leadership.and_then(|leadership| self.lead_topic(key, leadership));
                led.unwrap_or_else(|| TopicPartition::elsewhere(key.index.cast_signed()))
            };
            if key.topic == GROUPS {
                self.0.topics.replace_offsets_partition(partition(leadership.clone()));
                self.0.groups.unload(key.index as usize, leadership.is_some());
                self.0.transactions.unload(key.index as usize, leadership.is_some());
                leadership.into_iter().for_each(|it| drop(tokio::spawn(self.clone().coordinate(key, it))));
            } else if key != METADATA {
                by_topic.entry(Uuid::from_u128(key.topic)).or_default().push(partition(leadership));
            }
        }
        self.0.topics.replace_partitions(by_topic);
    }
}
