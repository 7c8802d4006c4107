//! Consumer groups: which member reads which partitions, and the committed offsets.
//!
//! `group/` is the state machine of Kafka's classic protocol, and `consumer/` that of the consumer protocol
//! (KIP-848). Neither uses a clock, a runtime or a disk. [`Groups`] holds all groups: it passes requests and
//! the time to them, and stores their changes. `requests/` has the Kafka APIs.
//!
//! A classic group is stored as one record. The consumer protocol has one for each member, because rewriting
//! the group as each member reconciles would take quadratic work.

mod alarms;
mod any_group;
mod consumer;
mod coordinator;
mod entry;
mod group;
mod lag;
mod limits;
mod memory;
mod offsets;
mod pending;
mod recovery;
mod requests;
mod store;
mod summary;
mod sweep;
mod table;

pub(crate) use consumer::Topics;
pub use lag::{is_forwarder, lag};
pub(crate) use pending::PENDING;
pub(crate) use recovery::{add_topic_ids, drop_pending, reconcile, topic_of_offset_key};
pub(crate) use requests::sync_again;
pub(crate) use requests::{find_coordinator, join_refused};
pub(crate) use store::group_of_key;
pub(crate) use summary::Monitored;
#[cfg(test)]
pub(crate) use summary::{GroupSummary, TopicOffsets};
pub(crate) use table::Groups;
