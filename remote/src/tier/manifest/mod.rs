//! The remote manifest, which says which offsets of which partition are in which object.
//!
//! Its *root* is a sequence of numbered versions, each created by a conditional write. A version holds
//! either changes or a snapshot of the root. Old runs leave the root for immutable *index pages*.
//!
//! | file | job |
//! |---|---|
//! | `catalog`, `op`, `apply` | The root's state, its changes, and their rules. |
//! | `edit`, `version`, `snapshot`, `page`, `codec` | The bytes of versions and pages. |
//! | `index` | Finds runs in the root and in pages. |
//! | `proposal` | Fits planned changes to the current state, or refuses them. |
//! | `forward` | The messages that carry proposals to the node that commits them. |
//! | `log`, `shared`, `versions` | Writes and reads versions, and fences stale owners. |
//! | `obsolete`, `repair` | Deletes old versions; makes up for lost ones. |
//! | `local_copy`, `lease` | The root's copy on disk; the optional upload lease. |
//!
//! # Layout
//!
//! ```text
//! catalog/N, N+1, ...   the root: a snapshot, then changes     in memory on every node
//!    partition -> [oldest runs] [page] [page] [recent runs]
//!                                  |
//! index/FILE            up to 1,024 runs of one partition      read on demand, through a cache
//!                                  |
//! segment/FILE.log      the records
//! ```
//!
//! The root has one summary for each page. A summary has the form of a run, so retention and searches treat
//! both alike, and a lookup needs at most one page. A page has only one partition, so that partition's leader
//! changes it alone.
//!
//! Short runs share objects, and the root counts the references to those. Before a run moves to a page,
//! rewriting gives it an object of its own. That object leaves the root with the run, and is garbage as soon
//! as the run is dropped. The root also knows which file numbers are *settled*: committed, or abandoned.
//!
//! Pages are like Redpanda's spillover manifests, the two kinds of object like AutoMQ's stream set objects
//! and stream objects, and the numbered versions like SlateDB's.
//!
//! # Alternatives
//!
//! A cluster's nodes share one sequence of versions. A sequence for each writer would need no committer, but
//! every reader would have to merge the sequences, and every change of leader would have to fence one.
//!
//! A broker keeps no upload lease in its own log. The directory lock already does that job, and on a full
//! disk the lease would block the uploads that free space.

mod apply;
pub mod catalog;
mod codec;
pub mod edit;
pub(crate) mod file_set;
pub(crate) mod forward;
pub(crate) mod index;
pub(crate) mod lease;
pub(crate) mod local_copy;
pub(crate) mod log;
#[cfg(test)]
pub(super) mod model;
mod obsolete;
pub(crate) mod op;
pub(crate) mod page;
pub(crate) mod proposal;
pub(crate) mod repair;
pub(crate) mod root;
pub(crate) mod shared;
mod snapshot;
pub(crate) mod version;
pub(crate) mod versions;
