//! The setting `backup_dir`. It is kept apart because `BrokerConfig` can't gain a field.

use std::path::PathBuf;

use anyhow::anyhow;
use serde::Deserialize;
use serde_json::json;

use crate::config::layers::Layers;
use crate::config::typed;

pub(super) const KEY: &str = "backup_dir";

/// A value is expanded as a path only under its key.
#[derive(Deserialize)]
struct Setting {
    backup_dir: Option<PathBuf>,
}

/// Removes the setting from the tree.
pub(super) fn take(layers: &mut Layers) -> anyhow::Result<Option<PathBuf>> {
    let given = layers.tree.as_object_mut().and_then(|tree| tree.remove(KEY));
    let dir = typed::deserialize(&json!({ KEY: given })).map(|setting: Setting| setting.backup_dir);
    dir.map_err(|(_, error)| anyhow!("{}: {KEY}: {error}", layers.place(KEY)))
}
