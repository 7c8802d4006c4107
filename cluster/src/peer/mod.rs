//! Connections between nodes: mutual TLS, a greeting that checks cluster and version, and checksummed frames.
//!
//! A node opens three connections to each peer's replication listener: for requests, for the frames of live
//! replication, and for those of bulk copies. So a heartbeat never waits behind records, nor a producer
//! behind a copy. Raft has a listener of its own.

mod certificates;
pub(crate) mod delivery;
pub(crate) mod discovery;
pub(crate) mod frames;
#[cfg(test)]
pub(crate) mod golden;
pub(crate) mod link;
mod reloading;
pub(crate) mod tls;
pub(crate) mod transport;
pub(crate) mod wire;

pub use certificates::Authority;
pub use reloading::Reloading;
