//! `thalweg user delete`.

use std::process::ExitCode;

use anyhow::anyhow;
use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::To;

use crate::broker::{BrokerArgs, Checked};
use crate::commands::user::list::{Way, users};
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::errors::WithHint;
use crate::terminal::output::print_result;

/// Arguments of `thalweg user delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// The user's name
    name: String,
    #[command(flatten)]
    consent: Consent,
}

/// For `--json`.
#[derive(Serialize)]
struct Deleted<'a> {
    user: &'a str,
    deleted: bool,
}

/// Deletes a user. The user's ACLs remain.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &DeleteArgs) -> anyhow::Result<ExitCode> {
    let name = &args.name;
    broker.run(async |cluster| {
        let Some(ways) = users(cluster).await?.remove(name) else {
            return Err(anyhow!("there is no user {name:?}"))
                .hint("`thalweg user list` shows the existing users");
        };
        args.consent.require(&format!("Delete user {name:?}?"), &format!("user {name:?} was not deleted"))?;
        let deletion = |way: Way| {
            ScramCredentialDeletion::default()
                .with_name(StrBytes::from_string(name.clone()))
                .with_mechanism(way.number)
        };
        let request = AlterUserScramCredentialsRequest::default()
            .with_deletions(ways.into_iter().map(deletion).collect());
        for result in cluster.call(To::Controller, &request).await?.results {
            Checked(result.error_code, result.error_message.as_ref())
                .or_not(format_args!("user {name:?}"), "deleted")?;
        }
        Ok(())
    })?;
    print_result(global, &Deleted { user: name, deleted: true }, format_args!("deleted user {name:?}"))?;
    Ok(ExitCode::SUCCESS)
}
