//! The table `cluster`. It is kept apart because `BrokerConfig` can't gain a field.

use anyhow::anyhow;
use serde_json::Value;
use thalweg_cluster::config::{ClusterConfig, PeerTlsConfig};
use thalweg_cluster::node::NodeError;

use crate::config::layers::Layers;
use crate::config::typed;

pub(super) const TABLE: &str = "cluster";

/// The table with every key.
pub(super) fn example() -> Value {
    let mut config = ClusterConfig::default();
    (config.rack, config.tls) = (Some("rack".to_owned()), Some(PeerTlsConfig::default()));
    (config.name, config.advertised_host) = (Some("name".to_owned()), Some("host".to_owned()));
    serde_json::to_value(config).expect("settings are a tree")
}

/// Removes the table from the tree.
pub(super) fn take(layers: &mut Layers) -> anyhow::Result<ClusterConfig> {
    let given = layers.tree.as_object_mut().and_then(|tree| tree.remove(TABLE));
    let config = given.map_or(Ok(ClusterConfig::default()), |given| typed::deserialize(&given));
    let place = |key: &str| layers.place(&format!("{TABLE}.{key}"));
    let config = config.map_err(|(key, error)| anyhow!("{}: {TABLE}.{key}: {error}", place(&key)))?;
    match config.validate() {
        Err(error @ NodeError::Setting { key, .. }) => Err(anyhow!("{}: {error}", place(key))),
        checked => Ok(checked.map(|()| config)?),
    }
}
