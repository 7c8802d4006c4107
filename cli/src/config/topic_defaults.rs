//! The table `topic_defaults`: broker-wide defaults for topic settings. Its keys are Kafka's topic settings
//! with underscores for dots, so that they work in the environment too.

use anyhow::anyhow;
use serde_json::Value;
use thalweg_broker::topics::{Settings, defaultable_settings};

use crate::config::layers::Layers;
use crate::values::topic_setting;

pub(super) const TABLE: &str = "topic_defaults";

/// The key of the default for a topic setting.
pub(super) fn key(setting: &str) -> String {
    format!("{TABLE}.{}", setting.replace('.', "_"))
}

/// The table with nothing set.
pub(super) fn unset() -> Value {
    Value::Object(defaultable_settings().map(|(name, _)| (name.replace('.', "_"), Value::Null)).collect())
}

/// Removes the table from the tree. Returns its settings, and the table as `config show` prints it.
pub(super) fn take(layers: &mut Layers) -> anyhow::Result<(Settings, Value)> {
    let (mut settings, mut shown) = (Settings::default(), unset());
    let given = match layers.tree.as_object_mut().and_then(|tree| tree.remove(TABLE)) {
        None => return Ok((settings, shown)),
        Some(Value::Object(given)) => given,
        Some(other) => return Err(anyhow!("{}: `{TABLE}` is a table, not {other}", layers.place(TABLE))),
    };
    for (field, value) in given.iter().filter(|(_, value)| !value.is_null() && *value != "") {
        let name = field.replace('_', ".");
        let refused = |why: String| anyhow!("{}: {}: {why}", layers.place(&key(&name)), key(&name));
        if shown.get(field).is_none() {
            return Err(refused("there is no such default".to_owned()));
        }
        let (_, plain) = topic_setting::parse(&format!("{name}={}", text(value))).map_err(refused)?;
        settings.set(&name, &plain).map_err(|error| refused(error.rule))?;
        shown[field] = plain.into();
    }
    Ok((settings, shown))
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
