//! Remote storage for the log: object stores, tiered storage, storage modes, leases and subscriptions.
//!
//! Imports point one way: `modes` → `subscriptions` → `wal` → `tier` → `leases` → `store`.

#![forbid(unsafe_code)]

mod backoff;
pub mod leases;
mod memory;
pub mod modes;
mod mutex;
#[doc(hidden)]
pub mod names;
#[doc(hidden)]
pub mod pem;
#[doc(hidden)]
pub mod redact;
mod reservation;
pub mod store;
mod stretches;
pub mod subscriptions;
#[doc(hidden)]
pub mod text_file;
#[doc(hidden)]
pub mod threads;
mod throttle;
pub mod tier;
mod wal;
