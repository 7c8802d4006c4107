//! The write path, one file per step:
//! [`admit`] → [`assign`] → [`group`] → [`persist`] → [`complete`] → [`publish`].
//!
//! The steps that need no I/O are methods of a [`pipeline`], and run on whichever thread has the shard's
//! state. That is the shard's own, where the [`committer`] decides when a group [`start`]s, or that of a
//! waiting [`caller`], to which an idle shard [`lend`]s its state.
//!
//! One commit group accumulates while the previous one is written. It may then wait for the callers that the
//! previous group has released, for less than a commit takes and only while they usually return in that time
//! (`gather.rs`). On a slow device that serves writes concurrently, it starts before the previous one has
//! completed (`overlap.rs`). Groups are still published in order. On a device that is at its limit on
//! operations, it waits for its turn (`spacing.rs`).
//!
//! Lending saves a caller two wake-ups (`handover.rs`). A thread of lower priority than the shard's never
//! borrows the state, because the shard would have to wait for it.
//!
//! # Truncation
//!
//! A truncation of a replica is a control batch in the WAL. It rewrites no file: the runs that it shortens
//! are *clipped* in the manifest.
//!
//! - It waits for the partition's writes in flight, because a commit group stores controls before batches.
//! - Its clips reach the manifest only once it is durable. Otherwise a crash could leave clipped runs without
//!   the truncation.
//! - A seal in progress is clipped when it finishes, and a merge in progress starts over.

pub(crate) mod admit;
mod appenders;
mod assign;
mod caller;
mod capacity;
pub(crate) mod committer;
mod complete;
mod compress;
mod conflict;
mod control;
mod derive;
mod feed;
mod form;
pub(crate) mod formed;
mod gather;
pub(crate) mod group;
mod handover;
mod lend;
mod marker;
#[cfg(test)]
#[path = "handover/tests.rs"]
mod model;
mod open;
mod overlap;
pub(crate) mod oversized;
mod persist;
mod pipeline;
mod planted;
mod precheck;
pub(crate) mod progress;
mod publish;
mod reject;
mod replica;
mod reserve;
mod share;
mod spacing;
mod start;
mod vote;
pub(crate) mod watchdog;

// `handover` takes its lock from here, so that `model` can compile it with shuttle's.
use std::sync::Mutex;
