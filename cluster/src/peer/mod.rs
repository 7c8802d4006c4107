//! Connections between nodes: mutual TLS, a greeting that checks cluster and version, and checksummed frames.
//!
//! A node opens two connections to each peer's replication listener, one for requests and one for replication
//! frames, so that a heartbeat never waits behind records. Raft has a listener of its own.

mod certificates;
pub(crate) mod discovery;
#[cfg(test)]
pub(crate) mod golden;
pub(crate) mod link;
mod reloading;
pub(crate) mod tls;
pub(crate) mod transport;
pub(crate) mod wire;

pub use certificates::{Authority, CertificateError, NodeCertificate};
#[doc(hidden)]
pub use reloading::Reloading;
