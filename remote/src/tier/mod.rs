//! Tiered storage: old records move to an object store, and readers get them through the same API.
//!
//! | module | job |
//! |---|---|
//! | `upload` | Chooses the records that are due and writes them as objects. |
//! | `manifest` | Records which offsets are in which object, and fences stale owners. |
//! | `read` | Serves offsets that are no longer on disk. |
//! | `maintenance` | Applies retention, merges, compacts and scrubs objects, and collects garbage. |
//! | `state` | Stores snapshots of what a program derives from the records. |
//! | `roles` | Shares one store among the nodes of a cluster. |
//! | `owner` | Finds out whether another owner has taken the store. |
//! | `recovery` | Verifies a store, and rebuilds a log from it. |
//!
//! [`Tier`] is the handle. One task per log (`schedule.rs`) runs uploads and maintenance. A record may leave
//! the disk only after its object is verified and the remote manifest refers to it.

mod commands;
mod config;
mod error;
mod handle;
mod maintenance;
mod manifest;
mod owner;
mod panics;
mod read;
mod recovery;
mod roles;
mod schedule;
mod state;
mod status;
mod trim;
mod upload;
mod worker;

pub use config::{KeyCompaction, TierConfig, TierConfigError};
pub use error::TierError;
pub use handle::{Ownership, StartError, Tier};
pub use maintenance::offline_gc::{UnusedObject, delete_unused, find_unused};
pub use manifest::lease::LeaseTerms;
pub use manifest::{catalog, edit};
pub use owner::OWNER_CHECK_INTERVAL;
pub(crate) use owner::Owner;
pub use recovery::inspect::{CorruptObject, Held, read_catalog, verify, verify_partition};
pub use recovery::recover::{RecoverError, Recovered, recover};
pub(crate) use roles::OBJECT_WAL_OWNER;
pub use roles::Roles;
pub use status::TierStatus;
