//! Everything that a broker is started with, and the functions that start one.

use std::path::PathBuf;
use std::sync::Arc;

use thalweg::{IoPolicy, Log, MaintenanceConfig, OpenError};
use thalweg_cluster::config::ClusterConfig;
use thalweg_remote::store::ObjectStore;

use crate::config::{BrokerConfig, ConfigError};
use crate::groups::ConsumerGroupsConfig;
use crate::node::{BrokerError, ClusterError, Running, cluster, single, stateless};
use crate::security::AuthenticationConfig;
use crate::settings::Settings;
use crate::topology::check_listener_names;
use crate::transactions::TransactionsConfig;

/// Where a broker keeps its metadata, and whether it has peers.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum Deployment {
    /// One broker with a data directory.
    #[default]
    Single,
    /// One broker that writes no file. It has only diskless topics, and finds them with its groups, producers
    /// and users in `store.url`. It fences the previous stateless broker of that store, and
    /// [stops](Running::serve) when it is fenced itself.
    Stateless,
    /// A node of a cluster. Its directory must be one of a node, or be empty. The start waits until the node
    /// has joined: for an empty directory, until it is added to a cluster, or the seeds have formed one.
    Cluster(Box<ClusterConfig>),
}

/// All settings of a broker. Start from [`BrokerOptions::new`], and pass the result to [`Running::launch`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BrokerOptions {
    /// Listeners, limits, security, the engine and the object store.
    pub config: BrokerConfig,
    /// Whether the broker is single, stateless or a node.
    pub deployment: Deployment,
    /// Defaults for the settings that topics do not set. One that is omitted keeps its stored value.
    pub topic_defaults: Settings,
    /// The name of each listener: 1 to 64 letters, digits, `-` or `_`. The nodes of a cluster match their
    /// listeners by name, so it tells apart those with the same security settings.
    pub listener_names: Vec<Option<String>>,
    /// Whether commits, or reads from disk, maintenance and uploads, come first on a busy disk.
    ///
    /// See [`Log::set_io_policy`].
    pub io_policy: IoPolicy,
    /// Whether the whole tail cache is made resident at the start. By default it grows on demand, and a
    /// commit may now and then wait for a page.
    ///
    /// See [`Log::prefault_cache`].
    pub prefault_cache: bool,
    /// Whether the broker writes its WAL files and faults in its cache before it is ready, so that its first
    /// appends are as fast as later ones. If that fails, it logs a warning and starts anyway.
    ///
    /// See [`Log::prepare`].
    #[doc(hidden)]
    pub prepare_log: bool,
    /// See [`Log::configure_maintenance`]. The scrub period also applies to the object store.
    pub maintenance: MaintenanceConfig,
    /// The directory in which `thalweg backup` creates backups. Without one, the broker refuses that command.
    pub backup_dir: Option<PathBuf>,
    /// The timing of groups that use the consumer protocol.
    pub consumer_groups: ConsumerGroupsConfig,
    /// The bounds of the transaction coordinator.
    pub transactions: TransactionsConfig,
    /// As [`Running::configure_authentication`], which may only be called if this is none.
    pub authentication: Option<AuthenticationConfig>,
    /// The keys of the settings that count as explicit even if they have their default values. A memory limit
    /// does not lower those, they replace a stored retention, and `engine.threads.pin` then applies in a
    /// container too.
    #[doc(hidden)]
    pub given: Vec<String>,
}

impl BrokerOptions {
    /// A single broker, with defaults for everything else.
    #[must_use]
    pub fn new(config: BrokerConfig) -> BrokerOptions {
        BrokerOptions::with_defaults(config, Settings::default())
    }

    fn with_defaults(config: BrokerConfig, topic_defaults: Settings) -> BrokerOptions {
        BrokerOptions { config, topic_defaults, ..BrokerOptions::default() }
    }

    /// Checks the settings that all deployments have.
    ///
    /// # Errors
    /// [`ConfigError`] names the first that cannot work.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.config.validate()?;
        check_listener_names(&self.listener_names)?;
        self.consumer_groups.validate()?;
        self.transactions.validate()?;
        self.authentication.iter().try_for_each(AuthenticationConfig::validate)
    }

    /// Whether pinning was asked for explicitly, so that it applies in a container too.
    #[doc(hidden)]
    #[must_use]
    pub fn always_pins(&self) -> bool {
        self.config.engine.threads.pin && self.given.iter().any(|key| key == "engine.threads.pin")
    }

    /// Applies the settings that the engine does not take when it opens.
    pub(super) async fn configure_log(&self, log: &Log) -> Result<(), BrokerError> {
        log.set_io_policy(self.io_policy);
        log.configure_maintenance(self.maintenance).map_err(OpenError::from)?;
        thalweg_remote::tier::set_scrub_period(log, self.maintenance.scrub_period_ms);
        if self.prefault_cache {
            for ticket in log.prefault_cache() {
                ticket.await;
            }
        }
        // A broker must start on a full disk too, so that an operator can delete topics.
        if self.prepare_log
            && let Err(error) = log.prepare().await
        {
            tracing::warn!(%error, "prepare_log failed, so the first appends may be slower");
        }
        Ok(())
    }
}

impl Running {
    /// Binds the listeners, opens the engine and loads the metadata. The broker then waits for
    /// [`serve`](Self::serve).
    ///
    /// # Errors
    /// [`ClusterError::Broker`], and for a node also [`ClusterError::Node`].
    pub async fn launch(options: BrokerOptions) -> Result<Running, ClusterError> {
        match options.deployment.clone() {
            Deployment::Single => Ok(single::start(options, None).await?),
            Deployment::Stateless => Ok(stateless::start(options).await?),
            Deployment::Cluster(config) => cluster::start(options, *config).await,
        }
    }

    /// As [`launch`](Self::launch), for a single broker.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn start(config: BrokerConfig) -> Result<Running, BrokerError> {
        single::start(BrokerOptions::new(config), None).await
    }

    /// As [`start`](Self::start), with defaults for the settings that topics do not set.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn start_with(config: BrokerConfig, defaults: Settings) -> Result<Running, BrokerError> {
        single::start(BrokerOptions::with_defaults(config, defaults), None).await
    }

    /// As [`start_with`](Self::start_with), with an object store of the caller's in place of `store.url`.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn start_on(
        mut config: BrokerConfig,
        defaults: Settings,
        store: Arc<dyn ObjectStore>,
    ) -> Result<Running, BrokerError> {
        config.store.url = Some(store.url().to_owned());
        single::start(BrokerOptions::with_defaults(config, defaults), Some(store)).await
    }

    /// As [`launch`](Self::launch), for [`Deployment::Stateless`].
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn start_stateless(config: BrokerConfig, defaults: Settings) -> Result<Running, BrokerError> {
        stateless::start(BrokerOptions::with_defaults(config, defaults)).await
    }

    /// As [`launch`](Self::launch), for [`Deployment::Cluster`].
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn start_in_cluster(
        config: BrokerConfig,
        defaults: Settings,
        cluster: ClusterConfig,
    ) -> Result<Running, ClusterError> {
        cluster::start(BrokerOptions::with_defaults(config, defaults), cluster).await
    }
}
