//! Topics: names, settings and partitions, each partition one of the engine's.

mod configure;
mod directory;
mod error;
#[cfg(test)]
mod fixture;
mod offsets_topic;
mod producers;
mod recovery;
mod registry;
mod replicated;
mod topic;

pub(crate) use configure::{Scope, stored_defaults};
pub use error::TopicError;
pub(crate) use offsets_topic::OFFSETS_TOPIC_ID;
pub use registry::Catalog;
pub(crate) use registry::{EPOCHS, KEYS, PRODUCERS, TopicRecord};
pub(crate) use replicated::Followed;
pub use topic::{Rules, Topic};
