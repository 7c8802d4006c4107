//! The settings that are not fields of `BrokerConfig`. Programs construct that type and its parts, so none of
//! them can gain a field.

use std::path::PathBuf;

use anyhow::anyhow;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use thalweg::{IoPolicy, MaintenanceConfig};
use thalweg_broker::broker::BrokerOptions;
use thalweg_broker::config::BrokerConfig;
use thalweg_broker::groups::ConsumerGroupsConfig;
use thalweg_broker::security::AuthenticationConfig;
use thalweg_broker::transactions::TransactionsConfig;
use thalweg_cluster::config::{ClusterConfig, PeerTlsConfig};
use thalweg_cluster::node::NodeError;

use crate::config::layers::Layers;

/// The table that has fields of both `BrokerConfig` and [`Extra`].
const SECURITY: &str = "security";

/// A field's name is its key, and `config show` prints the fields in this order.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Extra {
    io_policy: IoPolicy,
    prefault_cache: bool,
    prepare_log: bool,
    backup_dir: Option<PathBuf>,
    maintenance: MaintenanceConfig,
    cluster: ClusterConfig,
    consumer_groups: ConsumerGroupsConfig,
    transactions: TransactionsConfig,
    security: AuthenticationConfig,
    /// The other fields of each listener are in `BrokerConfig`.
    #[serde(skip_serializing)]
    listeners: Vec<Listener>,
}

#[derive(Deserialize)]
struct Listener {
    name: Option<String>,
}

fn fields(table: &impl Serialize) -> Map<String, Value> {
    serde_json::to_value(table).and_then(serde_json::from_value).expect("settings are a table")
}

fn remove(table: &mut Value, name: &str) -> Option<(String, Value)> {
    table.as_object_mut()?.remove_entry(name)
}

impl Extra {
    /// The settings with a value for each optional key, and one listener.
    pub(super) fn example() -> Extra {
        let name = || Some("name".to_owned());
        let mut cluster = ClusterConfig::default();
        (cluster.name, cluster.rack, cluster.advertised_host) = (name(), name(), name());
        cluster.tls = Some(PeerTlsConfig::default());
        Extra { cluster, listeners: vec![Listener { name: name() }], ..Extra::default() }
    }

    /// Removes the settings from the tree, and validates them.
    pub(super) fn take(layers: &mut Layers) -> anyhow::Result<Extra> {
        let (tree, defaults) = (&mut layers.tree, fields(&Extra::default()));
        let tables = defaults.keys().filter(|name| *name != SECURITY);
        let mut given = Value::Object(tables.filter_map(|name| remove(tree, name)).collect());
        let security = fields(&defaults[SECURITY]);
        given[SECURITY] =
            Value::Object(security.keys().filter_map(|name| remove(&mut tree[SECURITY], name)).collect());
        let listeners = tree["listeners"].as_array_mut().into_iter().flatten();
        given["listeners"] =
            listeners.map(|it| json!({ "name": remove(it, "name").map(|(_, name)| name) })).collect();
        let extra: Extra = layers.deserialize_part(&given)?;
        extra.validate(layers)?;
        Ok(extra)
    }

    fn validate(&self, layers: &Layers) -> anyhow::Result<()> {
        self.maintenance.validate().map_err(|error| anyhow!("{}: {error}", layers.place(error.key)))?;
        self.cluster.validate().map_err(|error| match error {
            NodeError::Setting { key, .. } => anyhow!("{}: {error}", layers.place(&format!("cluster.{key}"))),
            error => error.into(),
        })?;
        let checks =
            [self.consumer_groups.validate(), self.transactions.validate(), self.security.validate()];
        let first_error = checks.into_iter().find_map(Result::err);
        first_error.map_or(Ok(()), |error| Err(anyhow!("{}: {error}", layers.place(&error.key))))
    }

    /// Adds the settings to the tree of a `BrokerConfig`.
    pub(super) fn put(&self, tree: &mut Value) {
        for (name, value) in fields(self).into_iter().filter(|(name, _)| name != SECURITY) {
            tree[name] = value;
        }
        for (name, value) in fields(&self.security) {
            tree[SECURITY][name] = value;
        }
        for (index, listener) in self.listeners.iter().enumerate() {
            tree["listeners"][index]["name"] = listener.name.clone().into();
        }
    }

    /// Combines the settings with `config`, into the options of a broker and the settings of its cluster.
    pub(super) fn into_options(self, config: BrokerConfig) -> (BrokerOptions, ClusterConfig) {
        let mut options = BrokerOptions::new(config);
        options.io_policy = self.io_policy;
        options.prefault_cache = self.prefault_cache;
        options.prepare_log = self.prepare_log;
        options.backup_dir = self.backup_dir;
        options.maintenance = self.maintenance;
        options.consumer_groups = self.consumer_groups;
        options.transactions = self.transactions;
        options.authentication = Some(self.security);
        options.listener_names = self.listeners.into_iter().map(|listener| listener.name).collect();
        (options, self.cluster)
    }
}
