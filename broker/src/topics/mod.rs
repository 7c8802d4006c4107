//! Topics: names, settings and partitions, each partition one of the engine's.

mod appending;
mod catalog;
mod commit;
mod configure;
mod definitions;
mod directory;
mod epochs;
mod error;
#[cfg(test)]
mod fixture;
mod leader;
mod name;
mod offsets_records;
mod offsets_topic;
mod partition;
mod producers;
mod recovery;
mod replicated;
mod settings;
mod topic;
mod transactions;

pub use appending::{Appending, Guarded};
pub use catalog::Catalog;
pub(crate) use catalog::{EPOCHS, KEYS, PRODUCERS, TopicRecord};
pub(crate) use commit::Commit;
pub(crate) use configure::{Scope, stored_defaults};
pub(crate) use definitions::{DEFINITIONS, Definition};
pub use definitions::{Kind, SETTINGS, Setting, all_settings, defaultable_settings};
pub(crate) use epochs::LeaderEpochs;
pub use error::TopicError;
pub(crate) use leader::Leader;
pub(crate) use name::{check as check_name, in_engine as name_in_engine, of_replica, replica_name};
pub(crate) use offsets_topic::OFFSETS_TOPIC_ID;
pub use partition::{Placed, TopicPartition, now_ms};
pub(crate) use recovery::raise_leader_epochs;
pub(crate) use replicated::Followed;
pub(crate) use settings::{Defaults, MODE, Source};
pub use settings::{Settings, SettingsError, TimestampType};
pub use topic::{Rules, Topic};
pub(crate) use transactions::AbortedTransaction;
