//! What lies beyond one machine: object stores, and what is kept there.

#![forbid(unsafe_code)]

mod memory;
pub mod metadata;
pub mod store;
mod stretches;
mod throttle;
pub mod tier;
