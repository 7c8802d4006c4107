//! Keeps a restored or recovered cluster from deleting records that the original kept.
//!
//! Such a cluster takes its topic defaults from the configuration of its first node, and a restore also
//! reverts those that AlterConfigs has set. A topic that would keep less gets its former values as its own.

use std::sync::Arc;

use thalweg_cluster::node::Metadata;

use crate::catalog::{KEYS, Scope, TopicRecord};
use crate::metadata::{Change, terms};
use crate::settings::{Defaults, Settings};

const POLICY: &str = "cleanup.policy";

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
    /// `file` has the first node's defaults. Below feature level 3, they stand in for the original's too.
    pub(crate) fn new(before: &Metadata, after: &Metadata, file: &Settings) -> DefaultsChange {
        let agreed = before.get(terms::TOPIC_DEFAULTS).unwrap_or_else(|| file.clone());
        DefaultsChange { before: defaults(before, agreed), after: defaults(after, file.clone()) }
    }

    /// The topic's new record, if it needs one.
    pub(crate) fn keep_retention(&self, name: &str, mut topic: TopicRecord) -> Option<Change> {
        let before = topic.settings.clone().with_defaults(&self.before);
        let after = topic.settings.clone().with_defaults(&self.after);
        for key in [POLICY, "retention.ms", "retention.bytes"] {
            let (old, new) = (before.value(key), after.value(key));
            // A negative limit is unlimited.
            let limit = |value: &str| value.parse().unwrap_or(u64::MAX);
            let keeps_less = match key {
                POLICY => new.split(',').any(|policy| !old.contains(policy.trim())),
                _ => limit(new) < limit(old),
            };
            if keeps_less && topic.settings.set(key, old).is_ok() {
                tracing::warn!(topic = name, "setting {key}={old}, because the default is now {new}");
            }
        }
        (topic.settings != before).then(|| Change::put(format!("{KEYS}{name}"), &topic))
    }
}
