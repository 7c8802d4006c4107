//! What clients and nodes send each other.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Put {
        key: String,
        value: String,
    },
    Get {
        key: String,
    },
    Delete {
        key: String,
    },
    /// Founds the cluster with these ids and addresses, unless it exists.
    Initialize(BTreeMap<u64, String>),
    Add {
        id: u64,
        address: String,
    },
    Remove {
        id: u64,
    },
    Status,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Done(Option<String>),
    /// Ask again: the leader at this address if the node knows it, else the same node.
    Retry(Option<String>),
    Failed(String),
}
