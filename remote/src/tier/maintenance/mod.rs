//! The jobs that keep the remote data small and intact. `task` runs them beside the uploads.
//!
//! - Each partition's leader runs `rewrites` (by `layout` and `policy`), `key_compaction`, `from_disk`,
//!   `paging`, and the `scrub` of paged objects. It also reports the `holds` of its retention.
//! - Each node deletes the garbage that it has written (`gc`), and runs `disk_tombstones`.
//! - The node that maintains the store applies `retention`, finds garbage (`sweep`, `lost_pages`), keeps
//!   `spares` of the metadata, reads the snapshots of derived `states`, and runs the `root_check` and the
//!   `scrub` of the root's objects.
//! - An exclusive owner can `erase`, which runs several of these jobs at once for its log.
//!
//! In a cluster, that node is the controller, which also deletes the garbage that no other node does. Key
//! compaction uses the engine's `KeyScan` and `KeyFilter`, so it has the same rules as on disk.

mod ages;
mod disk_tombstones;
pub(crate) mod erase;
mod from_disk;
mod gaps;
mod gc;
pub(crate) mod holds;
mod key_compaction;
mod layout;
mod lost_pages;
pub(crate) mod multipart;
mod object_compaction;
pub(crate) mod offline_gc;
mod paging;
mod policy;
mod purge;
mod repair;
mod retention;
mod rewrite;
mod rewrites;
mod root_check;
mod scrub;
mod single_object;
mod sources;
mod spares;
mod states;
mod sweep;
pub(crate) mod task;
mod tombstones;
