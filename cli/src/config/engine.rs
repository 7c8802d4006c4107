//! The engine's settings, for the commands that open a data directory themselves.
//!
//! They come from the same places as the broker's. The file may be a broker's, with the engine's settings
//! below `engine`, or the engine's own, with them at the top.

use anyhow::anyhow;
use thalweg::Config;
use thalweg::config::AUTO;
use thalweg::internal::auto::Auto;
use thalweg::internal::{ClockGuard, with_clock, with_format_version};
use thalweg_broker::batch::KafkaRecords;
use thalweg_broker::config::{BATCH_BYTES_DEFAULT, BrokerConfig};

use crate::config::file::File;
use crate::config::keys::Keys;
use crate::config::layers::{Layers, Source};
use crate::config::{env, layout, stored};
use crate::global::Global;

/// The tail cache of a command, unless the configuration says otherwise. Below the usual limit on
/// locked memory, 8 MiB, and an import runs within a tenth of its speed with the engine's default.
const COMMAND_CACHE_BYTES: u64 = 8 << 20;

/// Gives an `auto` tail cache the size that a command needs.
pub(crate) fn use_small_cache(config: &mut Config) {
    if config.cache.bytes == AUTO {
        config.cache.bytes = config.cache_bytes_min().max(COMMAND_CACHE_BYTES);
    }
}

/// The settings with which a command opens the data directory, or creates it.
pub(crate) fn for_data_dir(global: &Global) -> anyhow::Result<Config> {
    let (mut config, mut layers) = load(global)?;
    stored::adopt(&mut config, &mut layers, "");
    use_small_cache(&mut config);
    // An open log is also compacted, and the directory may be a broker's.
    config.opaque = Some(KafkaRecords::of_broker());
    if thalweg_cluster::node::is_node(&config.data_dir) {
        // No peer confirms the time, so nothing expires.
        config = with_clock(config, Some(ClockGuard::shared()));
        // As the node itself does, so that it can still be rolled back.
        config = with_format_version(config, thalweg::internal::wire::REPLICA_VERSION);
    }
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

/// Whether the user has left a setting to the host.
pub(crate) fn is_auto(global: &Global, key: &str) -> anyhow::Result<bool> {
    Ok(load(global)?.1.is_auto(key))
}

fn load(global: &Global) -> anyhow::Result<(Config, Layers)> {
    let mut is_for_broker = false;
    let mut layers = Layers::new(Keys::engine(), serde_json::to_value(Config::default())?);
    if let Some(path) = &global.config {
        let file = File::read(path)?;
        is_for_broker = file.is_for_broker();
        if is_for_broker {
            let mut broker = Layers::new(Keys::broker(), layout::tree(&BrokerConfig::default()));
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
    let mut config: Config = layers.deserialize(&layers.tree)?;
    if let Some(data_dir) = &global.data_dir {
        config.data_dir.clone_from(data_dir);
    }
    if is_for_broker && config.limits.batch_bytes_max == u32::AUTO {
        config.limits.batch_bytes_max = BATCH_BYTES_DEFAULT;
    }
    Ok((config, layers))
}

fn validated(config: Config, layers: &Layers) -> anyhow::Result<Config> {
    config.validate().map_err(|error| anyhow!("{}: {error}", layers.place(error.key)))?;
    Ok(config)
}
