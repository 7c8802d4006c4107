//! `thalweg group`: the consumer groups of a running broker.

mod assignment;
mod committed;
mod delete;
mod describe;
mod list;
mod members;
mod offsets_file;
mod reset;
mod target;

use std::process::ExitCode;

use clap::Subcommand;

use crate::broker::BrokerArgs;
use crate::global::Global;

/// The commands under `thalweg group`.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List the consumer groups
    #[command(visible_alias = "ls")]
    List,
    /// Show a group's members, and the committed offset and lag of each partition
    Describe(describe::DescribeArgs),
    /// Reset the committed offsets of a stopped group, to reread or skip records
    #[command(visible_alias = "seek")]
    ResetOffsets(reset::ResetArgs),
    /// Delete a group and its committed offsets
    Delete(delete::DeleteArgs),
}

impl GroupCommand {
    pub(crate) fn run(self, global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
        match self {
            GroupCommand::List => list::run(global, broker),
            GroupCommand::Describe(args) => describe::run(global, broker, &args),
            GroupCommand::ResetOffsets(args) => reset::run(global, broker, &args),
            GroupCommand::Delete(args) => delete::run(global, broker, &args),
        }
    }
}
