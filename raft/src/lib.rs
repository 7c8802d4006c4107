//! Raft storage on the [Thalweg](thalweg) log engine. Consensus itself comes from openraft or raft-rs.
//!
//! A [`RaftStore`] holds the logs of any number of Raft groups. They share the engine's WAL, so one sync
//! covers the entries and hard states of all groups that write at the same time.
//!
//! ```
//! # let dir = tempfile::tempdir().unwrap();
//! # let mut config = thalweg::Config::new(dir.path());
//! # config.wal.file_bytes = 4 << 20;
//! # config.cache.bytes = 16 << 20;
//! use thalweg_raft::{Entry, HardState, RaftStore};
//!
//! let engine = thalweg::Engine::open(config)?;
//! let store = RaftStore::open(engine.log())?;
//! let log = store.group(7)?;
//!
//! log.save(Some(HardState::new(1, 3, 0)), &[Entry::new(1, 1, "a"), Entry::new(1, 2, "b")])?;
//! // A new leader replaces the entries that were not committed.
//! log.save(Some(HardState::new(2, 4, 2)), &[Entry::new(2, 2, "c")])?;
//! assert_eq!(log.entry(2)?.data, "c");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | Layer | What it is |
//! |---|---|
//! | [`GroupLog`] | One group's entries, hard state and snapshot, on disk or in memory. |
//! | [`Application`] | Your state machine. [`kv`] has a key-value store. |
//! | [`Storage`] | Both together: applies each committed entry once, and takes snapshots. |
//! | `openraft`, `raft_rs` | The adapters, behind the features `openraft` and `raft-rs`. |
//! | `openraft_0_10`, `openraft_0_9` | Log storage for an openraft program with its own types. |
//! | `testing` | A deterministic cluster on simulated disks, with the feature `raft-rs`. |

#![forbid(unsafe_code)]

#[cfg(any(feature = "openraft", feature = "openraft-0-9"))]
mod async_log;
#[cfg(any(feature = "openraft", feature = "raft-rs"))]
mod backlog;
#[cfg(any(feature = "openraft", feature = "openraft-0-9"))]
mod codec;
mod encoding;
#[cfg(any(feature = "openraft", feature = "raft-rs"))]
mod entries;
mod error;
#[cfg(any(feature = "openraft", feature = "raft-rs"))]
mod identity;
#[doc(hidden)]
pub mod internal;
pub mod kv;
mod log;
#[cfg(feature = "openraft")]
pub mod openraft;
#[cfg(feature = "openraft")]
pub mod openraft_0_10;
#[cfg(feature = "openraft-0-9")]
pub mod openraft_0_9;
mod planted;
#[cfg(feature = "raft-rs")]
pub mod raft_rs;
mod sole_member;
mod storage;
#[cfg(feature = "raft-rs")]
pub mod testing;
#[cfg(any(feature = "openraft", feature = "openraft-0-9"))]
mod typed_log;
mod types;
mod wait;

pub use bytes::Bytes;
#[cfg(any(feature = "openraft", feature = "openraft-0-9"))]
pub use codec::{Codec, MessagePack};
pub use error::{Error, Result};
pub use log::{GroupLog, RaftStore, Saving, Snapshot, SnapshotReader, SnapshotWriter, StoreConfig, Stored};
pub use storage::{Application, SnapshotSource, SnapshotTask, Storage};
pub use types::{Applied, Entry, EntryType, HardState};
pub use wait::with_shard;
