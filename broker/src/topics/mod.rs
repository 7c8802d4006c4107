//! Topics: names, settings and partitions, each partition one of the engine's.

mod catalog;
mod configure;
mod definitions;
mod epochs;
#[cfg(test)]
mod fixture;
mod name;
mod partition;
mod producers;
mod settings;
mod topic;

pub(crate) use catalog::raise_leader_epochs;
pub use catalog::{Catalog, TopicError};
pub(crate) use configure::Scope;
pub(crate) use definitions::{DEFINITIONS, Definition};
pub use definitions::{Kind, SETTINGS, Setting, all_settings, defaultable_settings};
pub(crate) use epochs::LeaderEpochs;
pub(crate) use name::check as check_name;
pub use partition::{Appending, Guarded, Placed, TopicPartition, now_ms};
pub(crate) use settings::Source;
pub use settings::{Settings, SettingsError, TimestampType};
pub use topic::{Rules, Topic};
