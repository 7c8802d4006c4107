//! Starts and stops a broker. Only this module knows whether it is single, stateless or in a cluster.

mod cluster;
mod error;
mod founding;
mod host;
pub(crate) mod roles;
mod running;
mod stateless;

pub use cluster::ClusterError;
pub use error::BrokerError;
pub(crate) use founding::shown;
pub use founding::{init, is_recovered_cluster, read_metadata, recover_quorum};
pub use running::Running;
use running::{Ports, blocking};
