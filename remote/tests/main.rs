//! Object stores, tiered storage, storage modes and leases.

#![forbid(unsafe_code)]

#[cfg(any(feature = "etcd", feature = "remote"))]
mod clock;
mod faulty;
mod leases;
mod modes;
mod outbox;
#[cfg(any(feature = "etcd", feature = "remote"))]
mod port;
#[cfg(any(feature = "etcd", feature = "remote"))]
mod proxy;
mod store;
mod tier;
