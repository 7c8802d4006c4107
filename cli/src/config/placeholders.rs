//! `${NAME}` in the settings that differ between the nodes of a cluster, so that all can share one file.

use std::ffi::OsString;

use anyhow::{Context, anyhow, bail};
use serde_json::Value;

use crate::config::layers::{Layers, Source};

/// Other settings, such as user names and URLs, may contain `${` as ordinary text.
const KEYS: [&str; 5] = ["node_id", "listeners", "admin", "cluster", "engine"];
const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";

type Variables = [(OsString, OsString)];

pub(super) fn expand(layers: &mut Layers, variables: &Variables) -> anyhow::Result<()> {
    // Released configurations have no seeds, and keep their meaning.
    if *layers.source("cluster.seeds") == Source::Default || layers.tree["cluster"]["seeds"].is_null() {
        return Ok(());
    }
    for key in KEYS {
        let expanded = layers.tree.get_mut(key).map_or(Ok(()), |value| walk(key, value, variables));
        expanded.map_err(|(key, error)| anyhow!("{}: {key}: {error:#}", layers.place(&key)))?;
    }
    Ok(())
}

/// An error has the key of the value that is wrong.
fn walk(key: &str, value: &mut Value, variables: &Variables) -> Result<(), (String, anyhow::Error)> {
    match value {
        Value::Object(fields) => {
            fields.iter_mut().try_for_each(|(name, value)| walk(&format!("{key}.{name}"), value, variables))
        }
        Value::Array(items) => {
            (0..).zip(items).try_for_each(|(at, value)| walk(&format!("{key}.{at}"), value, variables))
        }
        Value::String(text) => {
            *text = substitute(text, variables).map_err(|error| (key.to_owned(), error))?;
            Ok(())
        }
        _ => Ok(()),
    }
}

fn substitute(text: &str, variables: &Variables) -> anyhow::Result<String> {
    let mut parts = text.split("${");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}').with_context(|| format!("{text:?} lacks a closing brace"))?;
        result.extend([value_of(name, variables)?.as_str(), rest]);
    }
    Ok(result)
}

fn value_of(name: &str, variables: &Variables) -> anyhow::Result<String> {
    if let Some((_, value)) = variables.iter().find(|(key, _)| key == name) {
        return Ok(value.to_str().with_context(|| format!("{name} is not valid UTF-8"))?.to_owned());
    }
    match name {
        "HOSTNAME" => Ok(std::fs::read_to_string(HOST_NAME_FILE).context(HOST_NAME_FILE)?.trim().to_owned()),
        "ORDINAL" => {
            let host = value_of("HOSTNAME", variables)?;
            let label = host.split('.').next().unwrap_or_default();
            match label.rsplit(|it: char| !it.is_ascii_digit()).next().map(str::parse::<u64>) {
                Some(Ok(number)) => Ok(number.to_string()),
                _ => bail!("the host name {host:?} does not end in a number: set the variable ORDINAL"),
            }
        }
        _ => bail!("the environment variable {name:?} is not set"),
    }
}
