//! Object stores, tiered storage, storage modes, leases, and the contract of all readers.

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
mod readers;
mod store;
mod tier;
#[path = "../../tests/src/unpacked.rs"]
#[expect(unreachable_pub, reason = "it is public in its own crate")]
mod unpacked;
