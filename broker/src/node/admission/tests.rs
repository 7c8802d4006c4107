//! The decisions about settings, and the bytes that nodes exchange about their terms.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::review::{Applicant, Declaration, Terms, key_of};
use super::settings::{self, FOLLOWED, TOPIC_DEFAULTS};
use super::store::{Request, Standing};
use crate::config::BrokerConfig;
use crate::metadata::terms;
use crate::tiering::LastStore;
use crate::topology::NamedListener;

/// The cluster's value of a setting, given its present one and those of its members.
fn agreed(name: &str, present: Option<Value>, members: &[Value], has_topics: bool) -> Value {
    let mut terms = Terms { has_topics, ..Terms::default() };
    let settings = |value: &Value| [(name.to_owned(), value.clone())].into();
    terms.records.extend(present.map(|it| (format!("{}{name}", terms::SETTINGS), it.to_string().into())));
    for (id, value) in (0..).zip(members) {
        let declaration = Declaration { settings: settings(value), ..Declaration::default() };
        terms.records.insert(key_of(id), json!(declaration).to_string().into());
        terms.members.insert(id);
    }
    let (stated, changing) = Default::default();
    let node = Applicant { id: 0, settings: settings(&members[0]), stated, changing, is_established: false };
    node.review(&terms).agreed[name].clone()
}

#[test]
fn the_first_values_of_a_cluster_with_data_keep_what_any_member_keeps() {
    let most = json!({"retention.ms": "1000", "retention.bytes": "5", "compression.type": "lz4"});
    let members = [json!({"cleanup.policy": "compact"}), most.clone(), most.clone()];
    let kept = json!({
        "retention.ms": "604800000", "retention.bytes": "-1", "cleanup.policy": "", "compression.type": "lz4"
    });
    assert_eq!(agreed(TOPIC_DEFAULTS, None, &members, true), kept);
    assert_eq!(agreed(TOPIC_DEFAULTS, None, &members, false), most);
    let members = [1, 9, 1].map(|ms| json!({"offsets_retention_ms": ms}));
    assert_eq!(agreed("groups", None, &members, true), members[1]);
}

#[test]
fn a_table_changes_only_as_a_whole() {
    let old = json!({"cleanup.policy": "compact"});
    let [new, mistyped] = ["-1", "1"].map(|ms| json!({"cleanup.policy": "delete", "retention.ms": ms}));
    assert_eq!(agreed(TOPIC_DEFAULTS, Some(old.clone()), &[new.clone(), mistyped], true), old);
    assert_eq!(agreed(TOPIC_DEFAULTS, Some(old), &[new.clone(), new.clone()], true), new);
}

#[test]
fn the_manual_lists_every_setting_that_must_agree() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/admission.md"))
            .unwrap();
    for name in settings::of_node(&BrokerConfig::default()).keys() {
        let start = if FOLLOWED.contains(&name.as_str()) { "| Follows" } else { "| Refused" };
        assert!(
            manual.lines().any(|it| it.starts_with(start) && it.contains(&format!("`{name}`"))),
            "{name}"
        );
    }
}

#[test]
fn the_golden_terms_are_read_and_written() {
    fn again<T: Serialize + DeserializeOwned>(json: &str) -> Value {
        json!(serde_json::from_str::<T>(json).unwrap())
    }
    for (kind, json) in
        include_str!("../../../tests/golden/terms.txt").lines().filter_map(|it| it.split_once(' '))
    {
        let written = match kind {
            "node" => again::<Declaration>(json),
            "listeners" => again::<Vec<NamedListener>>(json),
            "store.json" => again::<LastStore>(json),
            "request" => again::<Request>(json),
            _ => again::<Standing>(json),
        };
        assert_eq!(written, again::<Value>(json));
    }
}
