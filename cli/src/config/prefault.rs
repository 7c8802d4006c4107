//! The setting `prefault_cache`. It is applied to the open log, as `io_policy` is.

use anyhow::anyhow;

use crate::config::layers::Layers;
use crate::config::typed;

pub(super) const KEY: &str = "prefault_cache";

/// Removes the setting from the tree.
pub(super) fn take(layers: &mut Layers) -> anyhow::Result<bool> {
    let given = layers.tree.as_object_mut().and_then(|tree| tree.remove(KEY));
    let is_on = given.map_or(Ok(false), |given| typed::deserialize(&given));
    is_on.map_err(|(_, error)| anyhow!("{}: {KEY}: {error}", layers.place(KEY)))
}
