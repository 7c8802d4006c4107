//! Why a node does not run, and why the metadata did not change.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg_remote::internal::redact;

use crate::image::NodeId;

/// Why a node can't start or go on.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A setting can't work.
    #[error("cluster.{key}={value}: {rule}")]
    Setting {
        /// Its key below `cluster`.
        key: &'static str,
        /// The value given.
        value: String,
        /// What is wrong with it.
        rule: String,
    },
    /// A listener can't be bound.
    #[error("cannot listen for other nodes on {0}: {1}")]
    Listen(SocketAddr, Arc<std::io::Error>),
    /// The data directory is not in a state for this.
    #[error("{0}: {1}")]
    Directory(PathBuf, String),
    /// Raft has failed.
    #[error("Raft has stopped: {0}")]
    Quorum(String),
    /// The metadata log can't be read or written.
    #[error("the metadata log: {0}")]
    Metadata(String),
    /// The other nodes no longer accept this process.
    #[error("{0}")]
    Excluded(String),
}

impl NodeError {
    pub(crate) fn setting(key: &'static str, value: impl ToString, rule: impl Into<String>) -> NodeError {
        NodeError::Setting { key, value: redact::text(&value.to_string()), rule: rule.into() }
    }

    pub(crate) fn replaced(id: NodeId) -> NodeError {
        NodeError::Excluded(format!("another process has joined the cluster as node {id}"))
    }

    pub(crate) fn metadata(error: impl ToString) -> NodeError {
        NodeError::Metadata(error.to_string())
    }
}

/// Why a change of the metadata or of the members was not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The change may still take effect.
    #[error("the controller did not confirm the change in time: is a majority of the nodes running?")]
    Timeout,
    /// Nothing has changed.
    #[error("{0}")]
    Refused(String),
}

/// Why the program on another node has not responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The node has done nothing, for example because its release does not know the request.
    #[error("the node has declined the request")]
    Declined,
    /// The connection has failed, and the request may still take effect.
    #[error("the request or its response was lost")]
    Lost,
}
