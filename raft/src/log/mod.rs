//! The logs of Raft groups, on the engine or in memory.
//!
//! A group is a [replica](thalweg::Replica), and an entry's index is its offset. Everything else about a
//! group is a few small records in its shard's state log, written atomically with the entries.

mod cache;
mod disk;
mod fencing;
mod group;
#[cfg(any(feature = "openraft", feature = "openraft-0-9", feature = "raft-rs"))]
mod metadata;
mod records;
mod saving;
mod slots;
mod snapshot;
mod state_log;
mod store;
mod terms;
mod view;

pub use group::{GroupLog, Stored};
pub use saving::Saving;
pub use snapshot::{Snapshot, SnapshotReader, SnapshotWriter};
pub use store::{RaftStore, StoreConfig};
#[cfg(any(feature = "openraft", feature = "raft-rs"))]
pub(crate) use view::IdentityState;
