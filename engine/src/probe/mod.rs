//! Measures a device for `thalweg probe` and `thalweg doctor`. It stores nothing, and the engine ignores it.
//!
//! A [`Sampler`] commits to a scratch file as a shard would: with the same backend, strategy and pinning. It
//! takes single samples, to compare two setups, or runs a whole probe, which gives a [`ProbeReport`].

mod reads;
mod report;
mod rounds;
mod sampler;
mod scratch;
pub(crate) mod stats;

pub use reads::READ_BYTES;
pub use report::{Doubt, Measurement, ProbeReport};
pub use rounds::Budget;
pub use sampler::{Mixed, ProbeError, Sample, Sampler, Setup};
pub use scratch::{Blocks, Load, PROBE_NAME};
