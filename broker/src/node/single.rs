//! Starts a single broker, which is its own controller and leads every partition.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use thalweg::internal::LogExt;
use thalweg_cluster::node::is_node;
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::store::ObjectStore;

use crate::catalog::TopicPolicy;
use crate::catalog::modes::Modes;
use crate::config::{BrokerConfig, ConfigError};
use crate::groups::group_of_key;
use crate::metadata::{Found, Journal, JournalError};
use crate::node::defaults::Recalled;
use crate::node::health::priority_on_single_broker;
use crate::node::restoring::refuse_node_backup;
use crate::node::{
    BrokerError, Deployment, Parts, Ports, Running, blocking, cluster_id, fitted, open_engine,
};
use crate::partition::ProducerStates;
use crate::recovery::{fence_after_restore, heal_metadata};
use crate::security::SecurityError;
use crate::services::Broker;
use crate::tiering::{History, HistoryError, MetadataUploads, check_start, open_raw_store};
use crate::topology::Single;

/// A `store` takes the place of `store.url`.
pub(super) fn start(
    config: BrokerConfig,
    store: Option<Arc<dyn ObjectStore>>,
) -> BoxFuture<'static, Result<Running, BrokerError>> {
    Box::pin(start_broker(config, store))
}

async fn start_broker(
    config: BrokerConfig,
    store: Option<Arc<dyn ObjectStore>>,
) -> Result<Running, BrokerError> {
    let config = fitted(config, Deployment::Single)?;
    if is_node(&config.engine.data_dir) {
        let rule = "belongs to a cluster, and cannot be served by a single broker";
        return Err(ConfigError::new("engine.data_dir", config.engine.data_dir.display(), rule).into());
    }
    let ports = Ports::bind(&config).await?;
    let opening = blocking(move || {
        let engine = open_engine(&config)?;
        refuse_node_backup(&engine, &config)?;
        engine.reserve_space(priority_on_single_broker);
        heal_metadata(&engine, &config.engine.data_dir)?;
        fence_after_restore(&engine, &config.engine.data_dir)?;
        Ok((config, engine))
    });
    let (config, engine) = opening.await?;
    check_start(&config, store.clone()).await?;
    let store = if store.is_some() { store } else { open_raw_store(&config).map_err(HistoryError::from)? };
    let producers = ProducerStates::open(&engine).await;
    let tiering = History::start_on(&engine, &config, store).await?;
    let modes = tiering.as_ref().map(|tiering| {
        Modes::new(tiering.storage(&config, &engine, None), Some(MetadataUploads::new(&engine, tiering)))
    });
    let (policy, log) = (TopicPolicy::of(&config, config.topic_defaults.clone()), engine.log().clone());
    let (metadata, found) = Journal::load(&log).await?;
    let broker = open(Parts { config, policy, log, metadata, producers, tiering, modes }, found).await?;
    Ok(Running::new(broker, engine, ports, None))
}

/// Loads all of the metadata log, and only then changes anything.
pub(super) async fn open(mut parts: Parts, mut found: Found) -> Result<Arc<Broker>, BrokerError> {
    let (node_id, (id, new_id)) = (parts.config.node_id, cluster_id(&mut found)?);
    let has_groups = found.has_key(|key| group_of_key(key).is_some());
    let recalled = Box::pin(Recalled::new(&mut parts, &mut found)).await?;
    let broker = parts.assemble(id, Arc::new(Single(node_id)), 1, &mut found)?;
    let Broker { log, metadata, topics, groups, history: tiering, modes, .. } = &*broker;
    metadata.set_node_id(node_id);
    topics.check_store()?;
    topics.add_offsets_topic(log, has_groups).await?;
    broker.transactions.load(0, metadata.clone(), &mut found)?;
    groups.load(0, metadata.clone(), &mut found)?;
    if let Some(key) = found.left() {
        let reason = "unknown to this version".to_owned();
        return Err(JournalError::Malformed { key: key.to_owned(), reason }.into());
    }
    recalled.store(metadata, new_id).await?;
    topics.lead_all(log, tiering.clone(), modes.clone(), Some(groups.clone())).await?;
    broker.monitor.check_clock(log);
    groups.forget_gone(|topic| topics.readable(topic).is_some() && !topics.has_begun_anew(topic)).await;
    broker.security.initialize(SecurityError::from).await?;
    if let Some(modes) = modes {
        let is_store_down = tiering.as_ref().is_some_and(|it| it.tier().started_offline());
        modes.start_single(&topics.topics(), is_store_down).await;
    }
    Ok(broker)
}
