//! The program's own openraft types.

use std::fmt::{Display, Formatter, Result};

use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Transfer,
        R = (),
        NodeId = Name,
        Node = openraft::EmptyNode,
        Term = u128,
);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Name(pub String);

impl From<u64> for Name {
    fn from(number: u64) -> Name {
        Name(format!("node-{number}"))
    }
}

impl Display for Name {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(&self.0)
    }
}

/// A transfer that is repeated with the same id counts once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub id: u64,
    pub cents: u64,
}

impl Display for Transfer {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "transfer {}", self.id)
    }
}
