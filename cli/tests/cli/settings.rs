//! Checks the defaults and ranges in `docs/reference/settings.md` against the library and the broker.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use thalweg::Config;
use thalweg_broker::config::{BrokerConfig, FirstUser, TlsConfig};

/// Whether the reference leaves a setting out, because nobody should need it.
fn is_withdrawn(key: &str) -> bool {
    let (table, name) = key.trim_start_matches("engine.").rsplit_once('.').unwrap_or_default();
    match table {
        "segment" => name != "seal_age_max_ms",
        "read" => name != "open_files_max",
        "wal" => name == "idle_marker_delay_us",
        "limits" => ["name_bytes_max", "queue_requests_max"].contains(&name),
        "tier" => ["check_interval_ms", "merge_fan_in"].contains(&name),
        "store.requests" => ["backoff_ms", "backoff_max_ms"].contains(&name),
        _ => false,
    }
}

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

/// The path of a setting's field in `BrokerConfig`.
fn field(key: &str) -> String {
    let at_top = ["io_policy", "maintenance.", "prefault_cache", "prepare_log"];
    if at_top.iter().any(|it| key.starts_with(it)) { format!("engine.{key}") } else { key.to_owned() }
}

fn rows(text: &str, key: fn(&str) -> String) -> BTreeMap<String, Row> {
    let rows = text.lines().filter(|line| line.starts_with("| `"));
    let row = |line: &str| {
        let cells: Vec<String> = line.split('|').map(|cell| cell.trim().replace('`', "")).collect();
        assert_eq!(cells.len(), 6, "{line}");
        // A long duration is repeated in a larger unit: `600000` (10 min).
        let default = cells[2].split(" (").next().unwrap_or_default().to_owned();
        (key(&cells[1]), Row { default, range: cells[3].clone() })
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
        _ if is_withdrawn(path) => {}
        _ => drop(found.insert(path.to_owned(), tree.clone())),
    }
}

fn pointer(key: &str) -> String {
    format!("/{}", key.replace('.', "/"))
}

fn engine(rows: BTreeMap<String, Row>) -> Settings {
    let mut tree = serde_json::to_value(Config::default()).expect("it is a tree");
    tree["threads"]["pin"] = "auto".into(); // the field holds what that means on this host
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
    let tls = TlsConfig { certificate: file(), key: file(), client_ca: Some(file()) };
    let mut all = BrokerConfig::default();
    all.listeners[0].tls = Some(tls);
    all.security.first_user = Some(FirstUser { name: "admin".into(), password_file: file() });
    let mut defaults = BTreeMap::new();
    leaves("", &serde_json::to_value(all).expect("it is a tree"), &mut defaults);
    let mut tree = serde_json::to_value(BrokerConfig::default()).expect("it is a tree");
    tree["engine"]["threads"]["pin"] = "auto".into();
    for (key, value) in &mut defaults {
        *value = tree.pointer(&pointer(key)).cloned().unwrap_or_default();
    }
    let same =
        |key: &str, value| key.strip_prefix("engine.").is_some_and(|key| engine.defaults[key] == value);
    defaults.retain(|key, value| !same(key, value.clone()) && !key.starts_with("cluster."));
    let wrong = |tree: Value| {
        let config: BrokerConfig = serde_json::from_value(tree)?;
        Ok(config.validate().err().map(|error| error.key))
    };
    Settings { rows, defaults, tree, wrong }
}

fn both() -> [Settings; 2] {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/settings.md");
    let text = std::fs::read_to_string(path).expect("the tables are there");
    let (_, tables) = text.split_once("\n## The broker\n").expect("the broker has a part");
    let (served, embedded) = tables.split_once("\n### Defaults in a program\n").expect("the library has one");
    let (mut served, embedded) = (rows(served, field), rows(embedded, str::to_owned));
    let mut library = embedded.clone();
    for (key, row) in &served {
        if let Some(key) = key.strip_prefix("engine.") {
            library.entry(key.to_owned()).or_insert_with(|| row.clone());
        }
    }
    served.retain(|key, _| match key.strip_prefix("engine.") {
        Some(key) => embedded.contains_key(key),
        None => !key.starts_with("cluster."),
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
        (self.wrong)(tree).map_or(true, |wrong| wrong.as_deref() == Some(key))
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
            if !row.range.starts_with(|first: char| first.is_ascii_digit()) {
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
