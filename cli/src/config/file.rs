//! Settings from a TOML file, each with its line.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use serde_json::Value;
use thalweg_remote::internal::text_file::{self, TextFile};
use toml::de::{DeTable, DeValue};

use crate::config::kafka;
use crate::config::keys::Keys;
use crate::config::layers::{Layers, Source};
use crate::terminal::errors::Hint;

/// A configuration file that is valid TOML.
pub(super) struct File {
    path: PathBuf,
    text: String,
    is_lossy: bool,
    values: Value,
}

impl File {
    /// Reads and parses a file.
    pub(super) fn read(path: &Path) -> anyhow::Result<File> {
        let TextFile { text, is_lossy, .. } = text_file::read(path)
            .with_context(|| format!("cannot read the configuration file {}", path.display()))?;
        let mut file = File { path: path.to_owned(), text, is_lossy, values: Value::Null };
        file.values = toml::from_str(&file.text).map_err(|error| file.syntax_error(&error))?;
        Ok(file)
    }

    /// Whether it has a setting that only a broker has. Otherwise it is the engine's own file.
    pub(super) fn is_for_broker(&self) -> bool {
        let (broker, engine) = (Keys::broker(), Keys::engine());
        let only_broker = |key: &str| broker.example(key).is_some() && engine.example(key).is_none();
        self.values.as_object().into_iter().flatten().any(|(name, value)| {
            // Both have a table `limits`.
            let mut below = value.as_object().into_iter().flatten();
            only_broker(name) || below.any(|(inner, _)| only_broker(&format!("{name}.{inner}")))
        })
    }

    /// Applies its settings on top of `layers`.
    pub(super) fn apply(&self, layers: &mut Layers) -> anyhow::Result<()> {
        let places = DeTable::parse(&self.text).map_err(|error| self.syntax_error(&error))?;
        self.table(layers, "", places.get_ref(), &self.values)
    }

    fn source(&self, span: Range<usize>) -> Source {
        let before = self.text.get(..span.start).unwrap_or(&self.text);
        let line_start = before.rfind('\n').map_or(0, |end| end + 1);
        let line = before.matches('\n').count() + 1;
        let column = before[line_start..].chars().count() + 1;
        Source::File { path: self.path.clone(), line, column }
    }

    fn syntax_error(&self, error: &toml::de::Error) -> anyhow::Error {
        let source = self.source(error.span().unwrap_or_default());
        let Source::File { line, .. } = source else { unreachable!("a span is in the file") };
        let line = self.text.lines().nth(line - 1).unwrap_or_default().trim();
        // The line is not repeated: it may have a password, or be part of a key.
        let error = anyhow!("{source}: invalid TOML: {}", error.message().trim_end());
        match syntax_hint(line) {
            Some(hint) => error.context(Hint(hint)),
            None => error,
        }
    }

    fn table(
        &self,
        layers: &mut Layers,
        above: &str,
        table: &DeTable<'_>,
        values: &Value,
    ) -> anyhow::Result<()> {
        for (name, place) in table {
            let source = self.source(name.span());
            let name = name.get_ref().as_ref();
            let key = if above.is_empty() { name.to_owned() } else { format!("{above}.{name}") };
            let value = values.get(name).cloned().unwrap_or_default();
            // A key with a dot in it would be taken for two.
            let Some(example) = layers.keys.example(&key).filter(|_| !name.contains('.')) else {
                return Err(layers.unknown(&first_value(key, &value), &source));
            };
            match place.get_ref() {
                DeValue::Table(table) if example.is_object() => {
                    layers.stands(&key, source);
                    self.table(layers, &key, table, &value)?;
                }
                DeValue::Array(elements) if example.get(0).is_some_and(Value::is_object) => {
                    layers.resize(&key, elements.len(), source)?;
                    for (index, element) in elements.iter().enumerate() {
                        let (key, source) = (format!("{key}.{index}"), self.source(element.span()));
                        match element.get_ref() {
                            DeValue::Table(table) => self.table(layers, &key, table, &value[index])?,
                            _ => layers.put(&key, value[index].clone(), source)?,
                        }
                    }
                }
                // As written: `1.000` may be a thousand, and as a float it would be 1.
                DeValue::Float(_) => layers.put(&key, self.text[place.span()].into(), source)?,
                _ => {
                    // In a comment, characters of another encoding do no harm.
                    ensure!(
                        !(self.is_lossy && value.to_string().contains(char::REPLACEMENT_CHARACTER)),
                        "{source}: the value of {key} is not valid UTF-8: save the file as UTF-8"
                    );
                    layers.put(&key, value, source)?;
                }
            }
        }
        Ok(())
    }
}

/// The whole key of the first value at or below `key`: to TOML, `num.partitions = 3` is a table `num`.
fn first_value(key: String, value: &Value) -> String {
    match value.as_object().and_then(|fields| fields.iter().next()) {
        Some((name, value)) => first_value(format!("{key}.{name}"), value),
        None => key,
    }
}

/// How to correct the usual mistakes in a line that is not TOML.
fn syntax_hint(line: &str) -> Option<String> {
    if line.contains(['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']) {
        return Some("replace the typographic quotes with straight ones (\")".to_owned());
    }
    if line.contains(['\u{a0}', '\u{200b}', '\u{feff}']) {
        return Some("the line has a non-breaking or invisible space: type it again".to_owned());
    }
    let (key, value) = line.split_once('=')?;
    let (key, value) = (key.trim(), value.split('#').next()?.trim());
    if kafka::equivalent(key).is_some() && (key.contains('.') || key == "listeners") {
        return Some(Keys::broker().hint(key, false));
    }
    let is_bare = !value.is_empty() && !value.starts_with(['"', '\'', '[', '{']);
    let is_invalid = toml::from_str::<Value>(&format!("value = {value}")).is_err();
    // Any value but a duration or a size may be a secret.
    let is_quantity = key.contains("_bytes") || key.ends_with("_ms") || key.ends_with("_us");
    let example = if is_quantity { format!(": {key} = {value:?}") } else { String::new() };
    (is_bare && is_invalid).then(|| format!("put the value in quotes{example}"))
}
