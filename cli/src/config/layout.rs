//! Where a broker's keys differ from the fields of its settings.
//!
//! Four of the engine's settings stand at the top of a broker's file, as they do in the engine's own.

use serde_json::Value;
use thalweg_broker::config::BrokerConfig;

const AT_TOP: [&str; 4] = ["io_policy", "maintenance", "prefault_cache", "prepare_log"];

fn is_at_top(engine_key: &str) -> bool {
    AT_TOP.iter().any(|name| engine_key.split('.').next() == Some(name))
}

/// The settings by their keys.
pub(super) fn tree(config: &BrokerConfig) -> Value {
    let mut tree = serde_json::to_value(config).expect("settings are a tree");
    for name in AT_TOP {
        let moved = tree["engine"].as_object_mut().and_then(|engine| engine.shift_remove(name));
        tree[name] = moved.expect("the engine has this setting");
    }
    tree
}

/// Undoes [`tree`], so that the settings can be deserialized.
pub(super) fn fields(mut tree: Value) -> Value {
    for name in AT_TOP {
        let moved = tree.as_object_mut().and_then(|top| top.shift_remove(name));
        if let Some((engine, moved)) = tree["engine"].as_object_mut().zip(moved) {
            engine.insert(name.to_owned(), moved);
        }
    }
    tree
}

/// The key of a field, from its path.
pub(super) fn key(path: &str) -> &str {
    path.strip_prefix("engine.").filter(|key| is_at_top(key)).unwrap_or(path)
}

/// The engine's own key for one of the broker's, if it is a setting of the engine.
pub(super) fn engine_key(key: &str) -> Option<&str> {
    if is_at_top(key) { Some(key) } else { key.strip_prefix("engine.") }
}
