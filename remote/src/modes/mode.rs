//! The storage modes, and a partition's options.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg::internal::PartitionExt;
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
/// they omit. A field is stated if it differs from its default, and a `with_` method states any value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionOptions {
    /// It cannot change once the partition exists.
    pub mode: StorageMode,
    /// How much is kept in all. Default: everything.
    pub retention: Retention,
    /// See [`PartitionConfig::expire_by_timestamp`]. Default: false.
    pub expire_by_timestamp: bool,
    /// For a hybrid partition, what stays on disk and how it is cut into segments.
    pub disk: PartitionConfig,
    /// The batching of a hybrid or diskless partition, and the ring of a diskless one. It is not stored.
    pub buffering: BatchingWithRing,
    /// Whether a hybrid or diskless partition keeps only the last record of each key. Default: no.
    pub compaction: Option<KeyCompaction>,
    stated: Stated,
    /// Whether they are a program's statement. Otherwise they replace all of a partition's settings.
    is_opening: bool,
}

/// The options that are stated even if they have their defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stated {
    retention: bool,
    expire_by_timestamp: bool,
    compaction: bool,
}

impl PartitionOptions {
    /// The defaults of a mode.
    #[must_use]
    pub fn new(mode: StorageMode) -> PartitionOptions {
        PartitionOptions {
            mode,
            retention: Retention::default(),
            expire_by_timestamp: false,
            disk: PartitionConfig::default(),
            buffering: BatchingWithRing::default(),
            compaction: None,
            stated: Stated::default(),
            is_opening: false,
        }
    }

    /// States both limits of `retention`.
    #[must_use]
    pub fn with_retention(mut self, retention: Retention) -> PartitionOptions {
        self.stated.retention = true;
        PartitionOptions { retention, ..self }
    }

    /// States `expire_by_timestamp`.
    #[must_use]
    pub fn with_expire_by_timestamp(mut self, expire_by_timestamp: bool) -> PartitionOptions {
        self.stated.expire_by_timestamp = true;
        PartitionOptions { expire_by_timestamp, ..self }
    }

    /// States `compaction`.
    #[must_use]
    pub fn with_compaction(mut self, compaction: Option<KeyCompaction>) -> PartitionOptions {
        self.stated.compaction = true;
        PartitionOptions { compaction, ..self }
    }

    /// A program's statement, with the `stored` value of each option that it omits.
    pub(super) fn or(mut self, stored: &PartitionOptions) -> PartitionOptions {
        if !self.stated.retention {
            self.retention.bytes_max = self.retention.bytes_max.or(stored.retention.bytes_max);
            self.retention.age_max_ms = self.retention.age_max_ms.or(stored.retention.age_max_ms);
        }
        if !self.stated.expire_by_timestamp {
            self.expire_by_timestamp |= self.disk.expire_by_timestamp || stored.expire_by_timestamp;
        }
        if !self.stated.compaction {
            self.compaction = self.compaction.or(stored.compaction);
        }
        PartitionOptions { is_opening: true, ..self }
    }

    pub(super) fn buffer(&self) -> Arc<dyn BufferStrategy> {
        match self.mode {
            StorageMode::Local => Arc::new(WriteThrough),
            StorageMode::Hybrid => Arc::new(self.buffering.batching),
            StorageMode::Diskless => Arc::new(self.buffering),
        }
    }

    pub(super) fn in_engine(&self) -> PartitionConfig {
        let Retention { bytes_max, age_max_ms } = self.retention;
        let config = match self.mode {
            StorageMode::Local => {
                self.disk.with_retention_bytes_max(bytes_max).with_retention_age_max_ms(age_max_ms)
            }
            StorageMode::Hybrid => self.disk.with_tiered(true).with_compact(false),
            // The ring trims it.
            StorageMode::Diskless => PartitionConfig::default().with_tiered(true),
        };
        config.with_expire_by_timestamp(self.expire_by_timestamp || config.expire_by_timestamp)
    }

    /// Gives the options to the engine's existing partition.
    pub(super) async fn apply(&self, partition: &Partition) -> Result<(), ControlError> {
        let config = self.in_engine();
        if self.is_opening {
            partition.restate(config).await?;
        } else if partition.describe().await.is_none_or(|info| info.config != config) {
            partition.configure(config.with_all_stated()).await?;
        }
        Ok(())
    }
}
