//! Connects the broker to its node: it applies the metadata, and takes over and gives up partitions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use thalweg::config::PartitionSettings;
use thalweg::detail::Priority;
use thalweg::{BatchView, LeaderEpoch, Offset, Replica};
use thalweg_cluster::controller::Handover;
use thalweg_cluster::image::{Image, NodeId, PartitionKey};
use thalweg_cluster::node::{Host, METADATA, Node, NodeError, Proposal, Record};
use thalweg_cluster::replication::{Leadership, Replicas, is_corrupt};
use uuid::Uuid;

use crate::batch::{BatchHeader, is_kafka_batch};
use crate::catalog::{Followed, Prepared, Reconciler};
use crate::metadata::{
    Change, CommitError, Journal, JournalError, LOG_STARTS, partition_of_record, partition_record_key,
};
use crate::node::roles::Led;
use crate::node::{commands, trimming};
use crate::partition::{Replicated, TopicPartition};
use crate::services::Broker;
use crate::settings::of_replica;
use crate::topology::{GROUPS, handovers};
use crate::transactions::ends_transaction;

/// How often the replicas are checked for failures in the background.
const CHECK_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct BrokerHost {
    pub broker: Arc<Broker>,
    node: Node,
    pub replicas: Arc<Reconciler>,
    led: Arc<Led>,
}

impl BrokerHost {
    pub(super) fn new(broker: Arc<Broker>, node: Node, led: Arc<Led>) -> BrokerHost {
        let (storage, groups) = ((broker.history.clone(), broker.modes.clone()), Some(broker.groups.clone()));
        let replicas = Reconciler::new(&broker.topics, &broker.log, storage, groups, Some(node.clone()));
        BrokerHost { broker, node, replicas, led }
    }

    /// The background work on the replicas. It never ends.
    pub(super) async fn maintain(&self) {
        let BrokerHost { broker, node, replicas, .. } = self;
        let holding = broker.topics.set_aside.maintain(node, replicas, &broker.config.engine.data_dir);
        tokio::join!(self.repair(), trimming::announce(node, replicas), holding);
    }

    /// Retries settings that the engine has refused, and has the replicas copied again that it can't merge
    /// or compact: they would keep deleted values until a client reads the corrupt batch.
    async fn repair(&self) {
        let BrokerHost { node, replicas, .. } = self;
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let refused = replicas.select(|key, open| open.is_misconfigured.then_some(key));
            refused
                .into_iter()
                .filter_map(|key| replicas.configure(key))
                .for_each(|it| drop(tokio::spawn(it)));
            for key in replicas.select(|key, open| open.marks.take_read_failure().then_some(key)) {
                if node.assignment(key).is_some_and(|it| it.isr.len() > 1) {
                    tracing::error!(partition = %key, "a replica can't be merged; it will be copied again");
                    node.report_corrupt(key);
                }
            }
        }
    }

    fn trim(&self, key: PartitionKey, start: u64) {
        self.replicas.get(key).into_iter().for_each(|open| drop(tokio::spawn(open.trim(Offset(start)))));
    }

    fn follow(&self, records: &[Record]) -> Result<Followed, JournalError> {
        let changes = Vec::from_iter(records.iter().cloned().map(Change::from));
        self.broker.metadata.apply(&changes)?;
        for change in &changes {
            if let Some(partition) = partition_of_record(LOG_STARTS, &change.key)
                && let Some(start) = change.parse()?
            {
                self.trim(partition, start);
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
        let (marks, is_tiered) = self.replicas.get(key).map(|it| (it.marks, it.config.tiered))?;
        let is_tiered = is_tiered || self.broker.topics.registry.copied_to(key).is_some();
        // As a follower it may have been behind when the records were deleted.
        if let Some(start) = self.log_start(key).filter(|start| *start > marks.local_start().0) {
            let (host, leadership) = (self.clone(), leadership.clone());
            tokio::spawn(async move {
                if leadership.committed(leadership.epoch_start()).await.is_ok() {
                    let _ = leadership.replica().describe().await;
                    host.trim(key, start);
                }
            });
        }
        // The refresh in progress may have begun before this replica was reset to its leader's start.
        let tiering = self.broker.history.as_ref().filter(|_| is_tiered);
        let storage = self.broker.topics.producers.tier.components(Replicated(leadership));
        Some(self.replicas.leader(key, storage, marks, tiering.map_or(0, |it| it.refreshes() + 2)))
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
    fn locate(&self, key: PartitionKey) -> (String, PartitionSettings) {
        // The engine refuses an empty name, and the replicator retries when the topic's record has come.
        self.replicas.wanted(key).map(|it| (it.name, it.config)).unwrap_or_default()
    }

    fn opened(&self, key: PartitionKey, replica: &Replica) -> BoxFuture<'static, Offset> {
        let (host, partition) = (self.clone(), replica.partition().clone());
        Box::pin(async move {
            let Ok(marks) = host.replicas.adopt(key, &partition).await else { return Offset(0) };
            if of_replica(partition.name()).is_some() {
                host.broker.topics.producers.prepare(&partition, &marks);
            }
            // A failure is retried in the background.
            OptionFuture::from(host.replicas.configure(key)).await;
            // This node's remote manifest may not have the copy yet.
            let start =
                Offset(host.log_start(key).max(host.broker.topics.registry.copied_to(key)).unwrap_or(0));
            let Some(tiering) = &host.broker.history else { return start };
            tiering.attach(&partition).await.max(start)
        })
    }

    /// With older metadata than the store's, the cluster would delete the newer topics there.
    fn may_skip_to_store(&self, key: PartitionKey) -> bool {
        if key == METADATA {
            let reason = "it is older than its copy in the object store, as after a restore from a backup; \
                start a node that has a newer one, or run `thalweg cluster restore` on the \
                          copies or `thalweg recover` on the store";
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
        let replicas = self.replicas.clone();
        Box::pin(async move {
            of_replica(log.name()).is_none()
                || producers.follow(&log, &node, (leader, epoch), replicas.seed(key)).await
        })
    }

    fn ends_transaction(&self, key: PartitionKey, batch: &BatchView) -> bool {
        if key.topic == GROUPS {
            batch.records().flatten().any(|it| ends_transaction(it.key().unwrap_or_default(), it.value()))
        } else {
            is_kafka_batch(batch) && BatchHeader::read(batch.body()).is_ok_and(|it| it.is_control())
        }
    }

    /// One step above that of the partition's ordinary batches, so a topic's records never take the reserve.
    fn catch_up_priority(&self, key: PartitionKey) -> Priority {
        if key.topic == GROUPS { Priority::Essential } else { Priority::Normal }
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
        self.broker.topics.set_aside.follow(&followed);
        followed.retired.iter().for_each(|retired| self.led.set(retired.key, None));
        replicas.follow(&followed, partitions).into_iter().for_each(|work| drop(tokio::spawn(work)));
    }

    fn prepare_handovers(&self, asked: Vec<Handover>) -> BoxFuture<'static, Vec<Handover>> {
        let node = self.node.clone();
        Box::pin(async move { handovers::prepare(&node, asked).await })
    }

    fn registered(&self) {
        self.broker.topics.set_aside.registered(
            &self.node,
            &self.replicas,
            &self.broker.config.engine.data_dir,
        );
        let led = self.led.clone();
        self.replicas.start(move |key, name| led.set(key, name.map(Arc::from)));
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
                self.broker.groups.unload(key.index as usize);
                self.broker.transactions.unload(key.index as usize);
                leadership.into_iter().for_each(|it| drop(tokio::spawn(self.clone().coordinate(key, it))));
            } else if key != METADATA {
                by_topic.entry(Uuid::from_u128(key.topic)).or_default().push(partition(leadership));
            }
        }
        self.broker.topics.registry.replace_partitions(by_topic);
    }
}
