//! A durable log that programs embed.
//!
//! Thalweg keeps *partitions* of records on a local disk. Each record has an *offset*, counted from 0, and an
//! acknowledged record survives a power cut. All partitions of a *shard*, which is one thread, share each
//! write and sync, so their number hardly affects the latency. No async runtime is needed, and any will do.
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! use thalweg::{Config, Engine, PartitionConfig, ReadFrom, Record};
//!
//! let engine = Engine::open(Config::small(dir.path()))?; // `Config::new` for full speed
//! let orders = engine.open_or_create("orders", PartitionConfig::default())?;
//!
//! let ticket = orders.append(Record::new("buy 5").with_key("alice"));
//! println!("durable at {}", ticket.wait()?.base_offset); // or `.await`
//!
//! for record in orders.read(ReadFrom::Earliest).to_end().records() {
//!     let (offset, record) = record?;
//!     println!("{offset}: {:?}", record.value);
//! }
//! engine.close()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to start
//! Most programs need five types. An [`Engine`] opens a directory, and dereferences to its [`Log`], which
//! creates and finds each [`Partition`]. An append returns a [`Ticket`], and a read returns a [`Reader`].
//!
//! | To | Use |
//! |---|---|
//! | append | [`Partition::append`], or [`append_blocking`](Partition::append_blocking) if you wait anyway |
//! | append many small records from a thread that must not be delayed | [`Partition::appender`] |
//! | append with an expected offset, a deadline or an early acknowledgement | [`Partition::prepare`] |
//! | append to several partitions | [`Log::append_many`], or [`Log::append_atomic`] for all or nothing |
//! | read in order, and follow | [`Partition::read`] |
//! | read up to an offset or time, or newest first | [`Reader::until`], [`Partition::read_backward`] |
//! | read one record, or the last few | [`Partition::get`], [`Partition::last`] |
//! | serve a client that tracks its own offset | [`Partition::fetch`] |
//! | learn offsets, sizes and latencies | [`Partition::info`], [`Log::stats`] |
//! | remove old records | [`Partition::trim`], or [`Retention`] and compaction in [`PartitionConfig`] |
//! | erase removed records from the files and the store now | [`Log::erase`] |
//! | read from another process | [`LogView`], [`SharedReader`], or [`NamedReader`], which resumes |
//! | read many partitions, also later ones | [`prefix::PrefixReader`] |
//! | back up and restore | [`Log::backup`], [`restore`] |
//! | take appends back, as a replication protocol does | [`Replica`] |
//! | run the shard in your own loop, or in glommio or tokio-uring | [`OwnedShard`] |
//! | change the settings | [`Config`], whose sections are in [`config`] |
//!
//! Each operation has its own error type, such as [`OpenError`], [`AppendError`] and [`FetchError`].
//! [`detail`] has the types that a program rarely names.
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
//! The guide is `docs/embed/rust.md`, and `docs/reference/settings.md` lists the defaults and ranges.

#![forbid(unsafe_code)]

mod api;
mod append;
mod backup;
mod clock;
pub mod config;
pub mod detail;
mod files;
mod ids;
mod inspect;
#[doc(hidden)]
pub mod internal;
mod mailbox;
mod maintain;
mod manifest;
mod metrics;
mod paging;
mod planted;
mod probe;
mod read;
mod record;
mod recovery;
mod scheduler;
mod segment;
mod shard;
#[cfg(feature = "stages")]
mod stages;
mod state;
mod superblock;
mod wal;
mod wire;

pub use api::backup::Backup;
pub use api::deadline::DeadlineError;
pub use api::engine::Engine;
pub use api::fetching::{FetchOptions, Fetched, Fetching};
pub use api::log::Log;
pub use api::lookup::{Lookup, PartitionError};
pub use api::owned::OwnedShard;
pub use api::partition::{AppendOptions, AppendResult, Partition, TryAppendError};
pub use api::prepared::PreparedAppend;
pub use api::reader::{Reader, Records, Streaming};
pub use api::replica::Replica;
pub use api::shared::{AttachError, LogView, NamedReader, PositionError, SharedReader};
pub use api::ticket::Ticket;
pub use api::write::ReplicaWrite;
pub use backup::{BackupError, BackupProgress, RestoreError, restore};
pub use bytes::Bytes;
pub use config::{Config, MaintenanceConfig, PartitionConfig, Retention};
pub use ids::{LeaderEpoch, Offset, PartitionId};
pub use mailbox::append::{Ack, AppendError, Appended};
pub use mailbox::fetch::{FetchError, ReadFrom, ReadLevel};
pub use mailbox::query::PartitionInfo;
pub use mailbox::request::ControlError;
pub use mailbox::write::ReplicaError;
pub use metrics::ShardStats;
pub use record::{Batch, BatchView, Header, Record, RecordView};
pub use recovery::open::OpenError;
pub use scheduler::IoPolicy;

/// The only writer of a partition, for many small records.
pub mod appender {
    pub use crate::api::appender::{Appender, Durability};
    pub use crate::record::BorrowedRecord;
}

/// One reader for all partitions whose names begin with a prefix.
///
/// The reader has these limits:
///
/// - It reads the files, and not a writer's shared tail. It fails on replicas.
/// - It may not notice a partition that is created and deleted between two of its reads.
/// - It reads a new partition from offset 0, so `begin_at` looks like a trim, and needs a `seek`.
/// - After a restore or a rollback, it reports the partitions that the copy lacks as deleted.
/// - A power cut can lose the entry of a partition that was first read since the last sync. The reader then
///   does not report that partition's deletion.
/// - A wake-up and a store take time in proportion to the partitions that changed. Opening, the view's update
///   after each sealed WAL file, and the position's occasional snapshot take time in proportion to all
///   partitions.
/// - The position's file grows only when partitions are added, and never shrinks.
pub mod prefix {
    pub use crate::api::shared::prefix::{Event, PrefixError, PrefixReader};
}
