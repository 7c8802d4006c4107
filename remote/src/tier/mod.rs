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
//! | `pace` | Fits the size of uploads to the link. |
//! | `read_only` | Serves the fetches of a process that does not own the store, and follows its manifest. |
//! | `ranges`, `read` | Tell the shards which offsets are in the store, and serve those offsets. |
//! | `cursors` | Copies the cursors of subscriptions to the manifest, and restores them from it. |
//! | `state` | Stores snapshots of what a program derives from the records. |
//! | `names` | Numbers new objects. |
//! | `owner`, `restored` | Detect that the store belongs to another log. |
//! | `manifest` | Records which offsets are in which object, and fences stale owners. |
//! | `starts` | Tells a data directory from its older copies, and a running owner from one that has closed. |
//! | `claim`, `requests` | Stop a program's changes if it has lost its store, or a recovery asks for it. |
//! | `commands`, `roles`, `lifetime`, `panics`, `error`, `config` | Define shared types. |
//!
//! [`Tier`] is the handle. A record may leave the disk only after its object is verified and the remote
//! manifest refers to it.
//!
//! The tasks run on two threads of their own, because the HTTP and TLS libraries need tokio. Those threads
//! avoid the shards' cores and yield often, so as not to delay the kernel threads that complete commits.

pub(crate) mod claim;
mod commands;
mod committer;
pub(crate) mod config;
mod context;
pub(crate) mod cursors;
mod error;
mod follow;
pub(crate) mod handle;
mod health;
mod lifetime;
pub(crate) mod maintenance;
pub(crate) mod manifest;
mod names;
pub(crate) mod owner;
mod pace;
mod panics;
mod ranges;
mod read;
pub(crate) mod read_only;
pub(crate) mod recovery;
mod requests;
pub(crate) mod restored;
pub(crate) mod roles;
pub(crate) mod starts;
mod state;
mod status;
mod upload;

pub use config::{KeyCompaction, TierConfig, TierConfigError};
pub use error::{Conflict, TierError};
pub(crate) use handle::{Ownership, TierExt, open_tier};
pub use handle::{StartError, Tier};
pub use health::ManifestStatus;
pub(crate) use manifest::versions::numbers_after;
pub(crate) use owner::Owner;
pub use recovery::accept::Acceptance;
pub use recovery::error::RecoverError;
pub use recovery::inspect::Held;
pub use recovery::recover::{Recovered, recover};
pub(crate) use roles::{OBJECT_WAL_OWNER, Roles};
pub(crate) use starts::Starts;
pub use status::TierStatus;
