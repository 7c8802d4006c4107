//! A running node of a cluster: it connects the quorum, the controller and replication to sockets and clocks.
//!
//! [`RunningNode`] starts and stops the tasks of its parts, and [`Node`] is the handle that a program calls.

mod admission;
mod handle;
mod running;
mod server;
mod status;

pub use admission::Admission;
pub use handle::Node;
pub use running::{RunningNode, Startup};
pub use status::{ClusterStatus, NodeState, NodeStatus};

pub use crate::error::{ChangeError, NodeError, RequestError};
pub use crate::health::LINK_DEMOTION_TIME_MAX;
pub use crate::health::Monitor;
pub use crate::ids::{METADATA, METADATA_NAME, Member};
pub use crate::membership::announcing::NODES_MAX;
pub use crate::membership::backups::{BackupLabel, is_node_backup, is_rebuilt};
pub use crate::membership::founding::{
    Founding, mark_recovered, mark_repaired, recover_quorum, skip_lost_epochs,
};
pub use crate::membership::identity::{founder_of, is_node};
pub use crate::membership::refusal::withdraw_rebuild;
pub use crate::membership::set_aside::{SET_ASIDE_PREFIX, superseded_metadata};
pub use crate::messages::{Problem, Proposal};
pub use crate::metadata_log::Host;
pub use crate::records::{Metadata, Record};
