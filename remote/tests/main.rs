//! Object stores, tiered storage, storage modes and leases.

#![forbid(unsafe_code)]

mod faulty;
mod leases;
mod modes;
#[cfg(any(feature = "etcd", feature = "remote"))]
mod proxy;
mod store;
mod tier;
