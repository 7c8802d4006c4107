//! Checks a broker's settings, and starts it.

use std::sync::Arc;

use thalweg_remote::store::ObjectStore;

use crate::config::{BrokerConfig, ConfigError};
use crate::node::{BrokerError, ClusterError, Running, cluster, single, stateless};
use crate::security::mapping_rules;

/// Where a broker keeps its metadata, and whether it has peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deployment {
    /// One broker with a data directory.
    Single,
    /// One broker that writes no file. It has only diskless topics, and finds them with its groups, producers
    /// and users in `store.url`. It fences the previous stateless broker of that store, and
    /// [stops](Running::serve) when it is fenced itself.
    Stateless,
    /// A node of a cluster. Its directory must be one of a node, or be empty. The start waits until the node
    /// has joined: for an empty directory, until it is added to a cluster, or the seeds have formed one.
    Cluster,
}

impl BrokerConfig {
    /// Checks every setting and their relations, without reading a file or contacting a server.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first setting that cannot work.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.check_values()?;
        mapping_rules(&self.security).map(drop)
    }
}

impl Running {
    /// Binds the listeners, opens the engine and loads the metadata. The broker then waits for
    /// [`serve`](Self::serve).
    ///
    /// # Errors
    /// [`ClusterError::Broker`], and for a node also [`ClusterError::Node`].
    pub async fn launch(config: BrokerConfig, deployment: Deployment) -> Result<Running, ClusterError> {
        match deployment {
            Deployment::Single => Ok(single::start(config, None).await?),
            Deployment::Stateless => Ok(stateless::start(config).await?),
            Deployment::Cluster => cluster::start(config).await,
        }
    }

    /// Launches a single broker with an object store of the caller's in place of `store.url`.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn start_on(
        mut config: BrokerConfig,
        store: Arc<dyn ObjectStore>,
    ) -> Result<Running, BrokerError> {
        config.store.url = Some(store.url().to_owned());
        single::start(config, Some(store)).await
    }
}
