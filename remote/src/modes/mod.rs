//! Storage modes: each partition chooses where its records are committed.
//!
//! | Mode | [`WalBackend`] | [`SegmentBackend`] | [`BufferStrategy`] |
//! |---|---|---|---|
//! | local | the disk | the disk | [`WriteThrough`] |
//! | hybrid | the disk, then the object WAL | the disk and the object store | [`Batching`] |
//! | diskless | the object WAL | the object store | [`BatchingWithRing`] |
//!
//! Programs use [`ObjectLog`]. A [`ComponentFactory`] puts a program's own components in place, and
//! [`conformance`] tests them.
//!
//! Hybrid partitions share the engine and the remote manifest of tiered local ones. Diskless partitions have
//! an engine in memory, and so their own tiered storage and manifest. Each object WAL has its own request
//! slots, so that merges and reads cannot take them. Its threads keep their priority, but a takeover also
//! waits for those of tiered storage.

mod components;
pub mod conformance;
pub(crate) mod copy;
mod mode;
mod object_clock;
mod object_cursors;
pub(crate) mod object_log;
mod object_partition;
mod outcomes;
mod pending;
pub(crate) mod positions;
mod registry;
pub(crate) mod storage;
pub(crate) mod table;
mod wal_backend;

pub use components::{ComponentFactory, Components, LocalSegments, SegmentBackend};
pub(crate) use copy::PartitionCopy;
pub use mode::{PartitionOptions, StorageMode};
pub use object_log::{ObjectLog, ObjectLogConfig};
pub use object_partition::ObjectPartition;
pub use pending::Pending;
pub(crate) use positions::Positions;
pub use storage::ModeStats;
pub(crate) use storage::{Storage, StorageConfig};
pub(crate) use table::Table;
pub use wal_backend::{Admission, Durability, WalBackend, WriteGuarantee, Written};

pub use crate::wal::{
    Batching, BatchingWithRing, BufferStrategy, WalError, WalLimits, WalPartition, WalStats, WriteThrough,
};
