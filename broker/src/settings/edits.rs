//! Changes of settings, as AlterConfigs and IncrementalAlterConfigs ask for them.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use crate::settings::{DEFINITIONS, Definition, Kind, Settings, SettingsError};

/// Bounds the work of edits, each of which may rewrite a long list.
const VALUES_BYTES_MAX: usize = 1 << 20;

/// One change of one setting.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub operation: i8,
    pub key: String,
    pub value: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Edits {
    /// Whether settings that the edits do not name return to their defaults.
    pub replaces: bool,
    pub edits: Vec<Edit>,
}

impl Edits {
    pub(crate) fn apply(&self, before: &Settings) -> Result<Settings, SettingsError> {
        let mut settings = if self.replaces { Settings::default() } else { before.clone() };
        let mut bytes = 0;
        for edit in &self.edits {
            edit.apply(&mut settings)?;
            bytes += Definition::find(&edit.key).map_or(0, |it| settings.value(it.name).len());
            if bytes > VALUES_BYTES_MAX {
                let rule = format!("the edited values may take at most {VALUES_BYTES_MAX} B together");
                return Err(SettingsError::new(&edit.key, "...", rule));
            }
        }
        Ok(settings)
    }
}

impl Settings {
    /// What was set here, and what was set in `other` for the rest.
    pub(crate) fn or(&self, other: &Settings) -> Settings {
        let mut all = other.clone();
        for setting in DEFINITIONS.iter().filter(|it| self.has_own(it.name)) {
            // It was checked when it was set.
            let _ = all.insert(setting, self.value(setting.name));
        }
        all
    }
}

impl Edit {
    pub(crate) const SET: i8 = 0;
    pub(crate) const DELETE: i8 = 1;
    const APPEND: i8 = 2;
    const SUBTRACT: i8 = 3;

    fn apply(&self, settings: &mut Settings) -> Result<(), SettingsError> {
        let Edit { operation, key, value } = self;
        let refuse = |rule| Err(SettingsError::new(key, value, rule));
        match *operation {
            Edit::SET => settings.set(key, value),
            Edit::DELETE => settings.unset(key),
            Edit::APPEND | Edit::SUBTRACT => {
                let Some(setting) = Definition::find(key).filter(|it| it.kind() == Kind::List) else {
                    return refuse("only a list can be appended to or subtracted from");
                };
                let present = settings.value(setting.name);
                let list: Vec<_> = match *operation {
                    Edit::APPEND => items(present).chain(difference(value, present)).collect(),
                    _ => difference(present, value).collect(),
                };
                settings.set(key, &list.join(","))
            }
            _ => refuse("the operation must be 0 (set), 1 (delete), 2 (append) or 3 (subtract)"),
        }
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// The items of `list` that `other` lacks, ignoring case.
fn difference<'a>(list: &'a str, other: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let other: HashSet<_> = items(other).map(str::to_ascii_lowercase).collect();
    items(list).filter(move |item| !other.contains(&item.to_ascii_lowercase()))
}

#[test]
fn edits_rewrite_a_long_list_only_a_few_times() {
    let key = "leader.replication.throttled.replicas";
    let before = Settings::new([(key.to_owned(), "0:1,".repeat(100_000))]).unwrap();
    let append = Edit { operation: Edit::APPEND, key: key.into(), value: "0:2".into() };
    let apply = |count| Edits { replaces: false, edits: vec![append.clone(); count] }.apply(&before);
    assert!(apply(2).unwrap().value(key).ends_with("0:1,0:2"));
    assert!(apply(1000).unwrap_err().rule.contains("at most 1048576 B"));
}
