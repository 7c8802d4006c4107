//! The engine's settings, for the commands that open a data directory themselves.

use std::fs;
use std::path::Path;

use anyhow::{Context, anyhow};
use thalweg::{Config, OpaqueFormat};
use thalweg_broker::batch::KafkaRecords;

use crate::Global;
use crate::config::load::engine_in;

/// The tail cache of a command, unless the configuration says otherwise. Below the usual limit on
/// locked memory, 8 MiB, and an import runs within a tenth of its speed with the engine's default.
const COMMAND_CACHE_BYTES: u64 = 8 << 20;

/// The settings: defaults, overlaid by the configuration file, overlaid by the command line.
pub(crate) fn for_data_dir(global: &Global) -> anyhow::Result<Config> {
    let (mut config, cache_is_set) = match &global.config {
        Some(path) => read_config(path)?,
        None => (Config::default(), false),
    };
    if !cache_is_set {
        config.cache.bytes = config.cache_bytes_min().max(COMMAND_CACHE_BYTES);
    }
    if let Some(data_dir) = &global.data_dir {
        config.data_dir.clone_from(data_dir);
    }
    // What is open is also compacted, and the directory may be a broker's.
    config.opaque = Some(OpaqueFormat::new(KafkaRecords));
    config.validate().map_err(|error| match &global.config {
        Some(path) => anyhow!(error).context(format!("configuration {}", path.display())),
        None => anyhow!(error),
    })?;
    Ok(config)
}

/// The settings of a file, the engine's or a broker's, and whether `cache.bytes` is among them.
pub(crate) fn read_config(path: &Path) -> anyhow::Result<(Config, bool)> {
    let what = || format!("configuration {}", path.display());
    let words = |error: toml::de::Error| anyhow!("{}", error.to_string().trim_end());
    let text = fs::read_to_string(path).with_context(what)?;
    let table: toml::Table = toml::from_str(&text).map_err(words).with_context(what)?;
    if let Some(found) = engine_in(path, &table).with_context(what)? {
        return Ok(found);
    }
    let config = toml::from_str(&text).map_err(words).with_context(what)?;
    let cache_is_set = table.get("cache").is_some_and(|cache| cache.get("bytes").is_some());
    Ok((config, cache_is_set))
}
