//! Replication of partitions between nodes. A [`controller`] decides changes of the metadata [`image`], and
//! each node's [`replication`] follows them; those are state machines without clocks or sockets. A [`node`]
//! runs them, with Raft to appoint the controller.
//!
//! This crate is a part of the `thalweg` binary, and promises no stable interface.
//!
//! # Layers
//!
//! A module imports only from those after it in this table, and a type's methods are in the module that
//! defines it. Each part of a running node owns its state, and holds the parts below it.
//!
//! | Module | Job |
//! |---|---|
//! | `node` | Starts and stops the parts, and accepts other nodes' connections. |
//! | `membership` | Founds, joins and leaves a cluster. |
//! | `metadata_log` | Changes, replicates and applies the metadata, and runs the replicators. |
//! | `calls`, `health` | Send requests and heartbeats to other nodes. |
//! | `local` | Holds this node's identity and applied metadata. |
//! | `quorum`, `peer` | Run Raft and the connections between nodes. |
//! | `messages`, `records`, `config` | Define what nodes send, what the metadata log stores, and settings. |
//! | `replication`, `controller`, `image` | Make the decisions, as state machines. |

#![forbid(unsafe_code)]
#![allow(rustdoc::private_intra_doc_links, reason = "the comments are for readers of the source")]

mod calls;
pub mod config;
pub mod controller;
mod error;
#[cfg(test)]
mod golden;
mod health;
mod ids;
pub mod image;
mod local;
mod membership;
mod messages;
mod metadata_log;
pub mod net;
pub mod node;
pub mod peer;
#[cfg(feature = "planted")]
pub mod planted;
#[cfg(not(feature = "planted"))]
mod planted;
mod quorum;
mod records;
pub mod replication;
