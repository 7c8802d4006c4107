//! Settings and metrics by name, so that a new one changes no struct that programs have compiled in.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thalweg::PartitionConfig;
use thalweg::config::PartitionSettings;
use thalweg::internal::stating;

use crate::status::{Failure, Status};

/// The current and the former name of each renamed setting.
const RENAMED: [(&str, &str); 3] = [
    ("commit.io_timeout_ms", "commit.stuck_ms"),
    ("segment.dedicated_bytes_min", "segment.own_bytes_min"),
    ("wal.idle_marker_delay_us", "wal.witness_after_us"),
];

fn to_tree(value: &impl Serialize) -> Result<Value, Failure> {
    serde_json::to_value(value).map_err(|error| Failure::new(Status::Internal, error))
}

/// Applies `settings`, such as `wal.file_bytes=4194304 threads.pin=false`, to `config`.
pub fn apply<T: Serialize + DeserializeOwned>(mut config: T, settings: &str) -> Result<T, Failure> {
    for setting in settings.split_whitespace() {
        // A misplaced URL may have a credential.
        let shown = setting.split_once("://").map_or(setting, |(before, _)| before);
        let invalid = |reason: &str| Failure::new(Status::Invalid, format!("{shown}: {reason}"));
        let (name, value) = setting.split_once('=').ok_or_else(|| invalid("expected NAME=VALUE"))?;
        if let Some((current, _)) = RENAMED.iter().find(|(_, former)| *former == name) {
            return Err(invalid(&format!("this setting is now named {current}")));
        }
        if name.ends_with("backlog_age_max_ms") {
            return Err(invalid(
                "remove this former setting: only tier.backlog_bytes_max limits the upload backlog",
            ));
        }
        let mut tree = to_tree(&config)?;
        let field = name.split('.').try_fold(&mut tree, |tree, part| tree.get_mut(part));
        let field = field.filter(|field| !field.is_object() && name != "data_dir");
        *field.ok_or_else(|| invalid("there is no such setting"))? =
            serde_json::from_str(value).unwrap_or_else(|_| value.into());
        config = serde_json::from_value(tree).map_err(|error| invalid(&error.to_string()))?;
    }
    Ok(config)
}

/// A partition's settings, which state exactly what `settings` names. `shard=N` chooses its shard.
pub fn of_partition(settings: &str) -> Result<PartitionConfig, Failure> {
    let mut values = PartitionSettings::default();
    let mut names = Vec::new();
    let mut shard = None;
    for setting in settings.split_whitespace() {
        let (name, value) = setting.split_once('=').unzip();
        if name == Some("shard") {
            let invalid = || Failure::new(Status::Invalid, "shard: expected a number from 0");
            shard = Some(value.and_then(|value| value.parse().ok()).ok_or_else(invalid)?);
        } else {
            values = apply(values, setting)?;
            names.extend(name);
        }
    }
    let config = stating(&values, &names);
    Ok(shard.map_or(config, |shard| config.with_shard(shard)))
}

/// The fields of `value`, with names as [`apply`] takes them.
pub fn flatten(value: &impl Serialize) -> Result<Vec<(String, Value)>, Failure> {
    fn leaves(name: String, tree: Value) -> Vec<(String, Value)> {
        let Value::Object(fields) = tree else { return vec![(name, tree)] };
        let dot = if name.is_empty() { "" } else { "." };
        fields.into_iter().flat_map(|(field, tree)| leaves(format!("{name}{dot}{field}"), tree)).collect()
    }
    Ok(leaves(String::new(), to_tree(value)?))
}
