//! Layers of settings, with the source of each value.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use anyhow::{Context, anyhow, bail};
use serde::de::DeserializeOwned;
use serde_json::Value;
use thalweg::internal::auto;

use crate::config::keys::Keys;
use crate::config::{layout, typed};
use crate::terminal::errors::{Hint, WithHint};

/// Where a value is from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// It was not set.
    Default,
    /// It was not set, and follows from the existing data directory.
    DataDir,
    /// A line of a file, counted from 1.
    File { path: PathBuf, line: usize, column: usize },
    /// A variable of the environment.
    Environment(String),
    /// An argument.
    Argument(&'static str),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => f.write_str("default"),
            Source::DataDir => f.write_str("data directory"),
            Source::File { path, line, column } => write!(f, "{}:{line}:{column}", path.display()),
            Source::Environment(name) => f.write_str(name),
            Source::Argument(name) => f.write_str(name),
        }
    }
}

/// A tree of settings, and where those that are no defaults are from.
pub(super) struct Layers {
    pub(super) keys: Keys,
    pub(super) tree: Value,
    sources: BTreeMap<String, Source>,
    /// Where tables and lists stand whose values have sources of their own, or are defaults.
    places: BTreeMap<String, Source>,
}

impl Layers {
    /// The defaults alone.
    pub(super) fn new(keys: Keys, defaults: Value) -> Layers {
        Layers { keys, tree: defaults, sources: BTreeMap::new(), places: BTreeMap::new() }
    }

    /// The part of a broker's settings that belongs to the engine.
    pub(super) fn into_engine(self) -> Layers {
        let below = |all: BTreeMap<String, Source>| {
            let all = all.into_iter();
            all.filter_map(|(key, source)| Some((layout::engine_key(&key)?.to_owned(), source))).collect()
        };
        let (sources, places) = (below(self.sources), below(self.places));
        Layers { keys: Keys::engine(), tree: layout::fields(self.tree)["engine"].take(), sources, places }
    }

    /// The settings in `fields`, with their types. An error names the source of the value that is wrong.
    pub(super) fn deserialize<T: DeserializeOwned>(&self, fields: &Value) -> anyhow::Result<T> {
        typed::deserialize(fields).map_err(|(path, error)| {
            let key = dotted(layout::key(&path));
            anyhow!("{}: {key}: {error}", self.place(&key))
        })
    }

    /// Records the source of a value that was derived after deserializing.
    pub(super) fn note(&mut self, key: &str, source: Source) {
        self.sources.insert(key.to_owned(), source);
    }

    /// Where a value is from: it was given itself, or all of what it is in.
    pub(super) fn source(&self, key: &str) -> &Source {
        around(key).find_map(|key| self.sources.get(key)).unwrap_or(&Source::Default)
    }

    /// Whether a setting is omitted, or given as `auto`.
    pub(super) fn is_auto(&self, key: &str) -> bool {
        let value = self.tree.pointer(&format!("/{}", key.replace('.', "/")));
        let is_word = |text: &str| text.trim().eq_ignore_ascii_case(auto::WORD);
        *self.source(key) == Source::Default || value.is_none_or(|it| it.as_str().is_some_and(is_word))
    }

    /// Where to look for what is wrong with a value: there, or in the table that lacks it.
    pub(super) fn place(&self, key: &str) -> &Source {
        let place = |key: &str| self.sources.get(key).or_else(|| self.places.get(key));
        around(key).find_map(place).unwrap_or(&Source::Default)
    }

    /// Notes where a table stands.
    pub(super) fn stands(&mut self, key: &str, source: Source) {
        self.places.insert(key.to_owned(), source);
    }

    /// Refuses a key that is none, with the one that was meant.
    pub(super) fn unknown(&self, key: &str, source: &Source) -> anyhow::Error {
        let hint = self.keys.hint(key, matches!(source, Source::Environment(_)));
        anyhow!("{source}: there is no setting `{key}`").context(Hint(hint))
    }

    /// Makes a list as long as what is given for it; its elements begin as defaults.
    pub(super) fn resize(&mut self, key: &str, len: usize, source: Source) -> anyhow::Result<()> {
        let list = Value::Array(vec![self.element(key); len]);
        self.sources.retain(|given, _| !given.strip_prefix(key).is_some_and(|rest| rest.starts_with('.')));
        self.put(key, list, source.clone())?;
        self.sources.remove(key);
        self.stands(key, source);
        Ok(())
    }

    /// Lays a value over what is there.
    pub(super) fn put(&mut self, key: &str, value: Value, source: Source) -> anyhow::Result<()> {
        if key == "listeners" && value.is_string() {
            let hint = self.keys.hint(key, matches!(source, Source::Environment(_)));
            return Err(anyhow!("{source}: `listeners` is a list of tables, not {value}")).hint(hint);
        }
        let added = self.element(key.split('.').next().unwrap_or_default());
        let mut place = &mut self.tree;
        for name in key.split('.') {
            if place.is_null() {
                *place = Value::Object(serde_json::Map::new());
            }
            place = match place {
                Value::Object(fields) => fields.entry(name).or_insert(Value::Null),
                Value::Array(elements) => {
                    let index: usize = name.parse().with_context(|| format!("{source}: {key}"))?;
                    if index == elements.len() {
                        elements.push(added.clone());
                    }
                    let len = elements.len();
                    match elements.get_mut(index) {
                        Some(element) => element,
                        None => {
                            bail!("{source}: {key}: the list has {len} entries, so the next is number {len}")
                        }
                    }
                }
                _ => bail!("{source}: {key}: `{name}` is not inside a table"),
            };
        }
        *place = value;
        self.sources.insert(key.to_owned(), source);
        Ok(())
    }

    /// Lays a value over what is there that was written without its type, as in the environment.
    pub(super) fn put_text(&mut self, key: &str, text: &str, source: Source) -> anyhow::Result<()> {
        let Some(example) = self.keys.example(key) else { return Err(self.unknown(key, &source)) };
        let text = text.trim();
        let value = structured(text).filter(|value| value.is_string() || !example.is_string());
        self.put(key, value.unwrap_or_else(|| text.into()), source)
    }

    /// What a new element of a list is before anything is said about it.
    fn element(&self, key: &str) -> Value {
        let defaults = serde_json::to_value(thalweg_broker::config::BrokerConfig::default());
        let list = defaults.ok().and_then(|defaults| defaults.get(key)?.get(0).cloned());
        list.unwrap_or(Value::Null)
    }
}

/// A key, then those of what it is in, outwards.
fn around(key: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(key), |key| key.rsplit_once('.').map(|(outer, _)| outer))
}

/// `listeners[0].address` as the key that sets it.
pub(super) fn dotted(path: &str) -> String {
    path.replace('[', ".").replace(']', "")
}

/// Goes through all values; what has values below it is none.
pub(crate) fn leaves(tree: &Value, path: &str, found: &mut impl FnMut(&str, &Value)) {
    let below = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    match tree {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| leaves(value, &below(name), found)),
        Value::Array(elements) if tree.get(0).is_some_and(Value::is_object) => {
            elements
                .iter()
                .enumerate()
                .for_each(|(index, value)| leaves(value, &below(&index.to_string()), found));
        }
        _ => found(path, tree),
    }
}

/// A list, table or quoted string in TOML's syntax. Other text is parsed once its type is known.
fn structured(text: &str) -> Option<Value> {
    let mut table: serde_json::Map<String, Value> = toml::from_str(&format!("value = {text}")).ok()?;
    table.remove("value").filter(|_| table.is_empty() && text.starts_with(['[', '{', '"', '\'']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_quoted_strings_are_read_as_toml() {
        assert_eq!(structured("[\"a\"]"), Some(vec!["a"].into()));
        assert_eq!(structured("\"a b\""), Some("a b".into()));
        assert_eq!(["1_000", "User:a", "[::1]:1", "\"a\"\nother = 2"].map(structured), [const { None }; 4]);
    }
}
