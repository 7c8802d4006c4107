//! Consumer groups: who reads which partitions, and how far he has come. Kafka's classic protocol.
//!
//! `group/` decides, without a clock, a runtime or a disk. [`Groups`] holds all groups: it brings calls and
//! the time to them, answers, and makes durable what has to be. `requests/` speaks Kafka.

mod alarms;
mod coordinator;
mod entry;
mod group;
mod memory;
mod offsets;
mod pending;
mod requests;
mod store;
mod summary;
mod sweep;
mod table;

pub(crate) use coordinator::{GROUP_PARTITIONS, partition_of};
pub use group::State;
pub(crate) use requests::find_coordinator_among;
pub use requests::{PartitionExists, find_coordinator, sync_again};
pub(crate) use store::group_of_key;
pub use summary::{GroupSummary, MemberSummary, TopicOffsets};
pub use table::Groups;
