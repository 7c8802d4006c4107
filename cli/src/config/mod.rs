//! The broker's settings from all the places where they may stand: defaults, then a file, then the
//! environment, then the command line. What comes later wins, and each value keeps where it is from.

pub(crate) mod engine;
mod env;
mod file;
mod kafka;
mod keys;
pub(crate) mod layers;
mod layout;
mod load;
mod placeholders;
mod renamed;
mod stored;
mod topic_defaults;
mod typed;

pub(crate) use env::warn_of_mistyped_variables;
pub(crate) use load::{ConfigArgs, Effective, load};
