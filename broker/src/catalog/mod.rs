//! Topics: the commands that change them, and the registry that requests find their partitions in.

mod changes;
pub(crate) mod commands;
mod error;
#[cfg(test)]
pub(crate) mod fixture;
mod handle;
mod local;
pub(crate) mod modes;
mod offsets_topic;
mod placement;
mod policy;
mod producers;
mod reconciler;
mod record;
mod registry;
mod room;
mod set_aside;
pub(crate) mod storage;
#[cfg(test)]
mod tests;
mod topic;

pub(crate) use error::Rejection;
pub(crate) use error::TopicError;
pub(crate) use handle::Catalog;
pub(crate) use placement::NewPartitions;
pub(crate) use policy::{NO_STORE, TopicPolicy};
pub(crate) use producers::DeleteSeeds;
pub(crate) use reconciler::Reconciler;
pub(crate) use record::{EPOCHS, KEYS, PRODUCERS, Scope, TopicRecord, stored_defaults};
pub(crate) use registry::{Followed, Prepared, Retired};
pub(crate) use set_aside::SetAside;
pub(crate) use storage::{STORAGE, StorageRecord};
pub use topic::Topic;
pub(crate) use topic::key_of;
