//! The settings for tokens and certificates. They are kept apart because `SecurityConfig` can't gain a field.

use anyhow::anyhow;
use serde_json::{Map, Value};
use thalweg_broker::security::AuthenticationConfig;

use crate::config::layers::Layers;
use crate::config::typed;

const TABLE: &str = "security";

fn fields(config: &AuthenticationConfig) -> Map<String, Value> {
    serde_json::to_value(config).and_then(serde_json::from_value).expect("settings are a table")
}

/// Adds the settings to the tree.
pub(super) fn put(tree: &mut Value, config: &AuthenticationConfig) {
    for (name, value) in fields(config) {
        tree[TABLE][name] = value;
    }
}

/// Removes the settings from the tree.
pub(super) fn take(layers: &mut Layers) -> anyhow::Result<AuthenticationConfig> {
    let names = fields(&AuthenticationConfig::default());
    let given = names.keys().filter_map(|name| layers.tree[TABLE].as_object_mut()?.remove_entry(name));
    let given = Value::Object(given.collect());
    let config: AuthenticationConfig = typed::deserialize(&given).map_err(|(key, error)| {
        anyhow!("{}: {TABLE}.{key}: {error}", layers.place(&format!("{TABLE}.{key}")))
    })?;
    config.validate().map_err(|error| anyhow!("{}: {error}", layers.place(&error.key)))?;
    Ok(config)
}
