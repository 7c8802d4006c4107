//! The engine's settings, for the commands that open a data directory themselves.
//!
//! They come from the same places as the broker's. The file may be a broker's, with the engine's settings
//! below `engine`, or the engine's own, with them at the top.

use anyhow::anyhow;
use thalweg::Config;
use thalweg_broker::batch::KafkaRecords;
use thalweg_broker::config::BrokerConfig;

use crate::config::file::File;
use crate::config::keys::Keys;
use crate::config::layers::{Layers, Source, leaves};
use crate::config::{env, stored};
use crate::global::Global;

/// The tail cache of a command, unless the configuration says otherwise. Below the usual limit on
/// locked memory, 8 MiB, and an import runs within a tenth of its speed with the engine's default.
const COMMAND_CACHE_BYTES: u64 = 8 << 20;

/// The settings with which a command opens the data directory, or creates it.
pub(crate) fn for_data_dir(global: &Global) -> anyhow::Result<Config> {
    let (mut config, mut layers) = load(global)?;
    stored::adopt(&mut config, &mut layers, "");
    let mut given = Vec::new();
    leaves(&layers.tree, "", &mut |key, _| {
        if !matches!(layers.source(key), Source::Default | Source::DataDir) {
            given.push(key.to_owned());
        }
    });
    thalweg::config::memory::set_given(given);
    if *layers.source("cache.bytes") == Source::Default {
        config.cache.bytes = config.cache_bytes_min().max(COMMAND_CACHE_BYTES);
    }
    // An open log is also compacted, and the directory may be a broker's.
    let mut format = KafkaRecords::of_broker();
    if thalweg_cluster::node::is_node(&config.data_dir) {
        // No peer confirms the time, so nothing expires.
        format = format.with_clock(thalweg::Clock::with_reference(0));
        // As the node itself does, so that it can still be rolled back.
        config.format_version = thalweg::wire::REPLICA_VERSION;
    }
    config.opaque = Some(format);
    validated(config, &layers)
}

/// The settings for a benchmark, which creates directories of its own.
pub(crate) fn for_benchmark(global: &Global) -> anyhow::Result<Config> {
    let (config, layers) = load(global)?;
    validated(config, &layers)
}

/// The settings as the user gave them, not validated.
pub(crate) fn as_given(global: &Global) -> anyhow::Result<Config> {
    Ok(load(global)?.0)
}

fn load(global: &Global) -> anyhow::Result<(Config, Layers)> {
    let mut layers = Layers::new(Keys::engine(), serde_json::to_value(Config::default())?);
    if let Some(path) = &global.config {
        let file = File::read(path)?;
        if file.is_for_broker() {
            let mut broker = Layers::new(Keys::broker(), serde_json::to_value(BrokerConfig::default())?);
            file.apply(&mut broker)?;
            layers = broker.into_engine();
        } else {
            file.apply(&mut layers)?;
        }
    }
    env::apply_to_engine(&mut layers, &std::env::vars_os().collect::<Vec<_>>())?;
    if global.data_dir.is_some() {
        // Replaced below, where it need not be UTF-8.
        layers.put("data_dir", "".into(), Source::Argument("--data-dir"))?;
    }
    let mut config: Config = layers.deserialize()?;
    if let Some(data_dir) = &global.data_dir {
        config.data_dir.clone_from(data_dir);
    }
    Ok((config, layers))
}

fn validated(config: Config, layers: &Layers) -> anyhow::Result<Config> {
    config.validate().map_err(|error| anyhow!("{}: {error}", layers.place(error.key)))?;
    Ok(config)
}
