//! Starts a broker that has no disk. Its topics are diskless, and its metadata is in the object store too.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use thalweg::internal::ClockGuard;
use thalweg_remote::internal::modes::{Storage, Table};
use thalweg_remote::modes::{StorageMode, WalError};
use thalweg_remote::store::{ObjectStore, RetryingStore};

use crate::catalog::modes::Modes;
use crate::catalog::{TopicError, TopicPolicy};
use crate::clock::now_ms;
use crate::config::{BrokerConfig, ConfigError};
use crate::log_format::engine_config;
use crate::metadata::{Journal, PARTITION};
use crate::node::{BrokerError, Deployment, Parts, Ports, Running, blocking, fitted, single, timekeeping};
use crate::partition::ProducerStates;
use crate::services::Broker;
use crate::settings::MODE;
use crate::tiering::{STATELESS, has_manifest, has_stateless_broker, open_raw_store, storage_config};

fn refused(config: &BrokerConfig, rule: impl ToString) -> BrokerError {
    ConfigError::new("store.url", config.store.url.as_deref().unwrap_or_default(), rule.to_string()).into()
}

/// It would otherwise start without topics beside the data of another broker.
async fn check_store(config: &BrokerConfig, store: Arc<dyn ObjectStore>) -> Result<(), BrokerError> {
    let store = RetryingStore::new(store, config.store.requests.clone()).map_err(|it| refused(config, it))?;
    let listed = tokio::try_join!(has_stateless_broker(&store), has_manifest(&store));
    let (own, other) = listed.map_err(|error| refused(config, error))?;
    if other && !own {
        let rule = "belongs to a broker with a data directory: give the stateless broker its own bucket or \
            prefix, or run `thalweg recover`";
        return Err(refused(config, rule));
    }
    Ok(())
}

pub(super) fn start(config: BrokerConfig) -> BoxFuture<'static, Result<Running, BrokerError>> {
    Box::pin(start_broker(config))
}

async fn start_broker(config: BrokerConfig) -> Result<Running, BrokerError> {
    let mut config = fitted(config, Deployment::Stateless)?;
    let store = open_raw_store(&config)?;
    let store = store.ok_or_else(|| refused(&config, "must be set for a stateless broker"))?;
    let defaults = &mut config.topic_defaults;
    if defaults.is_given(MODE) && defaults.mode() != StorageMode::Diskless {
        let rule = "must be diskless on a stateless broker";
        return Err(ConfigError::new("topic_defaults.storage_mode", defaults.mode(), rule).into());
    }
    defaults.set(MODE, StorageMode::Diskless.name()).map_err(TopicError::from)?;
    let ports = Ports::bind(&config).await?;
    check_store(&config, store.clone()).await?;
    let started_ms = now_ms();
    let guard = ClockGuard::shared();
    let like = engine_config(&config, Some(guard.clone()));
    let engine = blocking(move || Ok(Storage::open_memory_engine(&like)?)).await?;
    engine.set_io_policy(config.engine.io_policy);
    let mut storage = storage_config(&config, store, &engine);
    (storage.folders[1], storage.memory) = (STATELESS.to_owned(), Some(engine.log().clone()));
    let modes = Modes::new(Storage::new(storage), None);
    let table = Table::open(&modes.storage, PARTITION).await;
    let table = table.map_err(|error| refused(&config, format!("cannot load the metadata: {error}")))?;
    let policy = TopicPolicy { has_disk: false, ..TopicPolicy::of(&config, config.topic_defaults.clone()) };
    let (log, (metadata, mut found)) = (engine.log().clone(), Journal::of_table(table));
    timekeeping::recall(&guard, &modes.storage, (&metadata, &mut found), started_ms);
    let producers = ProducerStates::open(&log).await;
    let parts = Parts { config, policy, log, metadata, producers, tiering: None, modes: Some(modes) };
    Ok(Running::new(single::open(parts, found).await?, engine, ports, None))
}

/// Resolves when another stateless broker has taken over from this one.
pub(super) async fn fenced(broker: &Broker) -> BrokerError {
    let Some(modes) = broker.modes.as_ref().filter(|_| broker.is_stateless()) else {
        return std::future::pending().await;
    };
    modes.storage.fenced(StorageMode::Diskless).await;
    refused(&broker.config, format!("{}; this broker has stopped", WalError::Fenced))
}
