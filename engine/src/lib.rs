//! A durable log that programs embed.
//!
//! **Thalweg** keeps partitions of records on local disks. An acknowledged record survives a power
//! cut, at the latency the device allows, whatever the number of partitions: all partitions of a
//! shard share one write and one sync per group.
//!
//! ```
//! # let dir = tempfile::tempdir().unwrap();
//! # let mut config = thalweg::Config::new(dir.path());
//! # config.wal.file_bytes = 4 << 20;
//! # config.cache.bytes = 16 << 20;
//! use thalweg::{Engine, PartitionConfig, ReadFrom, Record};
//!
//! let engine = Engine::open(config)?;
//! let orders = engine.create("orders", PartitionConfig::default())?;
//!
//! // Several appends in flight share a group; each ticket is a future, or can be waited for.
//! let tickets: Vec<_> =
//!     (0..10).map(|n| orders.append(Record::new(format!("order {n}")).with_key("alice"))).collect();
//! for ticket in tickets {
//!     println!("durable at {}", ticket.wait()?.base_offset);
//! }
//!
//! for record in orders.read(ReadFrom::Earliest).to_end().records() {
//!     let (offset, record) = record?;
//!     println!("{offset}: {:?}", record.value);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Append and read
//! | To | Call |
//! |---|---|
//! | append, and get a ticket to await or wait for | [`Partition::append`] |
//! | append from a thread that waits anyway | [`Partition::append_blocking`] |
//! | append with an expected offset, a deadline or an early acknowledgement | [`Partition::prepare`] |
//! | append to several partitions | [`Log::append_many`], or [`Log::append_atomic`] for all or nothing |
//! | read in order, and follow | [`Partition::read`] |
//! | read one record, or the last few | [`Partition::get`], [`Partition::last`] |
//! | serve a client that tracks its own offset | [`Partition::fetch`] |
//! | drop what a snapshot covers, and replay the rest | [`Partition::trim`], [`Partition::read`] |
//! | learn a partition's offsets and size | [`Partition::info`] |
//!
//! # Three ways to embed
//! | | Who runs the shard | For |
//! |---|---|---|
//! | [`Engine`] | a pinned thread per shard | any program, any async runtime or none |
//! | [`OwnedShard`] | your loop calls [`turn`](OwnedShard::turn) | programs with an event loop of their own |
//! | [`OwnedShard::open_within`] | a glommio or tokio-uring runtime | programs that live in one |
//!
//! Other processes read a running log through a [`LogView`], or one partition with a [`SharedReader`].
//! A [`NamedReader`] also stores its position, and resumes there.
//!
//! # What is promised
//! - A ticket that resolves without error under [`Ack::Flushed`] (the default) names an offset at
//!   which the record is after any crash or power cut, if the disk keeps what it acknowledged.
//! - Readers see records in offset order, without gap or duplicate, and by default only records
//!   that survive a power cut: nothing that was read is ever un-read.
//! - Corruption is reported and never served. Recovery drops a torn write at the end of the log, and
//!   refuses to open a log that lacks acknowledged records.
//! - After a failed write or sync nothing is acknowledged: the shard stops and reports the cause.
//!
//! # Settings
//! [`Config`] has all settings, and `docs/reference/settings.md` lists their defaults and ranges. A new log
//! takes two files of `wal.file_bytes` for each shard.
//!
//! This reference leaves out older shorthands, the storage formats, and what only Thalweg's own crates call.
//! Those items are still public, and keep working.

#![forbid(unsafe_code)]

mod api;
mod append;
mod backup;
pub mod config;
mod files;
mod ids;
pub mod inspect;
mod mailbox;
mod maintain;
#[doc(hidden)]
pub mod manifest;
mod metrics;
mod paging;
#[cfg(not(feature = "planted"))]
mod planted;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
#[doc(hidden)]
pub mod probe;
mod read;
#[doc(hidden)]
pub mod record;
mod recovery;
mod scheduler;
#[doc(hidden)]
pub mod segment;
mod shard;
#[cfg(feature = "stages")]
#[doc(hidden)]
pub mod stages;
mod state;
#[doc(hidden)]
pub mod superblock;
#[doc(hidden)]
pub mod wal;
#[doc(hidden)]
pub mod wire;

pub use api::backup::Backup;
pub use api::deadline::DeadlineError;
pub use api::engine::Engine;
pub use api::feed::Feed;
#[doc(hidden)]
pub use api::fetching::retry_fetch;
pub use api::fetching::{FetchOptions, Fetched, Fetching};
pub use api::log::{AtomicAppendResult, Creating, Log};
pub use api::lookup::{Lookup, PartitionError};
#[doc(hidden)]
pub use api::memory::{fit_log, read_stored};
pub use api::owned::OwnedShard;
pub use api::partition::{AppendOptions, AppendResult, Partition, TryAppendError};
pub use api::prepared::PreparedAppend;
pub use api::reader::{Reader, Records, Streaming};
pub use api::replica::{OpeningReplica, Replica};
pub use api::shared::{AttachError, LogView, NamedReader, PositionError, SharedReader};
pub use api::ticket::Ticket;
pub use api::write::ReplicaWrite;
pub use backup::{BackupError, BackupProgress, RestoreError, restore, restore_with_progress};
pub use bytes::Bytes;
pub use config::trigger::CompactionTrigger;
pub use config::{Config, ConfigError, MaintenanceConfig, PartitionConfig, Retention};
pub use ids::{FileNumber, GroupNumber, LeaderEpoch, Offset, PartitionId, ShardId, WalPosition, WalSequence};
pub use mailbox::append::{Ack, AppendError, Appended};
#[doc(hidden)]
pub use mailbox::burst::{burst, burst_blocking};
pub use mailbox::feed::FeedItem;
pub use mailbox::fetch::{FetchError, ReadFrom, ReadLevel};
#[doc(hidden)]
pub use mailbox::hold::{RetentionHold, RetentionHolds};
#[doc(hidden)]
pub use mailbox::loss::{Cause, Losses, RefusedBy, Unread};
#[doc(hidden)]
pub use mailbox::owners::{Caller, HandleId};
pub use mailbox::prepare::PrepareError;
pub use mailbox::priority::Priority;
pub use mailbox::progress::ShardProgress;
pub use mailbox::query::PartitionInfo;
#[doc(hidden)]
pub use mailbox::query::{CheckedSegment, DamagedSegment};
#[doc(hidden)]
pub use mailbox::remote::{RemoteFetch, RemoteFrom, RemoteLog, RemoteTrim, UploadBacklog};
pub use mailbox::request::ControlError;
#[doc(hidden)]
pub use mailbox::slot::block_on;
pub use mailbox::watermarks::Watermarks;
pub use mailbox::write::{ReplicaError, ReplicaInfo, WriteResult};
#[doc(hidden)]
pub use maintain::expire::ExpiryScan;
#[doc(hidden)]
pub use maintain::scan::{KeyFilter, KeyScan};
pub use metrics::{DiskStats, Latency, ShardStats};
pub use probe::CommitChoice;
pub use record::{Batch, BatchHeader, BatchKind, BatchView, Header, Record, RecordView};
#[doc(hidden)]
pub use record::{
    DerivedState, OpaqueBatch, OpaqueFormat, OpaqueRecord, OpaqueRecords, OpaqueTransaction, StateSnapshot,
};
pub use recovery::open::OpenError;
pub use recovery::recover::{RecoverError, RecoveryReport};
pub use scheduler::IoPolicy;
pub use thalweg_io::Clock;
pub use thalweg_io::lock::LockError;

/// The former name of [`AtomicAppendResult`].
#[doc(hidden)]
#[deprecated(note = "use `AtomicAppendResult`")]
pub type JointResult = AtomicAppendResult;
/// The former name of [`Watermarks`].
#[doc(hidden)]
#[deprecated(note = "use `Watermarks`")]
pub type Extent = Watermarks;
/// The former name of [`UploadBacklog`].
#[doc(hidden)]
#[deprecated(note = "use `UploadBacklog`")]
pub type Untiered = UploadBacklog;
/// The former name of [`RemoteFetch`].
#[doc(hidden)]
#[deprecated(note = "use `RemoteFetch`")]
pub use mailbox::remote::RemoteFetch as HistoryFetch;
/// The former name of [`RemoteFrom`].
#[doc(hidden)]
#[deprecated(note = "use `RemoteFrom`")]
pub use mailbox::remote::RemoteFrom as HistoryFrom;
/// The former name of [`RemoteLog`].
#[doc(hidden)]
#[deprecated(note = "use `RemoteLog`")]
pub use mailbox::remote::RemoteLog as History;
