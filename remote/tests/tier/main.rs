//! The history of a log in an object store, with the real engine on a real disk.

#![forbid(unsafe_code)]

mod away;
#[cfg(feature = "remote")]
mod distant;
#[cfg(feature = "remote")]
#[path = "../store/distant.rs"]
mod distant_store;
#[cfg(feature = "remote")]
#[path = "../store/elsewhere.rs"]
mod elsewhere;
mod faults;
mod faulty;
#[cfg(feature = "remote")]
#[path = "../store/google.rs"]
mod google;
mod keeping;
mod kills;
mod mistakes;
mod outage;
mod owning;
#[cfg(feature = "remote")]
#[path = "../leases/etcd/proxy.rs"]
mod proxy;
mod races;
mod reading;
#[cfg(feature = "remote")]
mod remote;
mod sending;
#[cfg(feature = "remote")]
#[path = "../store/server.rs"]
mod server;
mod shared;
mod single;
mod sizes;
mod truth;
mod unreadable;
mod untimed;
mod world;
