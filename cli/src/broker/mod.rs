//! What the commands that talk to a running broker share: how to reach it, who asks, what its errors mean.

mod args;
mod bootstrap;
mod changes;
mod client_file;
mod credentials;
mod gaps;
mod hints;
mod leaders;
mod password;
mod properties;
mod resource;
mod retry;
mod selection;
mod topics;

pub(crate) use args::{BrokerArgs, Connector, yield_key_flag};
pub(crate) use changes::{Changes, Outcomes};
pub(crate) use gaps::{Gaps, ask_every_broker};
pub(crate) use hints::{Checked, leaves_change_open};
pub(crate) use leaders::{Leaders, Logs, node_list, offsets_topic, partition_list};
pub(crate) use password::Asked;
pub(crate) use resource::Resource;
pub(crate) use retry::retry_moves;
pub(crate) use selection::Selection;
pub(crate) use thalweg_broker::client::{PartitionKey as Key, PerPartition};
pub(crate) use topics::topics;

/// How long a broker may take for a change, ms; less than we wait for its answer.
pub(crate) const CHANGE_MS: i32 = 15_000;
