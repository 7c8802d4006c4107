//! The table `maintenance`. It is kept apart because `Config` can't gain a field.

use anyhow::anyhow;
use serde_json::Value;
use thalweg::MaintenanceConfig;

use crate::config::layers::Layers;
use crate::config::typed;

pub(super) const TABLE: &str = "maintenance";

/// The table as `config show` prints it.
pub(super) fn shown(config: MaintenanceConfig) -> Value {
    serde_json::to_value(config).expect("settings are a tree")
}

/// Removes the table from the tree.
pub(super) fn take(layers: &mut Layers) -> anyhow::Result<MaintenanceConfig> {
    let given = layers.tree.as_object_mut().and_then(|tree| tree.remove(TABLE));
    let config = given.map_or(Ok(MaintenanceConfig::default()), |given| typed::deserialize(&given));
    let config = config.map_err(|(key, error)| {
        anyhow!("{}: {TABLE}.{key}: {error}", layers.place(&format!("{TABLE}.{key}")))
    })?;
    config.validate().map_err(|error| anyhow!("{}: {error}", layers.place(error.key)))?;
    Ok(config)
}
