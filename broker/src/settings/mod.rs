//! The names and settings of topics: values and rules that store nothing.

mod definitions;
mod edits;
pub(crate) mod name;
mod throttle;
mod values;

pub(crate) use definitions::Kind;
pub(crate) use definitions::{DEFINITIONS, Definition, broker_settings};
pub use definitions::{all_settings, defaultable_settings};
pub(crate) use edits::{Edit, Edits};
pub(crate) use name::{check as check_name, in_engine as name_in_engine, of_replica, replica_name};
pub(crate) use throttle::THROTTLE_MIN;
pub use values::Settings;
pub(crate) use values::{Defaults, MODE, Source, TIERED};
pub(crate) use values::{SettingsError, TimestampType};
