//! What the metadata log stores about topics.

use serde::{Deserialize, Serialize};
use thalweg_remote::modes::StorageMode;
use uuid::Uuid;

use crate::metadata::{Change, Found, JournalError};
use crate::settings::{Defaults, Settings};

/// The key prefix of topics in the metadata log.
pub(crate) const KEYS: &str = "topic/";
/// The key prefix of producer snapshots. The topic's id and the partition's index follow.
pub(crate) const PRODUCERS: &str = "producers/";
/// The key prefix of leader epochs. The topic's id follows. A topic has this key from its first recovery on.
pub(crate) const EPOCHS: &str = "leader-epochs/";
/// Where the defaults that AlterConfigs sets are in the metadata log.
const CLUSTER_KEY: &str = "topic-defaults/cluster";
const BROKER_KEY: &str = "topic-defaults/broker";

/// Which defaults a change is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scope {
    Cluster,
    Broker,
}

impl Scope {
    pub(super) const ALL: [Scope; 2] = [Scope::Cluster, Scope::Broker];

    /// The key of these defaults in the metadata log.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Scope::Cluster => CLUSTER_KEY,
            Scope::Broker => BROKER_KEY,
        }
    }

    pub(crate) fn layer(self, defaults: &mut Defaults) -> &mut Settings {
        match self {
            Scope::Cluster => &mut defaults.cluster,
            Scope::Broker => &mut defaults.broker,
        }
    }

    /// The change that stores these defaults.
    pub(crate) fn change(self, layer: &Settings) -> Change {
        if *layer == Settings::default() {
            Change::delete(self.key())
        } else {
            Change::put(self.key(), layer)
        }
    }
}

/// The defaults in the metadata log, over those of the configuration.
pub(crate) fn stored_defaults(found: &Found, file: Settings) -> Result<Defaults, JournalError> {
    let read = |key| Ok::<_, JournalError>(found.read(key)?.pop().map(|(_, settings)| settings));
    let (broker, cluster) = (read(BROKER_KEY)?.unwrap_or_default(), read(CLUSTER_KEY)?.unwrap_or_default());
    Ok(Defaults { broker, cluster, file })
}

/// A topic's record in the metadata log.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TopicRecord {
    pub id: Uuid,
    pub partitions: u32,
    pub settings: Settings,
    /// Whether its replicas have its id in their names. So a node that was away can tell them from those of a
    /// deleted topic of the same name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub named_by_id: bool,
    /// Whether it was created hybrid or diskless. Builds without those modes refuse this field, and would
    /// otherwise take the topic for a local one that has lost its records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_store: bool,
    /// Once `storage.mode` has changed, the mode of the partitions that have not moved, and of new ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_as: Option<StorageMode>,
}

impl TopicRecord {
    pub(crate) fn new(id: Uuid, partitions: u32, settings: &Settings) -> TopicRecord {
        // The store may still have records of a deleted topic of the same name.
        let in_store = settings.commits_to_store();
        TopicRecord {
            id,
            partitions,
            settings: settings.clone(),
            named_by_id: in_store,
            in_store,
            created_as: None,
        }
    }
}
