//! Which settings there are, and which one was meant.

use std::path::PathBuf;

use serde_json::Value;
use thalweg_broker::config::{BrokerConfig, FirstUser, TlsConfig};
use thalweg_cluster::config::PeerTlsConfig;

use crate::config::kafka::{self, Equivalent};
use crate::config::{env, layout, renamed, topic_defaults};

/// A mistyped key is recognised if at most one letter in this many is wrong.
const WRONG_LETTERS: usize = 3;

/// The tree of all settings, with a value of the right kind for each.
pub(super) struct Keys(Value);

impl Keys {
    /// The broker's keys. Optional tables are filled in here, or their keys would be missing.
    pub(super) fn broker() -> Keys {
        let file = || PathBuf::from("file");
        let text = || Some("text".to_owned());
        let mut config = BrokerConfig::default();
        let (listener, cluster) = (&mut config.listeners[0], &mut config.cluster);
        listener.tls = Some(TlsConfig { certificate: file(), key: file(), client_ca: Some(file()) });
        (listener.advertised, listener.name) = (text(), text());
        (cluster.name, cluster.rack, cluster.advertised_host) = (text(), text(), text());
        cluster.tls = Some(PeerTlsConfig::default());
        config.security.first_user = Some(FirstUser { name: "name".to_owned(), password_file: file() });
        let mut tree = layout::tree(&config);
        tree[topic_defaults::TABLE] = topic_defaults::unset();
        Keys(tree)
    }

    /// The engine's keys, without `engine.` before them.
    pub(super) fn engine() -> Keys {
        Keys(serde_json::to_value(thalweg::Config::default()).expect("settings are a tree"))
    }

    /// A value of the kind that belongs to a key: null where any may. None if there is no such key.
    pub(super) fn example(&self, key: &str) -> Option<&Value> {
        key.split('.').try_fold(&self.0, |tree, name| match tree {
            Value::Object(fields) => fields.get(name),
            // All elements are alike.
            Value::Array(elements) => elements.first().filter(|_| name.parse::<usize>().is_ok()),
            // Its type decides when everything is there.
            Value::Null => Some(tree),
            _ => None,
        })
    }

    /// The current key of a setting, if `key` is a former one.
    pub(super) fn renamed(&self, key: &str) -> Option<String> {
        renamed::current(key).filter(|current| self.example(current).is_some())
    }

    /// What to set instead of a key that does not exist. With `as_variable`, it also names the variable.
    pub(super) fn hint(&self, wrong: &str, as_variable: bool) -> String {
        let name = |key: &str| match as_variable {
            true => format!("`{key}` ({})", env::variable(key)),
            false => format!("`{key}`"),
        };
        if let Some(current) = self.renamed(wrong) {
            return format!("it is now named {}", name(&current));
        }
        if let Some((_, reason)) = renamed::REMOVED.iter().find(|(key, _)| *key == wrong) {
            return format!("remove it: {reason}");
        }
        match (kafka::equivalent(wrong), self.nearest(wrong)) {
            (Some(Equivalent::Setting(key)), _) => format!("that is Kafka's name; use {}", name(key)),
            (Some(Equivalent::Topic(key)), _) => {
                format!("that is Kafka's name; use {}", name(&topic_defaults::key(key)))
            }
            (Some(Equivalent::Nothing(reason)), None) => format!("remove this Kafka setting: {reason}"),
            (_, Some(nearest)) if nearest == wrong => format!("write {nearest} without quotes around it"),
            (_, Some(nearest)) => format!("did you mean {}?", name(&nearest)),
            (None, None) => "`thalweg config show` lists all settings".to_owned(),
        }
    }

    /// The key that is most like a wrong one, if any is.
    fn nearest(&self, wrong: &str) -> Option<String> {
        nearest(self.names(), wrong, WRONG_LETTERS)
    }

    /// The same among the keys of single values, and stricter: `wrong` may not be meant for this program.
    pub(super) fn nearest_value(&self, wrong: &str) -> Option<String> {
        let mut keys = self.names();
        keys.retain(|key| self.example(key).is_some_and(|example| !example.is_object()));
        nearest(keys, wrong, 2 * WRONG_LETTERS)
    }

    fn names(&self) -> Vec<String> {
        let mut all = Vec::new();
        names(&self.0, "", &mut all);
        all
    }
}

/// Ignores case and separators. The first parts of a key, such as `engine`, may be missing.
fn nearest(keys: Vec<String>, wrong: &str, letters_per_mistake: usize) -> Option<String> {
    let plain = |key: &str| key.to_lowercase().replace(['.', '_', '-'], "");
    let wrong = plain(wrong);
    let mistakes_max = wrong.len() / letters_per_mistake;
    // Every command checks its environment with this, and most keys fail by their length alone.
    let mistakes = |ending: String| match ending.chars().count().abs_diff(wrong.chars().count()) {
        difference if difference > mistakes_max => usize::MAX,
        _ => strsim::damerau_levenshtein(&ending, &wrong),
    };
    let distance = |key: &str| {
        let endings = std::iter::successors(Some(key), |key| key.split_once('.').map(|(_, rest)| rest));
        endings.map(plain).map(mistakes).zip(0..).min().unwrap_or((usize::MAX, 0))
    };
    let nearest = keys.into_iter().min_by_key(|key| distance(key))?;
    (distance(&nearest).0 <= mistakes_max).then_some(nearest)
}

fn names(tree: &Value, path: &str, found: &mut Vec<String>) {
    let mut below = |name: &str, value: &Value| {
        let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        found.push(path.clone());
        names(value, &path, found);
    };
    match tree {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| below(name, value)),
        Value::Array(elements) => elements.iter().take(1).for_each(|value| below("0", value)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_that_was_meant_is_found() {
        let keys = Keys::broker();
        let nearest = |wrong| keys.nearest(wrong);
        assert_eq!(nearest("limits.connection_max").as_deref(), Some("limits.connections_max"));
        assert_eq!(nearest("wal.file_bytes").as_deref(), Some("engine.wal.file_bytes"));
        assert_eq!(nearest("listeners.0.adress").as_deref(), Some("listeners.0.address"));
        assert_eq!(nearest("colour"), None);
    }

    #[test]
    fn keys_lead_through_lists_and_what_is_unset_by_default() {
        let keys = Keys::broker();
        assert!(keys.example("listeners.3.tls.client_ca").is_some_and(Value::is_string));
        assert_eq!(keys.example("listeners.first.tls"), None);
        assert_eq!(keys.example("engine.shards"), Some(&Value::Null));
        assert_eq!(keys.example("node_id.x"), None);
    }
}
