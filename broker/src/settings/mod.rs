//! The names and settings of topics: values and rules that store nothing.

mod definitions;
mod edits;
pub(crate) mod name;
mod values;

pub(crate) use definitions::{DEFINITIONS, Definition};
pub use definitions::{Kind, SETTINGS, Setting, all_settings, defaultable_settings};
pub(crate) use edits::{Edit, Edits};
pub(crate) use name::{check as check_name, in_engine as name_in_engine, of_replica, replica_name};
pub(crate) use values::{Defaults, MODE, Source};
pub use values::{Settings, SettingsError, TimestampType};
