//! `thalweg config show`: the settings as a TOML file that says where each value is from.

use std::io::Write;
use std::process::ExitCode;

use clap::Subcommand;
use serde::Serialize;
use serde_json::Value;
use thalweg_remote::internal::redact;

use crate::config::layers::leaves;
use crate::config::{ConfigArgs, Effective, load};
use crate::global::Global;
use crate::terminal::escape::{escaped, write_json_line};
use crate::terminal::output::Out;

/// The commands under `thalweg config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print every setting that `thalweg serve` would use, with its source
    Show(ConfigArgs),
}

impl ConfigCommand {
    pub(crate) fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        match self {
            ConfigCommand::Show(args) => show(global, &args),
        }
    }
}

/// For `--json`.
#[derive(Serialize)]
struct JsonSettings<'a> {
    config: &'a Value,
    sources: serde_json::Map<String, Value>,
}

/// Prints the settings that `thalweg serve` would run with.
fn show(global: &Global, args: &ConfigArgs) -> anyhow::Result<ExitCode> {
    let effective = load(global, args)?;
    let (mut out, config) = (Out::new()?, &without_secrets("", effective.tree()));
    if global.json {
        let mut sources = serde_json::Map::new();
        leaves(config, "", &mut |key, _| {
            sources.insert(key.to_owned(), effective.source(key).to_string().into());
        });
        out.json(&JsonSettings { config, sources })?;
    } else {
        out.write_all(toml(&effective, config).as_bytes())?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn without_secrets(key: &str, value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields.iter().map(|(key, it)| (key, without_secrets(key, it))).collect(),
        Value::Array(items) => items.iter().map(|it| without_secrets(key, it)).collect(),
        Value::String(text) => redact::setting(key, text).into(),
        other => other.clone(),
    }
}

/// The settings as TOML, which read again gives the same, except for hidden secrets.
fn toml(effective: &Effective, config: &Value) -> String {
    let mut text = String::new();
    section(effective, config, "", "", &mut text);
    text
}

/// A value on one line, without control characters. JSON's scalars are valid TOML.
fn toml_value(value: &Value) -> String {
    if let Value::Array(items) = value {
        return format!("[{}]", items.iter().map(toml_value).collect::<Vec<_>>().join(", "));
    }
    let mut json = Vec::new();
    write_json_line(&mut json, value).expect("a value can be written to memory");
    String::from_utf8_lossy(json.trim_ascii_end()).into_owned()
}

/// Writes one table: its own values, then the tables in it. `key` is where it is in the tree, `header` its
/// name in TOML, which does not count the elements of lists.
fn section(effective: &Effective, table: &Value, key: &str, header: &str, text: &mut String) {
    let join =
        |above: &str, name: &str| if above.is_empty() { name.to_owned() } else { format!("{above}.{name}") };
    let fields = table.as_object().into_iter().flatten();
    let (tables, values): (Vec<_>, Vec<_>) =
        fields.partition(|(_, value)| value.is_object() || value.get(0).is_some_and(Value::is_object));
    let lines = values.iter().map(|(name, value)| {
        let line = match value {
            Value::Null => format!("# {name} is unset"), // TOML has no null
            value => format!("{name} = {}", toml_value(value)),
        };
        (line, effective.source(&join(key, name)))
    });
    let lines: Vec<_> = lines.collect();
    let width = lines.iter().map(|(line, _)| line.chars().count()).max().unwrap_or(0);
    for (line, source) in lines {
        text.push_str(&format!("{line:<width$}  # {}\n", escaped(&source.to_string())));
    }
    for (name, value) in tables {
        let (key, header) = (join(key, name), join(header, name));
        let Value::Array(elements) = value else {
            text.push_str(&format!("\n[{header}]\n"));
            section(effective, value, &key, &header, text);
            continue;
        };
        for (index, element) in elements.iter().enumerate() {
            text.push_str(&format!("\n[[{header}]]\n"));
            section(effective, element, &join(&key, &index.to_string()), &header, text);
        }
    }
}
