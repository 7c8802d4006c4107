//! Checks the defaults and ranges in `docs/reference/settings.md` against the library and the broker.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use thalweg::{Config, MaintenanceConfig};
use thalweg_broker::config::{BrokerConfig, FirstUser, ListenerConfig, TlsConfig};
use thalweg_broker::groups::ConsumerGroupsConfig;
use thalweg_broker::security::AuthenticationConfig;
use thalweg_broker::transactions::TransactionsConfig;

/// The settings that are outside `BrokerConfig` and this test's other types, by the start of their keys.
const KEPT_APART: [&str; 5] = ["cluster.", "io_policy", "prefault_cache", "prepare_log", "backup_dir"];

/// A row of a table.
#[derive(Clone)]
struct Row {
    default: String,
    range: String,
}

/// What one program can be told.
struct Settings {
    rows: BTreeMap<String, Row>,
    defaults: BTreeMap<String, Value>,
    tree: Value,
    /// The first setting of a tree that can't be; an error if its type does not hold it.
    wrong: fn(Value) -> serde_json::Result<Option<String>>,
}

fn rows(text: &str) -> BTreeMap<String, Row> {
    let rows = text.lines().filter(|line| line.starts_with("| `"));
    let row = |line: &str| {
        let cells: Vec<String> = line.split('|').map(|cell| cell.trim().replace('`', "")).collect();
        assert_eq!(cells.len(), 6, "{line}");
        // A long duration is repeated in a larger unit: `600000` (10 min).
        let default = cells[2].split(" (").next().unwrap_or_default().to_owned();
        (cells[1].clone(), Row { default, range: cells[3].clone() })
    };
    rows.map(row).collect()
}

/// The settings of a tree, by their paths.
fn leaves(path: &str, tree: &Value, found: &mut BTreeMap<String, Value>) {
    let mut below = |name: &str, value: &Value| {
        let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        leaves(&path, value, found);
    };
    match tree {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| below(name, value)),
        Value::Array(tables) if tree.get(0).is_some_and(Value::is_object) => {
            tables.iter().enumerate().for_each(|(index, table)| below(&index.to_string(), table));
        }
        _ => drop(found.insert(path.to_owned(), tree.clone())),
    }
}

pub(crate) fn pointer(key: &str) -> String {
    format!("/{}", key.replace('.', "/"))
}

fn engine(rows: BTreeMap<String, Row>) -> Settings {
    let tree = serde_json::to_value(Config::default()).expect("it is a tree");
    let mut defaults = BTreeMap::new();
    leaves("", &tree, &mut defaults);
    let wrong = |tree| {
        let config: Config = serde_json::from_value(tree)?;
        Ok(config.validate().err().map(|error| error.key.to_owned()))
    };
    Settings { rows, defaults, tree, wrong }
}

/// The broker's own, and the engine's where the broker has another default.
fn broker(rows: BTreeMap<String, Row>, engine: &Settings) -> Settings {
    let file = || "file".into();
    let tls = TlsConfig { certificate: file(), key: file(), client_roots: Some(file()) };
    let listener = ListenerConfig { tls: Some(tls), ..ListenerConfig::default() };
    let mut all = BrokerConfig { listeners: vec![listener], ..BrokerConfig::default() };
    all.security.first_user = Some(FirstUser { name: "admin".into(), password_file: file() });
    let mut defaults = BTreeMap::new();
    leaves("", &serde_json::to_value(all).expect("it is a tree"), &mut defaults);
    defaults.insert("listeners.0.name".to_owned(), Value::Null);
    let mut tree = serde_json::to_value(BrokerConfig::default()).expect("it is a tree");
    tree["consumer_groups"] = serde_json::to_value(ConsumerGroupsConfig::default()).expect("it is a tree");
    leaves("consumer_groups", &tree["consumer_groups"], &mut defaults);
    tree["transactions"] = serde_json::to_value(TransactionsConfig::default()).expect("it is a tree");
    leaves("transactions", &tree["transactions"], &mut defaults);
    tree["maintenance"] = serde_json::to_value(MaintenanceConfig::default()).expect("it is a tree");
    leaves("maintenance", &tree["maintenance"], &mut defaults);
    let authentication = serde_json::to_value(AuthenticationConfig::default()).expect("it is a tree");
    leaves("security", &authentication, &mut defaults);
    tree["security"]["oauth"] = authentication["oauth"].clone();
    for (key, value) in &mut defaults {
        *value = tree.pointer(&pointer(key)).cloned().unwrap_or_default();
    }
    let same =
        |key: &str, value| key.strip_prefix("engine.").is_some_and(|key| engine.defaults[key] == value);
    defaults.retain(|key, value| !same(key, value.clone()));
    let wrong = |mut tree: Value| {
        let transactions = tree.as_object_mut().and_then(|tree| tree.remove("transactions"));
        let transactions: TransactionsConfig = serde_json::from_value(transactions.unwrap_or_default())?;
        let groups = tree.as_object_mut().and_then(|tree| tree.remove("consumer_groups"));
        let groups: ConsumerGroupsConfig = serde_json::from_value(groups.unwrap_or_default())?;
        let maintenance = tree.as_object_mut().and_then(|tree| tree.remove("maintenance"));
        let maintenance: MaintenanceConfig = serde_json::from_value(maintenance.unwrap_or_default())?;
        let oauth = tree["security"].as_object_mut().and_then(|table| table.remove("oauth"));
        let authentication: AuthenticationConfig =
            serde_json::from_value(serde_json::json!({"oauth": oauth}))?;
        let config: BrokerConfig = serde_json::from_value(tree)?;
        Ok(config
            .validate()
            .and(transactions.validate())
            .and(groups.validate())
            .and(authentication.validate())
            .err()
            .map(|error| error.key)
            .or(maintenance.validate().err().map(|error| error.key.to_owned())))
    };
    Settings { rows, defaults, tree, wrong }
}

/// The page before its table of former names, and that table.
fn page() -> (String, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/settings.md");
    let text = std::fs::read_to_string(path).expect("the tables are there");
    let (settings, former) = text.split_once("\n## Former names\n").expect("the former names are listed");
    (settings.to_owned(), former.to_owned())
}

/// The current and the former key of each renamed setting.
pub(crate) fn renamed() -> Vec<(String, String)> {
    let row = |line: &str| {
        let cells: Vec<_> = line.split('`').collect();
        let (table, _) = cells[1].rsplit_once('.').expect("it is in a table");
        (cells[1].to_owned(), format!("{table}.{}", cells[3]))
    };
    let rows: Vec<_> = page().1.lines().filter(|line| line.starts_with("| `")).map(row).collect();
    assert!(!rows.is_empty());
    rows
}

/// Replaces the names of renamed settings with those of their fields.
fn with_field_names(text: String) -> String {
    renamed().iter().fold(text, |text, (current, former)| {
        text.replace(current.trim_start_matches("engine."), former.trim_start_matches("engine."))
    })
}

fn both() -> [Settings; 2] {
    let text = with_field_names(page().0);
    let (_, tables) = text.split_once("\n## The broker\n").expect("the broker has a part");
    let (served, embedded) = tables.split_once("\n### Defaults in a program\n").expect("the library has one");
    let (mut served, embedded) = (rows(served), rows(embedded));
    let mut library = embedded.clone();
    for (key, row) in &served {
        if let Some(key) = key.strip_prefix("engine.") {
            library.entry(key.to_owned()).or_insert_with(|| row.clone());
        }
    }
    served.retain(|key, _| match key.strip_prefix("engine.") {
        Some(key) => embedded.contains_key(key),
        None => !KEPT_APART.iter().any(|start| key.starts_with(start)),
    });
    let engine = engine(library);
    let broker = broker(served, &engine);
    [engine, broker]
}

impl Settings {
    /// Whether a value is refused for what it is; other settings may be in its way.
    fn refuses(&self, key: &str, value: u64) -> bool {
        let mut tree = self.tree.clone();
        *tree.pointer_mut(&pointer(key)).expect("the key is there") = value.into();
        (self.wrong)(tree).map_or(true, |wrong| wrong.map(with_field_names).as_deref() == Some(key))
    }
}

#[test]
fn every_setting_is_in_the_table_with_its_default() {
    for Settings { rows, defaults, .. } in both() {
        assert_eq!(rows.keys().collect::<Vec<_>>(), defaults.keys().collect::<Vec<_>>());
        for (key, value) in &defaults {
            let value = match value {
                Value::Null => "unset".to_owned(),
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            let shown = &rows[key].default;
            let bytes =
                shown.ends_with("iB").then(|| shown.parse::<bytesize::ByteSize>().unwrap().0.to_string());
            assert_eq!(bytes.as_ref().unwrap_or(shown), &value, "{key}");
        }
    }
}

#[test]
fn every_range_of_the_table_is_the_one_that_is_checked() {
    for settings in both() {
        for (key, row) in &settings.rows {
            if !settings.defaults[key].is_number() && key != "shards" {
                continue;
            }
            let words: Vec<&str> = row.range.split([' ', ',']).collect();
            let number =
                |at: usize| words[at].parse::<u64>().unwrap_or_else(|_| panic!("{key}: {}", row.range));
            let (least, most) = match words[..] {
                [_, "to", ..] => (number(0), Some(number(2))),
                [_, "or", "more", ..] => (number(0), None),
                _ => panic!("{key}: {}", row.range),
            };
            assert!(!settings.refuses(key, least), "{key}={least}");
            assert!(least == 0 || settings.refuses(key, least - 1), "{key}: less than {least}");
            if let Some(most) = most {
                assert!(!settings.refuses(key, most), "{key}={most}");
                assert!(settings.refuses(key, most + 1), "{key}: more than {most}");
            }
        }
    }
}
