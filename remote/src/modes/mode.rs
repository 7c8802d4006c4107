//! The storage modes, and a partition's options.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg::config::PartitionSettings;
use thalweg::internal::{PartitionExt, replacing};
use thalweg::{ControlError, Partition, PartitionConfig, Retention};

use crate::tier::KeyCompaction;
use crate::wal::{BatchingWithRing, BufferStrategy, WriteThrough};

/// Where a partition's records are committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum StorageMode {
    /// On the local disk.
    #[default]
    Local,
    /// On the local disk, and then in the object store.
    Hybrid,
    /// In the object store alone.
    Diskless,
}

impl StorageMode {
    /// Its name in settings and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            StorageMode::Local => "local",
            StorageMode::Hybrid => "hybrid",
            StorageMode::Diskless => "diskless",
        }
    }

    /// Its WAL backend, segment backend and buffer strategy, for people.
    #[must_use]
    pub fn component_names(self) -> [&'static str; 3] {
        let buffer = PartitionOptions::new(self).buffer().name();
        match self {
            StorageMode::Local => ["local disk", "local disk", buffer],
            StorageMode::Hybrid => ["local disk, then object store", "local disk and object store", buffer],
            StorageMode::Diskless => ["object store", "object store", buffer],
        }
    }
}

impl fmt::Display for StorageMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for StorageMode {
    type Err = String;

    fn from_str(name: &str) -> Result<StorageMode, String> {
        let all = [StorageMode::Local, StorageMode::Hybrid, StorageMode::Diskless];
        let found = all.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(name.trim()));
        found.ok_or_else(|| format!("unknown storage mode {name:?}: use local, hybrid or diskless"))
    }
}

/// How a partition is stored.
///
/// [`ObjectLog::partition`](super::ObjectLog::partition) applies what these options state, and keeps what
/// they omit. A `with_` method states an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionOptions {
    /// It cannot change once the partition exists.
    pub mode: StorageMode,
    /// For a hybrid partition, what stays on disk and how it is cut into segments.
    pub disk: PartitionConfig,
    /// The batching of a hybrid or diskless partition, and the ring of a diskless one. It is not stored.
    pub buffering: BatchingWithRing,
    // Each of these three is none if it is omitted.
    retention: Option<Retention>,
    expire_by_timestamp: Option<bool>,
    compaction: Option<Option<KeyCompaction>>,
    /// Whether they are a program's statement. Otherwise they replace all of a partition's settings.
    is_opening: bool,
}

impl PartitionOptions {
    /// The defaults of a mode.
    #[must_use]
    pub fn new(mode: StorageMode) -> PartitionOptions {
        PartitionOptions {
            mode,
            retention: None,
            expire_by_timestamp: None,
            disk: PartitionConfig::default(),
            buffering: BatchingWithRing::default(),
            compaction: None,
            is_opening: false,
        }
    }

    /// States how much is kept in all. Default: everything.
    #[must_use]
    pub fn with_retention(self, retention: Retention) -> PartitionOptions {
        PartitionOptions { retention: Some(retention), ..self }
    }

    /// States [`PartitionSettings::expire_by_timestamp`]. Default: false.
    #[must_use]
    pub fn with_expire_by_timestamp(self, expire_by_timestamp: bool) -> PartitionOptions {
        PartitionOptions { expire_by_timestamp: Some(expire_by_timestamp), ..self }
    }

    /// States whether a hybrid or diskless partition keeps only the last record of each key. Default: no.
    #[must_use]
    pub fn with_compaction(self, compaction: Option<KeyCompaction>) -> PartitionOptions {
        PartitionOptions { compaction: Some(compaction), ..self }
    }

    pub(super) fn retention(&self) -> Retention {
        self.retention.unwrap_or_default()
    }

    pub(super) fn expires_by_timestamp(&self) -> bool {
        self.expire_by_timestamp.unwrap_or_default()
    }

    pub(super) fn compaction(&self) -> Option<KeyCompaction> {
        self.compaction.flatten()
    }

    /// A program's statement, with the `stored` value of each option that it omits.
    pub(super) fn or(self, stored: &PartitionOptions) -> PartitionOptions {
        let by_timestamp = self.on_disk().expire_by_timestamp || stored.expires_by_timestamp();
        PartitionOptions {
            retention: self.retention.or(stored.retention),
            expire_by_timestamp: self.expire_by_timestamp.or(Some(by_timestamp)),
            compaction: self.compaction.or(stored.compaction),
            is_opening: true,
            ..self
        }
    }

    /// The values of `disk`.
    pub(super) fn on_disk(&self) -> PartitionSettings {
        self.disk.into()
    }

    pub(super) fn buffer(&self) -> Arc<dyn BufferStrategy> {
        match self.mode {
            StorageMode::Local => Arc::new(WriteThrough),
            StorageMode::Hybrid => Arc::new(self.buffering.batching),
            StorageMode::Diskless => Arc::new(self.buffering),
        }
    }

    pub(super) fn in_engine(&self) -> PartitionConfig {
        let config = match self.mode {
            StorageMode::Local => self.disk.with_retention(self.retention()),
            StorageMode::Hybrid => self.disk.with_tiered(true).with_compact(false),
            // The ring trims it.
            StorageMode::Diskless => PartitionConfig::default().with_tiered(true),
        };
        config.with_expire_by_timestamp(
            self.expires_by_timestamp() || PartitionSettings::from(config).expire_by_timestamp,
        )
    }

    /// Gives the options to the engine's existing partition.
    pub(super) async fn apply(&self, partition: &Partition) -> Result<(), ControlError> {
        let config = self.in_engine();
        if self.is_opening {
            partition.restate(config).await?;
        } else if partition.describe().await.is_none_or(|info| info.config != config.into()) {
            partition.configure(replacing(config)).await?;
        }
        Ok(())
    }
}
