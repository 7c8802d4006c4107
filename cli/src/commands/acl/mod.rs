//! `thalweg acl`: who may do what on a running broker.

mod add;
mod list;
mod remove;
mod resource;
mod rule;

use std::process::ExitCode;

use clap::Subcommand;

use crate::broker::BrokerArgs;
use crate::global::Global;

/// The commands under `thalweg acl`.
#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// Add rules that allow or deny operations to a user
    Add(add::AddArgs),
    /// List the rules
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Remove the rules that match a filter
    Remove(remove::RemoveArgs),
}

impl AclCommand {
    pub(crate) fn run(self, global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
        match self {
            AclCommand::Add(args) => add::run(global, broker, &args),
            AclCommand::List(args) => list::run(global, broker, &args),
            AclCommand::Remove(args) => remove::run(global, broker, &args),
        }
    }
}
