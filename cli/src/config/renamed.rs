//! Settings with two names. The tree of settings has the former one, as the Rust fields and released JSON do.
//! Users may write either, and are shown the current one.

use anyhow::ensure;
use serde_json::Value;

/// The innermost table, the current name and the former name.
const RENAMED: [(&str, &str, &str); 11] = [
    ("commit", "io_timeout_ms", "stuck_ms"),
    ("limits", "client_timeout_ms", "slow_ms"),
    ("limits", "responses_bytes_max", "answers_bytes_max"),
    ("requests", "backoff_max_ms", "pause_ms_max"),
    ("requests", "backoff_ms", "pause_ms"),
    ("requests", "timeout_ms", "answer_ms"),
    ("requests", "visibility_delay_ms", "settle_ms"),
    ("segment", "dedicated_bytes_min", "own_bytes_min"),
    ("tier", "gc_grace_ms", "linger_ms"),
    ("tls", "client_ca", "client_roots"),
    ("wal", "idle_marker_delay_us", "witness_after_us"),
];

/// The current and the former name of a setting in `table`. They are equal unless it was renamed.
pub(crate) fn names<'a>(table: &str, name: &'a str) -> (&'a str, &'a str) {
    let table = table.rsplit('.').next().unwrap_or(table);
    let row = RENAMED.iter().find(|row| row.0 == table && (row.1 == name || row.2 == name));
    row.map_or((name, name), |row| (row.1, row.2))
}

/// A key as users are shown it.
pub(super) fn current(key: &str) -> String {
    key.rsplit_once('.')
        .map_or_else(|| key.to_owned(), |(table, name)| format!("{table}.{}", names(table, name).0))
}

/// A key as the tree has it.
pub(super) fn former(key: &str) -> String {
    key.rsplit_once('.')
        .map_or_else(|| key.to_owned(), |(table, name)| format!("{table}.{}", names(table, name).1))
}

/// The error for a setting that one source gives under both names.
pub(super) fn conflict(key: &str) -> String {
    format!("`{}` is the former name of `{}`, and both are set: remove one", former(key), current(key))
}

/// Gives the settings inside `value`, such as an inline table, the names that the tree has.
pub(super) fn use_former_names(key: &str, value: &mut Value) -> anyhow::Result<()> {
    match value {
        Value::Object(fields) => {
            for (name, mut value) in std::mem::take(fields) {
                let below = format!("{key}.{name}");
                use_former_names(&below, &mut value)?;
                ensure!(fields.insert(names(key, &name).1.to_owned(), value).is_none(), conflict(&below));
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                use_former_names(&format!("{key}.{index}"), item)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// A copy of a tree that has each renamed setting under both names.
pub(super) fn with_both_names(table: &str, tree: &Value) -> Value {
    match tree {
        Value::Object(fields) => {
            let both = fields.iter().flat_map(|(name, value)| {
                let value = with_both_names(name, value);
                [(names(table, name).0, value.clone()), (name.as_str(), value)]
            });
            both.collect()
        }
        Value::Array(items) => items.iter().map(|item| with_both_names(table, item)).collect(),
        value => value.clone(),
    }
}
