//! Values as people type them. Flags, configuration files, the environment and `--set` all use these parsers.
//!
//! A parser returns the value, or a sentence that says what is wrong and how to write it. The caller adds
//! where the text came from. Text with two plausible readings is refused, or gets a warning.

pub(crate) mod address;
pub(crate) mod boolean;
pub(crate) mod duration;
pub(crate) mod number;
pub(crate) mod path;
pub(crate) mod size;
pub(crate) mod time;
pub(crate) mod topic_setting;
mod zone;
