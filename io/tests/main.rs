//! The I/O backends, on a real kernel and on the simulated disk.

mod backends;
mod contract;
mod descriptors;
mod forbidden;
#[cfg(feature = "glommio")]
mod glommio;
mod killed;
mod sim;
mod workers;
