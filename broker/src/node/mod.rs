//! Starts and stops a broker. Only this module knows whether it is single, stateless or in a cluster.

mod admission;
mod cluster;
mod commands;
mod defaults;
mod error;
mod forgotten;
mod founding;
mod handover;
mod health;
mod host;
mod launch;
mod memory;
mod parts;
mod restoring;
mod roles;
mod running;
mod single;
mod stateless;
mod timekeeping;
mod trimming;

pub use cluster::ClusterError;
pub use error::BrokerError;
pub use founding::{init, read_metadata, recover_quorum, recover_quorum_with_topics};
pub use launch::Deployment;
pub use memory::MemoryPlan;
use memory::fitted;
use parts::{Parts, cluster_id, open_engine};
pub use restoring::restore;
pub use running::Running;
use running::{Ports, blocking};
