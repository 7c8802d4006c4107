//! The broker's part of the commands for a data directory that is not in use.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use thalweg::internal::block_on;
use thalweg::{Engine, LeaderEpoch, Log, PartitionConfig};
use thalweg_cluster::image::{NodeId, PartitionKey};
use thalweg_cluster::node::{self, Founding, Member, Metadata, Record};
use thalweg_remote::internal::tier::catalog::Catalog;
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::modes::StorageMode;
use tokio::runtime::Builder;
use tokio::task::unconstrained;

use crate::catalog::{EPOCHS, KEYS, STORAGE, StorageRecord, TopicRecord, stored_defaults};
use crate::config::{BrokerConfig, ConfigError};
use crate::groups::add_topic_ids;
use crate::metadata::{Change, Found, Journal, JournalError, ProducerIds, partition_record_key, terms};
use crate::node::cluster::with_cluster_defaults;
use crate::node::defaults::refuse_new_repair;
use crate::node::restoring::refuse_node_backup;
use crate::node::{BrokerError, ClusterError, cluster_id, forgotten, open_engine};
use crate::partition::LeaderEpochs;
use crate::recovery::{
    DefaultsChange, STATED, StatedDefaults, coordinator_of, fence_after_restore, heal_metadata,
};
use crate::security::secret_if_missing;
use crate::settings::Settings;
use crate::tiering;
use crate::topology::{GROUP_PARTITIONS, GROUPS, GROUPS_PREFIX, shown};

/// Changes in one append.
const CHANGES_BYTES: usize = 512 << 10;

/// Makes a data directory the first node of a cluster, with all its topics, groups and users. It is created
/// if it does not exist. After a crash the call can be repeated. Returns the cluster's id.
///
/// # Errors
/// [`ClusterError`].
pub fn init(config: &BrokerConfig, member: Member) -> Result<String, ClusterError> {
    let engine = open_engine(config)?;
    refuse_node_backup(&engine, config)?;
    refuse_new_repair(config, &Metadata::read(&engine)?).map_err(BrokerError::from)?;
    check_deletions_are_uploaded(&engine, &config.engine.data_dir).map_err(BrokerError::from)?;
    heal_metadata(&engine, &config.engine.data_dir).map_err(BrokerError::from)?;
    fence_after_restore(&engine, &config.engine.data_dir).map_err(BrokerError::from)?;
    // The node states the other defaults when it starts.
    let defaults =
        StatedDefaults { topic_defaults: config.topic_defaults.clone(), ..StatedDefaults::default() };
    let id = found_cluster(&engine, config, &defaults, member, BTreeMap::new())?;
    close(engine).map(|()| id)
}

/// Writes the first metadata of a cluster, and returns its id. `cluster init` has no `seeds`.
pub(super) fn found_cluster(
    log: &Log,
    config: &BrokerConfig,
    configured: &StatedDefaults,
    member: Member,
    seeds: BTreeMap<NodeId, Member>,
) -> Result<String, ClusterError> {
    let metadata = Metadata::read(log)?;
    let mut values = Found::of(&metadata);
    let (id, new_id) = cluster_id(&mut values).map_err(BrokerError::from)?;
    let mut founding = Founding::begin_with_seeds(log, &config.engine.data_dir, config.node_id, &id, seeds)?;
    if log.partition(node::METADATA_NAME).is_err() {
        Journal::open(log).map_err(BrokerError::from)?;
    }
    let mut changes =
        Vec::from_iter(new_id.into_iter().chain(secret_if_missing(&mut values).map_err(BrokerError::from)?));
    // The keys in `terms` hold the settings that an earlier cluster agreed on, among them its topic defaults.
    // Store those, and each topic's retention, first: a call that is repeated after a crash needs them.
    let stated = StatedDefaults::stored(|key| metadata.get(key)).map(|stored| configured.or(&stored));
    changes.extend(stated.iter().map(|stated| Change::put(STATED, stated)));
    let defaults = stated.as_ref().unwrap_or(configured).topic_defaults.clone();
    let new_defaults = DefaultsChange::new(&metadata, &metadata, &defaults);
    let topics = values.read::<TopicRecord>(KEYS).map_err(BrokerError::from)?;
    let ids = HashMap::<_, _>::from_iter(topics.iter().map(|(name, topic)| (name.as_str(), topic.id)));
    add_topic_ids(&mut values, |name| ids.get(name).copied()).map_err(BrokerError::from)?;
    changes.extend(topics.into_iter().filter_map(|(name, topic)| new_defaults.keep_retention(&name, topic)));
    changes.extend(
        values.take_where(|key| key.starts_with(terms::ALL)).into_iter().map(|it| Change::delete(it.key)),
    );
    changes.extend(move_groups(log, &mut values).map_err(BrokerError::from)?);
    let partitions =
        partitions(&mut values, with_cluster_defaults(defaults), &mut founding).map_err(BrokerError::from)?;
    founding.finish(log, member, &partitions, changes.into_iter().map(Record::from).collect())?;
    Ok(id)
}

/// A single broker finds its partitions in the remote manifest by id, but a cluster finds them by name. It
/// would replace the records of a recreated topic by those of the deleted one.
fn check_deletions_are_uploaded(log: &Log, data_dir: &Path) -> Result<(), ConfigError> {
    let metadata = log.partition(node::METADATA_NAME).ok().and_then(|it| it.describe().wait());
    if node::is_node(data_dir) || !metadata.is_some_and(|info| info.config.tiered) {
        return Ok(());
    }
    let unreadable = |error| tracing::warn!(%error, "cannot read the local copy of the remote manifest");
    let Ok(catalog) = local_catalog(data_dir).map_err(unreadable) else { return Ok(()) };
    let mut stored = catalog.partitions.values().map(|entry| &entry.meta);
    let Some(deleted) = stored.find(|meta| log.partition(&meta.name).is_ok_and(|it| it.id() != meta.id))
    else {
        return Ok(());
    };
    let rule = format!(
        "has recreated {}, but the object store still has the deleted partition: run the broker for a minute \
         while the store responds, and then try again",
        deleted.name
    );
    Err(ConfigError::new("engine.data_dir", data_dir.display(), rule))
}

fn local_catalog(data_dir: &Path) -> Result<Catalog, Box<dyn std::error::Error>> {
    // The copy needs a runtime's blocking threads, and the caller may or may not be inside a runtime.
    let (copy, runtime) = (tiering::copy(data_dir)?, Builder::new_current_thread().build()?);
    let entered = runtime.enter();
    let catalog = block_on(unconstrained(read_catalog_root(&*copy)));
    drop(entered);
    runtime.shutdown_background();
    Ok(catalog?)
}

fn close(engine: Engine) -> Result<(), ClusterError> {
    Ok(engine.close().map_err(BrokerError::from)?)
}

/// Copies the groups and transactions to their partitions, and returns the changes that delete them from the
/// metadata log.
fn move_groups(log: &Log, values: &mut Found) -> Result<Vec<Change>, JournalError> {
    let all = values.take_where(|key| coordinator_of(key).is_some());
    for index in 0..GROUP_PARTITIONS {
        let name = format!("{GROUPS_PREFIX}{index}");
        let config = PartitionConfig::default().with_compact(true);
        let journal = Journal::on(log.partition(&name).or_else(|_| log.create(&name, config))?);
        let (mut some, mut bytes) = (Vec::new(), 0);
        for change in all.iter().filter(|it| coordinator_of(&it.key) == Some(index)) {
            let more = change.key.len() + change.value.as_ref().map_or(0, bytes::Bytes::len);
            if bytes + more > CHANGES_BYTES && bytes > 0 {
                journal.write_now(std::mem::take(&mut some))?;
                bytes = 0;
            }
            bytes += more;
            some.push(change.clone());
        }
        if !some.is_empty() {
            journal.write_now(some)?;
        }
    }
    Ok(all.into_iter().map(|change| Change::delete(change.key)).collect())
}

/// Every partition, with its minimum ISR and its leader epoch as a single broker.
fn partitions(
    values: &mut Found,
    file: Settings,
    founding: &mut Founding,
) -> Result<Vec<(PartitionKey, usize, LeaderEpoch)>, JournalError> {
    let defaults = Arc::new(stored_defaults(values, file)?);
    let epochs: HashMap<String, Vec<LeaderEpochs>> = values.take(EPOCHS)?.into_iter().collect();
    let mut all = Vec::from_iter(
        (0..GROUP_PARTITIONS as u32).map(|index| (PartitionKey::new(GROUPS, index), 2, LeaderEpoch(0))),
    );
    let storage: HashMap<String, StorageRecord> = values.take(STORAGE)?.into_iter().collect();
    for (_, topic) in values.take::<TopicRecord>(KEYS)? {
        let (id, partitions) = (topic.id, topic.partitions);
        for key in (0..partitions).map(|index| PartitionKey::new(id.as_u128(), index)) {
            if topic.location(storage.get(&partition_record_key("", key))).0 != StorageMode::Local {
                founding.set_external(key);
            }
        }
        let (min_isr, epochs) =
            (topic.settings.with_defaults(&defaults).min_isr(), epochs.get(&id.to_string()));
        all.extend((0..partitions).map(|index| {
            let epoch = epochs.and_then(|all| all.get(index as usize)).map_or(0, LeaderEpochs::current);
            (PartitionKey::new(id.as_u128(), index), min_isr, LeaderEpoch(epoch.cast_unsigned()))
        }));
    }
    Ok(all)
}

/// Rebuilds a lost quorum from this node's copy of the metadata log. Returns the members.
///
/// # Errors
/// [`ClusterError`].
pub fn recover_quorum(config: &BrokerConfig) -> Result<BTreeMap<NodeId, Member>, ClusterError> {
    recover_quorum_with_topics(config, &[])
}

/// As [`recover_quorum`], and restores topics that an earlier rebuild has made this node set aside.
///
/// # Errors
/// [`ClusterError`]. Nothing has changed if a topic cannot be restored.
pub fn recover_quorum_with_topics(
    config: &BrokerConfig,
    topics: &[String],
) -> Result<BTreeMap<NodeId, Member>, ClusterError> {
    let engine = open_engine(config)?;
    let restored = forgotten::records_of(&engine, topics)?;
    // The copy may lack the last blocks of producer ids that were given out.
    let leap = |metadata: &Metadata| {
        ProducerIds::leap(&mut Found::of(metadata)).map(Record::from).into_iter().chain(restored).collect()
    };
    let members = node::recover_quorum(&engine, &config.engine.data_dir, leap)?;
    close(engine).map(|()| members)
}

/// The keys and values of the metadata log of a node that is not running, without secrets.
///
/// # Errors
/// [`ClusterError`].
pub fn read_metadata(log: &Log) -> Result<Vec<(String, String)>, ClusterError> {
    Ok(shown(&Metadata::read(log)?))
}
