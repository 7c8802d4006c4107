//! Looks up topics.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use thalweg::Log;
use thalweg::internal::RetentionHold;
use uuid::Uuid;

use crate::catalog::local::LocalPartitions;
use crate::catalog::modes::Modes;
use crate::catalog::registry::Registry;
use crate::catalog::room::PartitionRoom;
use crate::catalog::{
    EPOCHS, KEYS, PRODUCERS, Prepared, Reconciler, STORAGE, Scope, SetAside, Topic, TopicError, TopicPolicy,
};
use crate::config::TopicDefaults;
use crate::groups::Groups;
use crate::metadata::{Found, Journal, JournalError, terms};
use crate::partition::ProducerStates;
use crate::settings::{Settings, of_replica};
use crate::tiering::History;

/// All topics of a broker. Its clones share them.
#[derive(Clone)]
pub struct Catalog {
    pub(crate) registry: Arc<Registry>,
    pub(crate) policy: TopicPolicy,
    pub(crate) producers: Arc<ProducerStates>,
    pub(crate) room: Arc<PartitionRoom>,
    /// Unused on a single broker.
    pub(crate) set_aside: Arc<SetAside>,
    pub(super) journal: Journal,
    /// Unset in a cluster, where the node opens the partitions.
    pub(super) local: Arc<OnceLock<Arc<LocalPartitions>>>,
}

impl Catalog {
    /// The topics in `found`, with none of their partitions open.
    pub(crate) fn load(
        journal: Journal,
        found: &mut Found,
        policy: TopicPolicy,
        producers: Arc<ProducerStates>,
    ) -> Result<Catalog, JournalError> {
        let registry = Arc::new(Registry::new(policy.defaults.clone()));
        let prefixes = [Scope::Cluster.key(), Scope::Broker.key(), KEYS, EPOCHS, PRODUCERS, STORAGE];
        registry.follow(&journal.adopt(found, &prefixes), Prepared::new())?;
        let (room, set_aside, local) = Default::default();
        Ok(Catalog { registry, policy, producers, room, set_aside, journal, local })
    }

    /// Opens the partitions of all present and future topics, as a single broker does.
    pub(crate) async fn lead_all(
        &self,
        log: &Log,
        tiering: Option<Arc<History>>,
        modes: Option<Arc<Modes>>,
        groups: Option<Groups>,
    ) -> Result<(), TopicError> {
        let local = LocalPartitions::open(Reconciler::new(self, log, (tiering, modes), groups, None)).await?;
        self.journal.subscribe(self.local.get_or_init(|| Arc::new(local)));
        Ok(())
    }

    /// Whether all records of a topic were gone when the broker started, as when a topic that was not tiered
    /// is recovered from an object store.
    #[must_use]
    pub(crate) fn has_begun_anew(&self, topic: &str) -> bool {
        self.local.get().is_some_and(|local| local.begun_anew.contains(topic))
    }

    /// Fails if a topic has records in an object store, and the broker has none.
    pub(crate) fn check_store(&self) -> Result<(), TopicError> {
        let tiered = self.topics().into_iter().find(|it| it.settings.is_tiered() && !self.policy.has_store);
        tiered.map_or(Ok(()), |topic| Err(TopicError::NoStore(topic.name.to_string())))
    }

    /// The policy, with the cluster's values in place of this broker's, except for the topic defaults.
    pub(crate) fn current_policy(&self) -> TopicPolicy {
        let (own, journal) = (&self.policy, &self.journal);
        let topics = journal.get::<TopicDefaults>(terms::TOPICS);
        TopicPolicy {
            partitions_max: topics.map_or(own.partitions_max, |it| it.partitions_max),
            replication_factor: journal.get(terms::REPLICATION_FACTOR).unwrap_or(own.replication_factor),
            has_store: own.has_store && journal.get(terms::HAS_STORE).unwrap_or(true),
            ..own.clone()
        }
    }

    /// The topic of this name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.registry.topic(name)
    }

    /// The topic of this id.
    #[must_use]
    pub(crate) fn topic_by_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        self.registry.topic_by_id(id)
    }

    /// All topics, by name.
    #[must_use]
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        self.registry.topics()
    }

    /// The partitions of all topics together.
    pub(crate) fn partition_count(&self) -> usize {
        self.registry.read().partition_count()
    }

    /// The topics and partitions whose retention is held back, and why: on this broker's disk, or in the
    /// store if this broker leads them.
    #[must_use]
    pub fn retention_holds(&self) -> BTreeSet<(String, u32, RetentionHold)> {
        let mut holds = BTreeSet::new();
        for (replica, hold) in self.producers.retention_holds() {
            holds.extend(of_replica(replica.name()).map(|(topic, index, _)| (topic.to_owned(), index, hold)));
        }
        for topic in self.topics() {
            for partition in &topic.partitions {
                let (hold, index) = (partition.retention_hold_in_store(), partition.index.cast_unsigned());
                holds.extend(hold.map(|hold| (topic.name.to_string(), index, hold)));
            }
        }
        holds
    }

    /// `settings`, with the broker's defaults for what they do not set.
    pub(crate) fn with_defaults(&self, settings: Settings) -> Settings {
        settings.with_defaults(&self.registry.read().defaults)
    }
}
