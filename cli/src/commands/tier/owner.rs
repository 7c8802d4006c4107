//! Opens the closed data directory that owns a store.

use std::path::Path;
use std::sync::Arc;

use anyhow::anyhow;
use thalweg::internal::auto::Auto;
use thalweg::{Config, Engine};
use thalweg_broker::config::{BATCH_BYTES_DEFAULT, BrokerConfig};
use thalweg_cluster::node::{METADATA_NAME, is_node};
use thalweg_remote::internal::tier::catalog::Catalog;
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::TierConfig;

use crate::global::Global;
use crate::open;
use crate::terminal::errors::WithHint;

/// A data directory's local copy of the remote manifest.
pub(crate) fn copy_in(data_dir: &Path) -> anyhow::Result<Arc<dyn ObjectStore>> {
    Ok(thalweg_broker::history::copy(data_dir)?)
}

/// Whether the directory is a program's, which records its store. A broker's store is in its settings.
pub(super) fn is_program(engine: &Engine, data_dir: &Path) -> bool {
    engine.partition(METADATA_NAME).is_err() && !is_node(data_dir)
}

/// A program's directory with the store that the command has opened at `url`.
pub(crate) fn attachment(
    data_dir: &Path,
    url: &str,
    store: Arc<dyn ObjectStore>,
) -> anyhow::Result<Attachment> {
    Ok(Attachment { store, ..Attachment::new(data_dir, url, TierConfig::default())? })
}

/// The engine's settings, with room for a broker's topics: they have longer names and larger batches.
pub(crate) fn broker_config(global: &Global) -> anyhow::Result<Config> {
    let (mut config, broker) = (open::config(global)?, BrokerConfig::default().engine.limits);
    let limits = &mut config.limits;
    limits.name_bytes_max = limits.name_bytes_max.max(broker.name_bytes_max);
    limits.batch_bytes_max = limits.batch_bytes_max.explicit().unwrap_or(0).max(BATCH_BYTES_DEFAULT);
    Ok(config)
}

/// Opens the data directory, if it owns the tiered storage of `catalog`.
pub(super) fn open(
    global: &Global,
    store: &dyn ObjectStore,
    catalog: &Catalog,
) -> anyhow::Result<(Engine, Arc<dyn ObjectStore>)> {
    let config = open::config(global)?;
    let data_dir = config.data_dir.clone();
    let engine = open_as_owner(config, open::open_existing, store, catalog)?;
    thalweg_broker::history::heal_metadata(&engine, &data_dir)?;
    Ok((engine, copy_in(&data_dir)?))
}

/// Opens the data directory with `open`, if it owns the tiered storage of `catalog`.
pub(super) fn open_as_owner(
    config: Config,
    open: fn(Config) -> anyhow::Result<Engine>,
    store: &dyn ObjectStore,
    catalog: &Catalog,
) -> anyhow::Result<Engine> {
    let data_dir = config.data_dir.clone();
    // Even a cluster's first node holds only some of the partitions, and would take the others for deleted.
    anyhow::ensure!(
        !is_node(&data_dir),
        "{} belongs to a cluster, whose controller maintains the store",
        data_dir.display()
    );
    let engine = open(config)?;
    if engine.log().identity() != catalog.owner {
        let (data_dir, store, owner) = (data_dir.display(), store.url(), catalog.owner);
        return Err(anyhow!("{store} belongs to log {owner:032x}, not to the log in {data_dir}"))
            .hint("give that log's --data-dir, or rebuild it from the store with `thalweg recover`");
    }
    Ok(engine)
}
