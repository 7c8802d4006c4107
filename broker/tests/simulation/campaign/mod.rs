//! The seeded campaign: random deployments under random clients and faults.
//!
//! | Module | Job |
//! |---|---|
//! | `plan` | What a seed chooses in advance. |
//! | `phases` | The course of one run. |
//! | `workloads` | The clients. |
//! | `faults`, `links`, `drill` | Failures and operators' actions. |
//! | `space` | Small disks and what holds retention back, and the rule that both pass. |
//! | `history` | What the clients saw, and the rules for it. |
//! | `audit` | The reads after the faults, and after `recover`. |
//! | `seeds` | The tests, which run each seed in a process of its own. |
//!
//! - Producers: They are idempotent or transactional. They repeat old batches, continue after they are
//!   fenced, and abort with a batch in flight. Some send large values, or timestamps far in the past or
//!   future.
//! - Consumers: They read at both isolation levels, in groups of both protocols, from followers and by time.
//! - Administrators: They change settings, storage modes, credentials and ACLs, recreate topics, delete
//!   records and reassign replicas.
//! - Operators: They let a successor take over the bucket, back a cluster up and restore it beside the
//!   original, or start a node with other settings or another store.
//! - Faults of a node: Kills, power cuts, pauses and a wrong clock. Its disk may be slow, hung, old, empty or
//!   corrupt.
//! - Pressure on the disks: In every fourth seed, a topic with a short retention then meets small disks, an
//!   abandoned transaction, a wrong clock, a timestamp in microseconds or from tomorrow, and restarts. The
//!   disks stay small.
//! - Faults of the network: Cut links, stalled connections, lost large packets, limited bandwidth, slow name
//!   lookups, and requests that arrive after their retries.
//! - Faults of the store: Outages, some of which outlast every timeout, and single objects that cannot be
//!   read or deleted.
//!
//! While one node is unhealthy, no write may take more than 12 s. After one bad link, writes must resume
//! within the 11.9 s that follow from the detector's constants. If a second node fails too, writes may stop,
//! but only if a node fails its readiness probe and meets an alert. A snapshot of each disk stands in for the
//! engine's backup.
//!
//! A new fault is a variant of `Fault`, and a new client is a file in `workloads`. `seeds` lists the planted
//! bugs that the campaign must find, each with a seed that shows it. The test reports an outdated seed as a
//! skip, except with `THALWEG_PLANTED=all`, which tries up to 40 seeds.

/// Fails the run because clients saw something that the product rules out.
macro_rules! promise {
    ($holds:expr, $($message:tt)+) => {
        assert!($holds, "{}: {}", $crate::campaign::VIOLATION, format_args!($($message)+))
    };
}

mod audit;
mod drill;
mod faults;
mod history;
mod links;
mod phases;
mod plan;
mod seeds;
mod space;
mod workloads;

const VIOLATION: &str = "violation";

fn chance(percent: u32) -> bool {
    fastrand::u32(..100) < percent
}
