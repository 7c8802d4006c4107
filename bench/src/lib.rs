//! Benchmarks of Thalweg, against the device in the same run.
//!
//! Hosts are shared and their speed drifts, so a time alone says little. Each trial therefore measures both
//! the log and a device baseline ([`floor`]), and a result is the median of their ratios. Closed loops
//! measure throughput ([`load`]). Open loops ([`clock`]) and single appends measure latency.
//!
//! This crate is a part of the `thalweg` binary, and promises no stable interface.

#![forbid(unsafe_code)]
#![allow(rustdoc::private_intra_doc_links, reason = "the comments are for readers of the source")]

pub mod aging;
mod append;
mod bench;
mod catch_up;
mod clock;
pub mod columns;
pub mod delayed;
pub mod features;
pub mod floor;
pub mod kafka;
pub mod load;
pub mod machine;
mod meter;
mod mixed;
mod partitions;
pub mod peers;
pub mod processes;
pub mod report;
pub mod result;
mod scan;
mod small;
pub mod soak;
pub mod suite;
mod sustained;
mod tier;

/// Why a benchmark ended early.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
/// The result of a benchmark.
pub type Result<T> = std::result::Result<T, Error>;
