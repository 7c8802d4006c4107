//! `thalweg user`: who can log in to a broker with a password.

mod change;
mod delete;
mod list;

use std::process::ExitCode;

use clap::Subcommand;

use crate::broker::BrokerArgs;
use crate::global::Global;

/// The commands under `thalweg user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user with a password, for SCRAM-SHA-256 and SCRAM-SHA-512
    Create(change::PasswordArgs),
    /// List the users
    #[command(visible_alias = "ls")]
    List,
    /// Change a user's password
    Password(change::PasswordArgs),
    /// Delete a user's credentials; the user's ACLs remain
    Delete(delete::DeleteArgs),
}

impl UserCommand {
    pub(crate) fn run(self, global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
        match self {
            UserCommand::Create(args) => change::create(global, broker, &args),
            UserCommand::List => list::run(global, broker),
            UserCommand::Password(args) => change::password(global, broker, &args),
            UserCommand::Delete(args) => delete::run(global, broker, &args),
        }
    }
}
