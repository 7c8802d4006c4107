//! What only Thalweg's own crates call. Any release may change it.

#[cfg(feature = "openraft")]
use crate::openraft::Network;
pub use crate::planted::*;

/// For a dialer that itself makes sure that its peers belong to this group. The group then has no identity,
/// and stores and sends only what every release reads.
#[cfg(feature = "openraft")]
#[must_use]
pub fn with_checked_peers(mut network: Network) -> Network {
    network.checks_peers = true;
    network
}
