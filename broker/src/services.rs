//! The broker: an open engine, what is known of topics and groups, and everybody who talks to it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg::{Engine, Log};
use thalweg_remote::modes::StorageMode;
use tokio::sync::{Mutex, Semaphore};
use uuid::Uuid;

use crate::catalog::{Catalog, TopicError};
use crate::config::{BrokerConfig, engine_config};
use crate::groups::{Groups, group_of_key};
use crate::metadata::{Change, Found, Journal, JournalError, ProducerIds};
use crate::metrics::Metrics;
use crate::modes::Modes;
use crate::node::BrokerError;
use crate::quotas::Quotas;
use crate::security::Security;
use crate::settings::{MODE, Settings, SettingsError};
use crate::tiering::History;
use crate::topology::Cluster;
use crate::transactions::Transactions;
use crate::transport::outgoing::Outgoing;

pub(crate) const NO_STORE: &str = "needs an object store, and the broker has none: set store.url";
/// The cluster's id in the metadata log.
const CLUSTER: &str = "cluster";

/// What every connection shares.
pub struct Broker {
    /// Its settings.
    pub config: BrokerConfig,
    /// Given once, when the data directory was made.
    pub cluster_id: String,
    /// The engine's log.
    pub log: Log,
    /// Topics.
    pub topics: Catalog,
    /// Where topics with `remote.storage.enable` go, if anywhere.
    pub history: Option<Arc<History>>,
    /// Consumer groups.
    pub groups: Groups,
    /// Users and access lists.
    pub security: Arc<Security>,
    /// Numbers for idempotent producers.
    pub producer_ids: ProducerIds,
    /// What it counts.
    pub metrics: Arc<Metrics>,
    /// Leave to keep requests in memory, one permit a byte.
    pub(crate) request_memory: Arc<Semaphore>,
    /// Memory for records on their way to clients.
    pub(crate) outgoing: Outgoing,
    /// Memory for all other answers. These wait for it, and must not wait for consumers that take their time.
    pub(crate) answers: Outgoing,
    /// Permits to validate a batch on a blocking thread, which may take `RECORDS_BYTES_MAX` of memory.
    pub(crate) validators: Arc<Semaphore>,
    /// Held by who asks shards how large partitions are, and keeps what they said until they have said all.
    pub(crate) measuring: Mutex<()>,
    /// Hybrid and diskless topics. None without an object store.
    pub(crate) modes: Option<Arc<Modes>>,
    pub(crate) transactions: Transactions,
    pub(crate) quotas: Arc<Quotas>,
    /// None on a single broker.
    pub(crate) cluster: Option<Cluster>,
}

/// What a single broker and a node of a cluster each set up in their own way.
pub(crate) struct Parts {
    pub cluster_id: String,
    pub topics: Catalog,
    pub history: Option<Arc<History>>,
    pub modes: Option<Arc<Modes>>,
    pub groups: Groups,
    pub security: Arc<Security>,
    pub quotas: Arc<Quotas>,
    pub producer_ids: ProducerIds,
    pub transactions: Transactions,
    pub cluster: Option<Cluster>,
}

#[derive(Serialize, Deserialize)]
struct ClusterRecord {
    id: String,
}

impl Broker {
    pub(crate) fn open(
        config: BrokerConfig,
        defaults: Settings,
        log: &Log,
        (journal, mut found): (Journal, Found),
        history: Option<Arc<History>>,
        modes: Option<Arc<Modes>>,
    ) -> Result<Broker, BrokerError> {
        let (cluster_id, new_id) = cluster_id(&mut found)?;
        tokio::runtime::Handle::current().block_on(journal.write(new_id.into_iter().collect()))?;
        let topics = Catalog::open_with(
            log,
            journal.clone(),
            &mut found,
            config.topics.partitions_max,
            defaults,
            modes.clone(),
        )?;
        let topics = topics.with_history(history.clone())?;
        topics.add_offsets_topic(log, found.has_key(|key| group_of_key(key).is_some()))?;
        let groups = Groups::open(journal.clone(), &mut found, config.groups)?;
        let clearing =
            groups.forget_gone(|topic| topics.readable(topic).is_some() && !topics.has_begun_anew(topic));
        tokio::runtime::Handle::current().block_on(clearing);
        let opening = Security::open(&config.security, journal.clone(), &mut found);
        let security = tokio::runtime::Handle::current().block_on(opening)?;
        let transactions = Transactions::open(journal.clone(), &mut found)?;
        let quotas = Quotas::open(journal.clone(), &mut found)?;
        let producer_ids = ProducerIds::open(journal, &mut found)?;
        if let Some(key) = found.left() {
            let reason = "unknown to this version".to_owned();
            return Err(JournalError::Malformed { key: key.to_owned(), reason }.into());
        }
        let parts = Parts {
            cluster_id,
            topics,
            history,
            modes,
            groups,
            security,
            quotas,
            producer_ids,
            transactions,
            cluster: None,
        };
        Ok(Broker::new(config, log, parts))
    }

    pub(crate) fn new(config: BrokerConfig, log: &Log, parts: Parts) -> Broker {
        let Parts {
            cluster_id,
            topics,
            history,
            modes,
            groups,
            security,
            quotas,
            producer_ids,
            transactions,
            cluster,
        } = parts;
        groups.use_topics(topics.directory());
        let memory = usize::try_from(config.limits.requests_bytes_max).unwrap_or(usize::MAX);
        let request_memory = Arc::new(Semaphore::new(memory.min(Semaphore::MAX_PERMITS)));
        let answers_bytes = config.limits.answers_bytes_max / 4;
        let outgoing = Outgoing::new(config.limits.answers_bytes_max - answers_bytes);
        // However little it is, one answer goes at a time.
        let answers = Outgoing::new(answers_bytes.max(1));
        let log = log.clone();
        Broker {
            config,
            cluster_id,
            log,
            topics,
            history,
            groups,
            security,
            producer_ids,
            metrics: Arc::default(),
            request_memory,
            outgoing,
            answers,
            validators: Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))),
            measuring: Mutex::default(),
            modes,
            transactions,
            quotas,
            cluster,
        }
    }

    /// Whether the engine below can do what a topic's settings ask for.
    ///
    /// # Errors
    /// [`SettingsError`].
    pub fn check_settings(&self, settings: &Settings) -> Result<(), SettingsError> {
        let refuse_mode = |rule| Err(SettingsError::new(MODE, settings.mode().name(), rule));
        if settings.commits_to_store() && self.modes.is_none() {
            return refuse_mode(NO_STORE);
        } else if self.is_stateless() && settings.has_own(MODE) && settings.mode() != StorageMode::Diskless {
            return refuse_mode("must be diskless: the broker is stateless, and has no disk");
        } else if settings.is_tiered() && self.modes.is_none() {
            return Err(SettingsError {
                key: "remote.storage.enable".into(),
                value: "true".into(),
                rule: "must be false: the broker has no object store; set store.url to add one".into(),
            });
        }
        check_message_size(&self.config, settings)
    }

    /// The settings that a new topic gets, if it can have them.
    pub(crate) fn settings_of_new_topic(&self, given: Settings) -> Result<Settings, SettingsError> {
        let settings = self.topics.with_defaults(given).for_new_topic()?;
        if self.is_stateless() && settings.compacts() {
            let rule = "a compacted topic needs a disk, and the broker is stateless";
            return Err(SettingsError::new("cleanup.policy", settings.value("cleanup.policy"), rule));
        }
        self.check_settings(&settings).and(settings.check_together()).map(|()| settings)
    }

    /// Deletes a topic, and all that is kept for it.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn delete_topic(&self, name: &str) -> Result<(), TopicError> {
        self.topics.delete(name).await?;
        if !self.groups.forget_topic(name).await {
            tracing::warn!(
                topic = name,
                "could not remove the committed offsets of a deleted topic; the next startup removes them"
            );
        }
        Ok(())
    }

    /// Snapshots the state of idempotent producers where that is due, or `everywhere`.
    pub(crate) async fn note_producers(&self, everywhere: bool) -> Result<(), String> {
        match &self.cluster {
            Some(cluster) => {
                cluster.note_producers(&self.topics, everywhere).await.map_err(|it| it.to_string())
            }
            None => self.topics.note_producers(everywhere).await.map_err(|error| error.to_string()),
        }
    }
}

/// Whether the engine takes batches of the `max.message.bytes` that `settings` ask for.
pub(crate) fn check_message_size(config: &BrokerConfig, settings: &Settings) -> Result<(), SettingsError> {
    // The engine has a header of its own in front of each batch.
    let most = config.engine.limits.batch_bytes_max.saturating_sub(128);
    let wanted = settings.batch_bytes_max();
    if wanted <= most || !settings.is_given("max.message.bytes") {
        return Ok(());
    }
    let rule = format!(
        "must be at most {most} on this broker: a batch must fit engine.limits.batch_bytes_max, a WAL file \
         (engine.wal.file_bytes) and a sixth of engine.cache.bytes"
    );
    Err(SettingsError::new("max.message.bytes", &wanted.to_string(), rule))
}

/// The cluster's id, and if that is new the change that stores it.
pub(crate) fn cluster_id(found: &mut Found) -> Result<(String, Option<Change>), JournalError> {
    let known: Vec<(String, ClusterRecord)> = found.take(CLUSTER)?;
    if let Some((_, cluster)) = known.into_iter().next() {
        return Ok((cluster.id, None));
    }
    let id = Uuid::new_v4().simple().to_string();
    Ok((id.clone(), Some(Change::put(CLUSTER, &ClusterRecord { id }))))
}

pub(crate) fn open_engine(config: &BrokerConfig) -> Result<Engine, BrokerError> {
    Ok(Engine::open(engine_config(config))?)
}
