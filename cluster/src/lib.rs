//! The object stores, tiered storage and leases of [`thalweg_remote`], under their former paths.
//!
//! New programs should depend on `thalweg-remote` directly.

#![forbid(unsafe_code)]

pub use thalweg_remote::{leases as metadata, store, tier};
