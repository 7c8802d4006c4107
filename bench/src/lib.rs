//! Benchmarks of Thalweg, against the device in the same run.
//!
//! The machines that logs run on are shared and drift: a figure in microseconds says little. So every
//! run measures **the device floor** ([`floor`]) alternating with the log, round by round, and gives
//! the ratio of the two within a round; what is printed is the median over the rounds. Throughput is
//! measured with closed loops, latency with open ones or one append at a time ([`load`]).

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
/// What a benchmark comes to.
pub type Result<T> = std::result::Result<T, Error>;
