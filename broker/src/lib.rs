//! A Kafka-compatible broker on the Thalweg log engine.
//!
//! Standard clients talk to it unchanged. A producer's record batch is validated, corrected or recompressed
//! if necessary, and stored as one batch of the engine. Consumers get it as it was stored: only its base
//! offset and leader epoch are set on the way. `acks=1` and `acks=all` both mean that the batch survives a
//! power cut.
//!
//! This crate is a part of the `thalweg` binary, and promises no stable interface.
//! `ARCHITECTURE.md` follows a produce request and a fetch request through the files.
//!
//! # Layers
//!
//! A module imports only from those after it in this table. `tests/tidy.py` has the complete order.
//!
//! | Module | Job |
//! |---|---|
//! | `node` | Starts and stops a single broker, a stateless one or a cluster's node. |
//! | `recovery` | Rebuilds a broker from its bucket, or a cluster from its backups. |
//! | `admin`, `server` | Serve HTTP and Kafka connections. |
//! | `requests` | Authorizes a request, calls a service and encodes the response. |
//! | `services` | Defines `Broker`, which holds the services below. |
//! | `backups` | Runs the backup that an administrator has started. |
//! | `transactions` | Coordinates transactions. |
//! | `spreading` | Gives librdkafka producers more connections. |
//! | `catalog` | Keeps the topics, and opens their partitions. |
//! | `groups`, `fetch_sessions` | Coordinate consumer groups, and remember what consumers fetch. |
//! | `transport` | Holds requests and responses, and reserves their memory. |
//! | `partition` | Serves produce, fetch and offsets, whatever commits the records. |
//! | `tiering`, `topology` | Start tiered storage, and know which broker leads what. |
//! | `quotas`, `client`, `security` | Hold the quotas, the CLI's Kafka client, and users and ACLs. |
//! | `metadata` | Executes commands on the metadata log. |
//! | `log_format` | Tells the engine how to read and expire topics. |
//! | `settings`, `producers`, `metrics`, `config`, `protocol`, `batch` | Store nothing. |
//!
//! # What deletes data
//!
//! These are the places, in all crates, that delete a broker's data, listed by who decides. Whatever expires
//! uses the time that a node's peers have confirmed. Grace periods and sessions use the monotonic clock.
//!
//! **A partition's leader** decides on:
//!
//! - Retention on disk (`engine/src/maintain/retain.rs`). Followers trim to its log start
//!   (`broker/src/node/trimming.rs`).
//! - Compaction in the bucket (`remote/src/tier/maintenance/key_compaction.rs`).
//! - A follower's diverging end, and a replica that must be copied again
//!   (`cluster/src/replication/setup.rs`). Committed records go only after an unclean election, or once the
//!   leader has verified its own copy. For hybrid and diskless partitions, the object WAL decides this
//!   (`remote/src/wal/replay.rs`).
//!
//! **Each replica** removes:
//!
//! - Local copies of the records that the bucket has (`engine/src/maintain/retain.rs`,
//!   `remote/src/modes/storage.rs`, `remote/src/tier/maintenance/disk_tombstones.rs`).
//! - Replaced values, tombstones, markers and aborted records (`engine/src/maintain/compact.rs`).
//!   Tombstones wait for absent replicas.
//! - Idle producers, by age or at their bound (`broker/src/partition/state/forgetting.rs`).
//!
//! **The controller** applies the committed retention settings to the bucket, and every disk follows
//! (`remote/src/tier/maintenance/retention.rs`, `remote/src/tier/ranges.rs`).
//!
//! **A coordinator** removes offsets, groups and transactional ids when they are idle or a client asks
//! (`broker/src/groups/sweep.rs`, `broker/src/transactions/coordinator.rs`).
//!
//! **An administrator** removes:
//!
//! - Records before an offset, with DeleteRecords (`broker/src/partition/offsets.rs`).
//! - A topic with its offsets, a moved replica, or the old copy after a change of mode. The metadata log
//!   commits that first (`broker/src/catalog/reconciler.rs`, `broker/src/catalog/modes/`,
//!   `cluster/src/replication/slot.rs`, `broker/src/node/roles.rs`).
//! - What a rebuilt quorum supersedes or does not know. It also expires after `cluster.set_aside_ms`
//!   (`broker/src/catalog/set_aside.rs`).
//! - Data that the commands `log delete`, `log trim`, `repair`, `recover` and `tier` discard.
//!
//! **Cleanup** removes what the durable state no longer needs:
//!
//! - A single broker's partitions that no topic in its metadata log has, unless a repair has lost it
//!   (`broker/src/catalog/local.rs`, `remote/src/modes/registry.rs`, `remote/src/tier/upload/metadata.rs`).
//! - Objects that the remote manifest does not refer to, after `tier.gc_grace_ms`
//!   (`remote/src/tier/maintenance/gc.rs`, `remote/src/tier/maintenance/sweep.rs`,
//!   `remote/src/tier/maintenance/lost_pages.rs`).
//! - The spare copy of an object with metadata, after that object (`remote/src/tier/maintenance/spares.rs`).
//! - WAL objects, once the remote manifest has their records (`remote/src/wal/cleanup.rs`).
//! - Old Raft entries, checkpoints and snapshots, once a newer snapshot is durable (`raft/src/log/`,
//!   `cluster/src/replication/checkpoints.rs`, `broker/src/partition/state/snapshots.rs`,
//!   `remote/src/tier/state/archive.rs`).
//! - Segments that have left a shard's manifest (`engine/src/maintain/remove.rs`), and a torn end of the WAL,
//!   which goes into quarantine (`engine/src/wal/decide.rs`).
//! - The first seed's logs from an interrupted founding, which has served no client
//!   (`cluster/src/membership/directory.rs`).

#![forbid(unsafe_code)]
#![allow(rustdoc::private_intra_doc_links, reason = "the comments are for readers of the source")]

mod admin;
mod backups;
pub mod batch;
mod catalog;
pub mod client;
mod clock;
pub mod config;
mod errors;
mod fetch_sessions;
#[cfg(test)]
mod fixture;
pub mod groups;
mod log_format;
pub mod metadata;
mod metrics;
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
mod session;
mod settings;
mod space;
mod spreading;
mod tiering;
mod topology;
mod transactions;
mod transport;

/// How a client starts and follows a backup.
pub mod backup {
    pub use crate::backups::{BackupStatus, RESOURCE_TYPE, SimulatedBackups};
}

/// Starts, serves and stops a broker.
pub mod broker {
    pub use crate::node::{BrokerError, Deployment, MemoryPlan, Running};
    pub use crate::services::Broker;
}

/// The broker as a node of a cluster.
pub mod cluster {
    pub use crate::node::{
        ClusterError, init, read_metadata, recover_quorum, recover_quorum_with_topics, restore,
    };
    pub use crate::recovery::{NodeBackup, RestoreError, RestoreOptions, Restored};
    pub use crate::topology::{ClusterOperation, OPERATION_KEY, RESOURCE_TYPE};
}

/// Tiered storage, and recovery from it.
pub mod history {
    pub use crate::recovery::{
        Acceptance, Continued, Recovery, RecoveryError, begin_store_of_node, bring_metadata_home, drill,
        heal_metadata, recover,
    };
    pub use crate::tiering::{Places, check_closed, copy, has_stateless_broker};
}

/// Topics, their settings and their partitions.
pub mod topics {
    pub use crate::catalog::Topic;
    pub use crate::clock::now_ms;
    pub use crate::settings::{Settings, all_settings, defaultable_settings};
}
