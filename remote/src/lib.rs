//! Remote storage for the log: object stores, tiered storage and leases.

#![forbid(unsafe_code)]

mod backoff;
pub mod leases;
mod memory;
pub mod store;
mod stretches;
mod throttle;
pub mod tier;
