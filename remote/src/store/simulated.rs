//! The object stores of a simulated process.

use std::sync::Arc;

use super::ObjectStore;

/// A service of a [`Process`](thalweg_io::sim::Process).
#[non_exhaustive]
pub struct SimulatedStores {
    /// What [`open`](super::open) returns for any URL.
    pub remote: Arc<dyn ObjectStore>,
    /// Stands in for the folder with the local copy of the remote manifest.
    pub local: Arc<dyn ObjectStore>,
}

impl SimulatedStores {
    /// The service with these stores.
    pub fn new(remote: Arc<dyn ObjectStore>, local: Arc<dyn ObjectStore>) -> SimulatedStores {
        SimulatedStores { remote, local }
    }
}
