//! Keeps a recovery from deleting records that the original kept.
//!
//! A restored or recovered cluster takes the topic defaults that its first node states, and a restore, a
//! rebuilt quorum or a repair may also undo changes of settings. A topic that would keep less gets its former
//! values as its own.

use std::sync::Arc;

use thalweg_cluster::node::Metadata;

use crate::catalog::{KEYS, Scope, TopicRecord};
use crate::metadata::{Change, terms};
use crate::settings::{Defaults, Settings};

pub(super) const POLICY: &str = "cleanup.policy";
pub(super) const AGE: &str = "retention.ms";
pub(super) const BYTES: &str = "retention.bytes";
pub(super) const TOMBSTONE_AGE: &str = "delete.retention.ms";
pub(super) const COMPACTION_LAG: &str = "min.compaction.lag.ms";
/// The settings that decide what a topic keeps. The policy comes first, as it decides which others apply.
pub(super) const DECIDING: [&str; 5] = [POLICY, AGE, BYTES, TOMBSTONE_AGE, COMPACTION_LAG];

/// Whether the `new` value of a setting deletes something that the `old` one keeps.
pub(super) fn keeps_less(key: &str, new: &str, old: &str) -> bool {
    // A negative limit is unlimited.
    let limit = |value: &str| value.parse().unwrap_or(u64::MAX);
    match key {
        POLICY => new.split(',').any(|policy| !old.contains(policy.trim())),
        _ => limit(new) < limit(old),
    }
}

/// Gives a topic each `former` value that keeps more than it would with these defaults. `former` gets a
/// setting's name and the topic's settings so far. Returns whether the topic has changed.
pub(super) fn keep_former(
    (name, topic): (&str, &mut TopicRecord),
    defaults: &Arc<Defaults>,
    former: impl Fn(&'static str, &Settings) -> Option<String>,
) -> bool {
    let mut has_changed = false;
    for key in DECIDING {
        let settings = topic.settings.clone().with_defaults(defaults);
        let new = settings.value(key);
        if let Some(old) = former(key, &settings).filter(|old| keeps_less(key, new, old))
            && topic.settings.set(key, &old).is_ok()
        {
            tracing::warn!(
                topic = name,
                "keeping {key}={old}, because {new} would delete more; change it with `thalweg topic alter`"
            );
            has_changed = true;
        }
    }
    has_changed
}

/// The topic defaults before and after a restore or a recovery.
pub(crate) struct DefaultsChange {
    before: Arc<Defaults>,
    after: Arc<Defaults>,
}

fn defaults(metadata: &Metadata, file: Settings) -> Arc<Defaults> {
    let layer = |scope: Scope| metadata.get::<Settings>(scope.key()).unwrap_or_default();
    Arc::new(Defaults { broker: layer(Scope::Broker), cluster: layer(Scope::Cluster), file })
}

impl DefaultsChange {
    /// `file` has the first node's defaults. They stand in for those of an original without terms too.
    pub(crate) fn new(before: &Metadata, after: &Metadata, file: &Settings) -> DefaultsChange {
        let agreed = before.get(terms::TOPIC_DEFAULTS).unwrap_or_else(|| file.clone());
        DefaultsChange { before: defaults(before, agreed), after: defaults(after, file.clone()) }
    }

    /// Makes a topic keep what it kept with its `own` settings before. Returns whether it has changed.
    pub(crate) fn keep(&self, name: &str, topic: &mut TopicRecord, own: Settings) -> bool {
        let before = own.with_defaults(&self.before);
        keep_former((name, topic), &self.after, |key, _| Some(before.value(key).to_owned()))
    }

    /// The topic's new record, if it needs one.
    pub(crate) fn keep_retention(&self, name: &str, mut topic: TopicRecord) -> Option<Change> {
        let own = topic.settings.clone();
        self.keep(name, &mut topic, own).then(|| Change::put(format!("{KEYS}{name}"), &topic))
    }
}
