//! The adapter for [raft-rs](raft).
//!
//! A [`Node`] has no thread, clock or socket: its owner calls [`tick`](Node::tick), [`step`](Node::step) and
//! [`ready`](Node::ready). A [`RunningNode`] does that on a thread of its own. Messages leave through a
//! [`Transport`] of yours, as [`Envelope`]s that can be written to any stream.
//!
//! A program that drives its own `RawNode` needs only a [`LogStore`].
//!
//! A `LogStore` passes a snapshot in memory. A `Node` streams it, but handles no messages while it takes one.
//! A leader stops keeping entries for a follower that is silent for an election timeout, or for
//! `snapshot_timeout_ticks` after a snapshot.
//!
//! raft-rs depends on protobuf 2, whose parser has no recursion limit (RUSTSEC-2024-0437). The adapter parses
//! only membership changes as protobuf, and limits them to 2 KiB, which bounds the recursion.

mod claims;
mod convert;
mod envelope;
mod followers;
mod log_store;
mod members;
mod node;
mod running;
mod store;

/// The version of raft-rs that this adapter is built for.
pub use ::raft as upstream;
pub use envelope::{Envelope, Transport};
pub use log_store::LogStore;
pub use members::bootstrap;
pub(crate) use members::is_sole_member;
pub use node::{Event, Node, NodeConfig, RequestId, Status};
pub use running::RunningNode;
