//! Producer and transaction state, which every replica derives from the batches that it stores.
//!
//! | file | job |
//! |---|---|
//! | `replica` | One replica's state: a table of its committed batches, and the tail after them. |
//! | `tail` | The batches that the engine has reported, until they are committed. |
//! | `load` | Catches up with batches that were not reported, as after a start. |
//! | `aborts` | Reads what the index of aborted transactions lacks. |
//! | `corruption` | Finds the end of corrupt records. |
//! | `transfer` | Gives the leader's snapshot to a follower that cannot get every batch. |
//! | `snapshots` | Stores the snapshots on this node's disk. |
//! | `forgetting` | Expires producers, and makes room for new ones. |
//! | `registry` | All replicas of a broker, and their background task. |
//!
//! Because followers have this state too, a new leader takes writes without scanning its log. The engine
//! reports every append and truncation through `DerivedState`. Retention, compaction and DeleteRecords wait
//! for a snapshot that covers what they remove.

mod aborts;
mod corruption;
mod forgetting;
mod load;
mod registry;
mod replica;
mod snapshots;
mod tail;
#[cfg(test)]
mod tests;
mod transfer;

pub(crate) use load::LoadError;
pub(crate) use registry::ProducerStates;
pub(super) use replica::{ReplicaState, Role};
