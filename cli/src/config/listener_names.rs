//! The setting `listeners.N.name`. It is kept apart because `ListenerConfig` can't gain a field.

use anyhow::anyhow;
use serde_json::Value;

use crate::config::layers::Layers;
use crate::config::typed;

const KEY: &str = "name";

/// Adds the names to the tree.
pub(super) fn put(tree: &mut Value, names: &[Option<String>]) {
    for (index, name) in names.iter().enumerate() {
        tree["listeners"][index][KEY] = name.clone().into();
    }
}

/// Removes the names from the tree.
pub(super) fn take(layers: &mut Layers) -> anyhow::Result<Vec<Option<String>>> {
    let listeners = layers.tree["listeners"].as_array_mut().into_iter().flatten();
    let given = Vec::from_iter(listeners.map(|it| it.as_object_mut()?.remove(KEY)));
    let parse = |(index, name): (usize, Option<Value>)| {
        let key = format!("listeners.{index}.{KEY}");
        let name = typed::deserialize(&name.unwrap_or_default());
        name.map_err(|(_, error)| anyhow!("{}: {key}: {error}", layers.place(&key)))
    };
    given.into_iter().enumerate().map(parse).collect()
}
