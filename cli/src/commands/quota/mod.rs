//! `thalweg quota`: the byte rates at which users and client ids may produce and fetch.

mod change;
mod entity;
mod list;

use std::process::ExitCode;

use clap::Subcommand;

use crate::broker::BrokerArgs;
use crate::global::Global;

/// The commands under `thalweg quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List the quotas
    #[command(visible_alias = "ls")]
    List,
    /// Set quotas for a user, a client id or a pair of them; a rate that is not given stays as it is
    Set(change::SetArgs),
    /// Delete the quotas of a user, a client id or a pair of them
    Delete(change::DeleteArgs),
}

impl QuotaCommand {
    pub(crate) fn run(self, global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
        match self {
            QuotaCommand::List => list::run(global, broker),
            QuotaCommand::Set(args) => change::set(global, broker, &args),
            QuotaCommand::Delete(args) => change::delete(global, broker, &args),
        }
    }
}
