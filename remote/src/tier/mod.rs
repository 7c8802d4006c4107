//! Tiered storage: old records move to an object store, and readers get them through the same API.
//!
//! A module imports only from those after it in this table. `tests/tidy.py` checks that.
//!
//! | module | job |
//! |---|---|
//! | `handle` | Starts the tasks, and passes commands to them. |
//! | `recovery` | Verifies a store, rebuilds a log from it, and accepts an older copy of either. |
//! | `maintenance` | The task that applies retention, rewrites, pages and scrubs, and collects garbage. |
//! | `upload`, `follow` | The task that uploads the records that are due, and reads other nodes' commits. |
//! | `context` | What those two tasks share: the log, the store and the ownership of the manifest. |
//! | `committer` | The task that commits the changes of all other tasks and nodes to the manifest. |
//! | `status`, `health` | Hold the counters, the upload backlog and the partitions' settings. |
//! | `ranges`, `read` | Tell the shards which offsets are in the store, and serve those offsets. |
//! | `state` | Stores snapshots of what a program derives from the records. |
//! | `names` | Numbers new objects. |
//! | `owner`, `restored` | Detect that the store belongs to another log. |
//! | `manifest` | Records which offsets are in which object, and fences stale owners. |
//! | `starts` | Tells a data directory from its older copies. |
//! | `commands`, `roles`, `lifetime`, `scrub_period`, `panics`, `error`, `config` | Define shared types. |
//!
//! [`Tier`] is the handle. A record may leave the disk only after its object is verified and the remote
//! manifest refers to it.
//!
//! The tasks run on two threads of their own, because the HTTP and TLS libraries need tokio. Those threads
//! avoid the shards' cores and yield often, so as not to delay the kernel threads that complete commits.

mod commands;
mod committer;
mod config;
mod context;
mod error;
mod follow;
mod handle;
mod health;
mod lifetime;
mod maintenance;
mod manifest;
mod names;
mod owner;
mod panics;
mod ranges;
mod read;
mod recovery;
mod restored;
mod roles;
mod scrub_period;
mod starts;
mod state;
mod status;
mod upload;

pub use config::{KeyCompaction, TierConfig, TierConfigError};
pub use error::TierError;
pub use handle::{Ownership, StartError, Tier};
pub use health::ManifestStatus;
pub use maintenance::offline_gc::{UnusedObject, delete_unused, find_unused};
pub use manifest::lease::LeaseTerms;
pub(crate) use manifest::versions::numbers_after;
pub use manifest::{catalog, edit};
pub use owner::OWNER_CHECK_INTERVAL;
pub(crate) use owner::Owner;
pub use recovery::accept::Acceptance;
pub use recovery::inspect::{CorruptObject, Held, read_catalog, read_catalog_root, verify, verify_partition};
pub use recovery::recover::{RecoverError, Recovered, recover};
#[doc(hidden)]
pub use restored::check_restored;
pub(crate) use roles::OBJECT_WAL_OWNER;
pub use roles::Roles;
pub(crate) use scrub_period::scrub_period_ms;
pub use scrub_period::set_scrub_period;
#[doc(hidden)]
pub use starts::{KnownStarts, StartCheck, Starts};
pub use status::TierStatus;
