//! The storage modes, and a partition's options.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg::{PartitionConfig, Retention};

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
    /// The batching of a hybrid or diskless partition, and the ring of a diskless one.
    pub buffering: BatchingWithRing,
    /// Whether a hybrid or diskless partition keeps only the last record of each key. Default: no.
    pub compaction: Option<KeyCompaction>,
}

impl PartitionOptions {
    /// The defaults of a mode.
    #[must_use]
    pub fn new(mode: StorageMode) -> PartitionOptions {
        let (retention, disk, buffering) = Default::default();
        PartitionOptions { mode, retention, expire_by_timestamp: false, disk, buffering, compaction: None }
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
            StorageMode::Local => PartitionConfig { retention: self.retention, ..self.disk },
            StorageMode::Hybrid => PartitionConfig { tiered: true, compact: false, ..self.disk },
            // The ring trims it.
            StorageMode::Diskless => PartitionConfig { tiered: true, ..PartitionConfig::default() },
        };
        PartitionConfig {
            expire_by_timestamp: self.expire_by_timestamp || config.expire_by_timestamp,
            ..config
        }
    }
}
