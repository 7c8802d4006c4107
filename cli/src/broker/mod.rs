//! What the commands that talk to a running broker share: how to reach it, who asks, what its errors mean.

mod args;
mod hints;
mod offsets;
mod password;
mod resource;
mod retry;
mod topics;

pub(crate) use args::{BrokerArgs, Connector};
pub(crate) use hints::Checked;
pub(crate) use offsets::{At, Place, offsets};
pub(crate) use password::Asked;
pub(crate) use resource::Resource;
pub(crate) use retry::retry_moves;
pub(crate) use topics::{partitions, topics};

/// How long a broker may take for a change, ms; less than we wait for its answer.
pub(crate) const CHANGE_MS: i32 = 15_000;
