//! Whole brokers in one process, on virtual time, with simulated disks, network and object store.
//!
//! `world/` runs deployments and injects faults, and `client/` speaks the Kafka protocol to them.
//! `scenarios/` has scripted tests, and `campaign/` seeded ones. `docs/internals/testing.md` says how to run
//! them.

#![forbid(unsafe_code)]

mod campaign;
mod client;
mod scenarios;
#[path = "../../../tests/src/unpacked.rs"]
#[expect(unreachable_pub, reason = "it is public in its own crate")]
mod unpacked;
mod world;

thalweg_io::simulate_system!();
