//! A running node of a cluster: it connects the quorum, the controller and replication to sockets and clocks.
//!
//! | File | Job |
//! |---|---|
//! | `identity` | The file that says which cluster a data directory belongs to. |
//! | `founding` | Turns a data directory into a cluster's first node, or rebuilds a lost quorum on it. |
//! | `rebuild` | Whether a rebuilt quorum may replace the previous one. |
//! | `bootstrap` | An empty directory finds its cluster through the seeds, or founds it. |
//! | `announcing` | New nodes and new addresses reach the member list. |
//! | `readiness` | Whether it is safe to stop another node. |
//! | `running` | Starts and stops the node. |
//! | `handle` | What the broker calls. |
//! | `driver` | The task that replicates and applies the metadata log. |
//! | `shards`, `runner` | The tasks that replicate all other partitions; the I/O of a replicator. |
//! | `commands` | Sends the broker's commands to the controller, to be executed at most once. |
//! | `deciding`, `group_commit` | The controller's side of a change of the metadata. |
//! | `health`, `duties` | Heartbeats, and what the Raft leader and the controller do about them. |
//! | `monitor`, `vitals`, `triage` | This node's problems, how it compares with others, and who is demoted. |
//! | `campaigning` | Lets the voter with the longest Raft log win after a restart. |
//! | `feature_level` | Which records and frames all members understand. |
//! | `server` | Responds to other nodes. |

mod announcing;
mod bootstrap;
pub(crate) mod campaigning;
mod commands;
mod deciding;
mod driver;
mod duties;
mod error;
mod feature_level;
mod founding;
mod group_commit;
mod handle;
mod health;
mod identity;
pub(crate) mod messages;
mod monitor;
mod readiness;
mod rebuild;
mod records;
mod runner;
mod running;
mod server;
mod shards;
mod status;
mod triage;
mod vitals;

pub use announcing::NODES_MAX;
pub use error::{ChangeError, NodeError};
pub use feature_level::FEATURE_LEVEL_MAX;
pub use founding::{Founding, mark_recovered, mark_repaired, recover_quorum, skip_lost_epochs};
pub use handle::{Host, Node};
pub(crate) use identity::ClusterId;
pub use identity::{Member, is_node};
pub use messages::{Outcome, Proposal};
pub use monitor::{Monitor, Problem};
pub use records::{Metadata, Record};
pub use running::{RunningNode, Startup};
pub use status::{ClusterStatus, NodeState, NodeStatus};

use crate::image::PartitionKey;

/// The metadata log. Raft decides who leads it, and that node is the controller.
pub const METADATA: PartitionKey = PartitionKey { topic: 1, index: 0 };
/// The name of the metadata log in the engine.
pub const METADATA_NAME: &str = "broker/metadata";
