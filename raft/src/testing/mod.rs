//! A Raft cluster for tests: real nodes and real engines, on simulated disks and a simulated network, in one
//! thread. The same seed gives the same run.
//!
//! ```
//! use thalweg_raft::testing::Cluster;
//!
//! let mut cluster = Cluster::new(3, 42);
//! cluster.put("colour", "blue")?;
//! let old = cluster.leader().unwrap();
//! cluster.partition(&[old]);
//! cluster.put("colour", "red")?; // the other two elect a leader
//! cluster.heal();
//! cluster.kill(old);
//! cluster.restart(old);
//! assert_eq!(cluster.get("colour")?.unwrap(), "red");
//! # Ok::<(), thalweg_raft::Error>(())
//! ```
//!
//! The cluster panics when a node breaks a rule of Raft, or fails while its disk has power.

mod client;
mod cluster;
mod host;
mod safety;

pub use cluster::{Cluster, ClusterConfig};
