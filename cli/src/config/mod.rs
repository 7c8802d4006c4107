//! The broker's settings from all the places where they may stand: defaults, then a file, then the
//! environment, then the command line. What comes later wins, and each value keeps where it is from.

pub(crate) mod engine;
mod env;
mod extra;
mod file;
mod kafka;
mod keys;
mod layers;
mod load;
mod placeholders;
mod renamed;
mod show;
mod stored;
mod topic_defaults;
mod typed;

use std::process::ExitCode;

use clap::Subcommand;
pub(crate) use env::warn_of_mistyped_variables;
pub(crate) use load::{ConfigArgs, Effective, load};

use crate::Global;

/// The commands under `thalweg config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print every setting that `thalweg serve` would use, with its source
    Show(ConfigArgs),
}

impl ConfigCommand {
    /// Runs the command.
    pub(crate) fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        match self {
            ConfigCommand::Show(args) => show::run(global, &args),
        }
    }
}
