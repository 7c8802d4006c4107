//! Benchmarks of Thalweg, against the device in the same run.
//!
//! Hosts are shared and their speed drifts, so a time alone says little. Each trial therefore measures both
//! the log and a device baseline ([`floor`]), and a result is the median of their ratios. Closed loops
//! measure throughput ([`load`]). Open loops ([`clock`]) and single appends measure latency.

#![forbid(unsafe_code)]
// Only the command and the tests call this crate.
#![doc(hidden)]

pub mod aging;
pub mod append;
mod backup;
pub mod bench;
pub mod bound;
mod catch_up;
pub mod clock;
pub mod columns;
mod crash;
pub mod embed;
pub mod floor;
pub mod kafka;
pub mod load;
pub mod machine;
pub mod meter;
pub mod mixed;
pub mod partitions;
pub mod peers;
pub mod read;
pub mod recover;
pub mod report;
pub mod result;
mod scan;
pub mod soak;
pub mod strategies;
pub mod suite;
mod sustained;
pub mod tail;
pub mod tier;

/// Why a benchmark ended early.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
/// The result of a benchmark.
pub type Result<T> = std::result::Result<T, Error>;
