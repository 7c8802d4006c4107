//! `thalweg txn`: the transactions of a running broker.

mod abort;
mod coordinators;
mod describe;
mod list;
mod partitions;

use std::process::ExitCode;

use clap::Subcommand;

use crate::broker::BrokerArgs;
use crate::global::Global;

/// The commands under `thalweg txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum TxnCommand {
    /// List the transactional ids and their states
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Show the transaction of an id, or the transactions that are open in a topic
    Describe(describe::DescribeArgs),
    /// Abort an open transaction
    Abort(abort::AbortArgs),
}

impl TxnCommand {
    pub(crate) fn run(self, global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
        match self {
            TxnCommand::List(args) => list::run(global, broker, &args),
            TxnCommand::Describe(args) => describe::run(global, broker, &args),
            TxnCommand::Abort(args) => abort::run(global, broker, &args),
        }?;
        Ok(ExitCode::SUCCESS)
    }
}
