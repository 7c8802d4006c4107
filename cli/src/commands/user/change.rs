//! `thalweg user create` and `thalweg user password`.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::anyhow;
use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{Cluster, Credential, To};
use thalweg_broker::security::Hash;

use crate::broker::{Asked, BrokerArgs, Checked};
use crate::commands::user::list::users;
use crate::global::Global;
use crate::terminal::errors::WithHint;
use crate::terminal::output::Out;

/// Arguments of `thalweg user create` and `thalweg user password`.
#[derive(Debug, clap::Args)]
pub(crate) struct PasswordArgs {
    /// The user's name
    name: String,
    /// A file that contains the new password [default: THALWEG_NEW_PASSWORD, or a prompt]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
}

impl PasswordArgs {
    /// What the broker gets to know of the new password: one part for each mechanism.
    fn credentials(&self) -> anyhow::Result<Vec<Credential>> {
        let file = self.new_password_file.as_deref();
        let asked = Asked { variable: "THALWEG_NEW_PASSWORD", file, twice: true };
        let password = asked.password(&format!("New password for {}: ", self.name))?;
        Ok([Hash::Sha256, Hash::Sha512].map(|hash| Credential::new(hash, &password)).into())
    }
}

/// For `--json`.
#[derive(Serialize)]
struct Changed<'a> {
    user: &'a str,
    created: bool,
}

/// Makes a user.
pub(crate) fn create(global: &Global, broker: &BrokerArgs, args: &PasswordArgs) -> anyhow::Result<ExitCode> {
    run(global, broker, args, true)
}

/// Changes a user's password.
pub(crate) fn password(
    global: &Global,
    broker: &BrokerArgs,
    args: &PasswordArgs,
) -> anyhow::Result<ExitCode> {
    run(global, broker, args, false)
}

fn run(global: &Global, broker: &BrokerArgs, args: &PasswordArgs, new: bool) -> anyhow::Result<ExitCode> {
    let name = &args.name;
    broker.run(async |cluster| {
        // Kafka has one request for both; a mistyped name should not make or change another user.
        match (users(cluster).await?.contains_key(name), new) {
            (true, true) => {
                return Err(anyhow!("user {name:?} already exists"))
                    .hint("`thalweg user password` changes an existing user's password");
            }
            (false, false) => {
                return Err(anyhow!("there is no user {name:?}"))
                    .hint("`thalweg user list` shows the existing users");
            }
            _ => {}
        }
        upsert(cluster, name, args.credentials()?).await
    })?;
    let mut out = Out::new()?;
    if global.json {
        out.json(&Changed { user: name, created: new })?;
    } else if new {
        out.line(format_args!("created user {name:?}"))?;
    } else {
        out.line(format_args!("user {name:?} has a new password; open connections stay authenticated"))?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

async fn upsert(cluster: &mut Cluster, name: &str, credentials: Vec<Credential>) -> anyhow::Result<()> {
    let upsertion = |credential: Credential| {
        ScramCredentialUpsertion::default()
            .with_name(StrBytes::from_string(name.to_owned()))
            .with_mechanism(credential.hash.code())
            .with_iterations(credential.iterations.cast_signed())
            .with_salt(credential.salt.into())
            .with_salted_password(credential.salted_password.into())
    };
    let request = AlterUserScramCredentialsRequest::default()
        .with_upsertions(credentials.into_iter().map(upsertion).collect());
    for result in cluster.call(To::Controller, &request).await?.results {
        Checked(result.error_code, result.error_message.as_ref())
            .or_not(format_args!("user {name:?}"), "changed")?;
    }
    Ok(())
}
