//! The upload path, from records on disk to objects that the remote manifest refers to.
//!
//! 1. `backlog` asks the shards which records are on disk only.
//! 2. `plan` distributes them over objects.
//! 3. `object` reads one plan from the log, uploads it and verifies it.
//! 4. `pipeline` does that for several objects at once, and returns them in plan order.
//! 5. `round` drives these steps, commits the objects to the manifest and informs the shards.
//!
//! `task` alternates rounds with the jobs that must be ordered with them: `flush`, `metadata`, `states` and
//! `trim`.
//!
//! The uploader reads through the engine like any other reader. It therefore gets the same checks, and
//! segments may be merged meanwhile. Each object is one request, which can be retried. Partitions share an
//! object only if they have little to upload, and the same or a similar retention.

pub(crate) mod backlog;
mod entries;
mod flush;
pub(crate) mod metadata;
pub(crate) mod object;
pub(crate) mod pipeline;
pub(crate) mod plan;
mod round;
mod states;
pub(crate) mod task;
mod trim;
