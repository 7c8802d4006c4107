//! The defaults that a configuration has stated. They are stored, so that a start that omits one keeps its
//! value: the built-in one could delete what the operator has decided to keep.
//!
//! A single or stateless broker stores them under [`STATED`]. A cluster has them in its terms, and uses that
//! key only until it has recorded those.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::config::{GroupsConfig, TransactionsConfig};
use crate::metadata::terms;
use crate::settings::{DEFINITIONS, Settings};

/// The key of [`StatedDefaults`] in the metadata log.
pub(crate) const STATED: &str = "stated-defaults";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StatedDefaults {
    pub topic_defaults: Settings,
    pub offsets_retention_ms: Option<u64>,
    pub id_retention_ms: Option<u64>,
}

impl StatedDefaults {
    pub(crate) const OFFSETS_RETENTION: &str = "groups.offsets_retention_ms";
    pub(crate) const ID_RETENTION: &str = "transactions.id_retention_ms";

    /// What the metadata has, given a lookup of its keys. None if it is new, or from an earlier release.
    pub(crate) fn stored(get: impl Fn(&str) -> Option<Value>) -> Option<StatedDefaults> {
        let Some(topic_defaults) = get(terms::TOPIC_DEFAULTS) else {
            return serde_json::from_value(get(STATED)?).ok();
        };
        let number = |setting: &str| {
            let (table, field) = setting.split_once('.')?;
            get(&format!("{}{table}", terms::SETTINGS))?[field].as_u64()
        };
        Some(StatedDefaults {
            topic_defaults: serde_json::from_value(topic_defaults).ok()?,
            offsets_retention_ms: number(Self::OFFSETS_RETENTION),
            id_retention_ms: number(Self::ID_RETENTION),
        })
    }

    /// These values, and the `earlier` ones for what these omit.
    pub(crate) fn or(&self, earlier: &StatedDefaults) -> StatedDefaults {
        StatedDefaults {
            topic_defaults: self.topic_defaults.or(&earlier.topic_defaults),
            offsets_retention_ms: self.offsets_retention_ms.or(earlier.offsets_retention_ms),
            id_retention_ms: self.id_retention_ms.or(earlier.id_retention_ms),
        }
    }

    /// A sentence for each value that differs from what the `configured` ones alone would give.
    pub(crate) fn kept_despite(&self, configured: &StatedDefaults) -> Vec<String> {
        let numbers = |it: &StatedDefaults| {
            let offsets_ms =
                it.offsets_retention_ms.unwrap_or(GroupsConfig::default().offsets_retention_or_default_ms());
            let id_ms =
                it.id_retention_ms.unwrap_or(TransactionsConfig::default().id_retention_or_default_ms());
            [(Self::OFFSETS_RETENTION, offsets_ms), (Self::ID_RETENTION, id_ms)]
                .map(|(key, ms)| (key.to_owned(), ms.to_string()))
        };
        let values = |it: &StatedDefaults| {
            let of_topics = |name: &'static str| {
                (
                    format!("topic_defaults.{}", name.replace('.', "_")),
                    it.topic_defaults.value(name).to_owned(),
                )
            };
            Vec::from_iter(DEFINITIONS.iter().map(|it| of_topics(it.name)).chain(numbers(it)))
        };
        let differing =
            values(self).into_iter().zip(values(configured)).filter(|(kept, other)| kept != other);
        Vec::from_iter(differing.map(|((key, kept), (_, built_in))| {
            format!(
                "the configuration omits {key}, so it keeps its earlier value {kept:?}; to change that, set \
                 it in the configuration (the built-in default is {built_in:?})"
            )
        }))
    }

    /// As [`or`](Self::or), and logs the values that are kept.
    pub(crate) fn keeping(&self, earlier: &StatedDefaults) -> StatedDefaults {
        let all = self.or(earlier);
        all.kept_despite(self).iter().for_each(|kept| tracing::warn!("{kept}"));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_golden_defaults_are_read_and_written() {
        let golden = include_str!("../../tests/golden/stated-defaults.json").trim();
        let stored = StatedDefaults::stored(|key| (key == STATED).then(|| golden.parse().unwrap())).unwrap();
        assert_eq!(serde_json::to_string(&stored).unwrap(), golden);
    }

    #[test]
    fn the_log_names_each_kept_value_and_how_to_change_it() {
        let stored: StatedDefaults =
            serde_json::from_str(include_str!("../../tests/golden/stated-defaults.json")).unwrap();
        let configured = StatedDefaults { offsets_retention_ms: Some(5), ..StatedDefaults::default() };
        let [kept] = &configured.or(&stored).kept_despite(&configured)[..] else { panic!("one is kept") };
        assert!(kept.contains("omits topic_defaults.retention_ms, so it keeps its earlier value \"-1\""));
        assert!(kept.contains("the built-in default is \"604800000\""));
    }
}
