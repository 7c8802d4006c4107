//! A Kafka-compatible broker on the Thalweg log engine.
//!
//! Standard clients talk to it unchanged. A producer's record batch is validated, corrected or
//! recompressed if necessary, and stored as one batch of the engine. Consumers get it as it was stored: only
//! its base offset and leader epoch are set on the way.
//! `acks=1` and `acks=all` both mean that the batch survives a power cut.
//!
//! `ARCHITECTURE.md` follows a produce request and a fetch request through the files.

#![forbid(unsafe_code)]

pub mod admin;
mod backups;
pub mod batch;
mod catalog;
pub mod client;
mod clock;
pub mod config;
pub mod errors;
mod fetch_sessions;
#[cfg(test)]
mod fixture;
pub mod groups;
pub mod metadata;
pub mod metrics;
mod mutex;
mod node;
mod partition;
#[cfg(feature = "planted")]
pub mod planted;
#[cfg(not(feature = "planted"))]
mod planted;
pub mod producers;
pub mod protocol;
mod quotas;
mod re2;
mod recovery;
mod refusal;
mod requests;
pub mod security;
pub mod server;
mod services;
pub mod session;
mod settings;
mod spreading;
mod tiering;
mod topology;
pub mod transactions;
mod transport;

/// How a client starts and follows a backup.
pub mod backup {
    pub use crate::backups::{BackupStatus, RESOURCE_TYPE, SimulatedBackups};
}

/// Starts, serves and stops a broker.
pub mod broker {
    pub use crate::node::{BrokerError, BrokerOptions, Deployment, Running};
    pub use crate::services::Broker;
}

/// The broker as a node of a cluster.
pub mod cluster {
    pub use crate::node::{
        ClusterError, init, is_recovered_cluster, read_metadata, recover_quorum, recover_quorum_with_topics,
        restore,
    };
    pub use crate::recovery::{NodeBackup, RestoreError, RestoreOptions, Restored};
    pub use crate::topology::{ClusterOperation, OPERATION_KEY, RESOURCE_TYPE};
}

/// Tiered storage, and recovery from it.
pub mod history {
    pub use crate::recovery::{
        Recovery, RecoveryError, begin_store_of_node, bring_metadata_home, heal_metadata, recover,
    };
    pub use crate::tiering::{History, HistoryError, Places, copy, has_stateless_broker};
}

/// Topics, their settings and their partitions.
pub mod topics {
    pub use crate::catalog::{Catalog, Rules, Topic, TopicError};
    pub use crate::clock::now_ms;
    pub use crate::partition::{Appending, Guarded, Placed, TopicPartition};
    pub use crate::settings::{
        Kind, SETTINGS, Setting, Settings, SettingsError, TimestampType, all_settings, defaultable_settings,
    };
}
