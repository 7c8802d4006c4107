//! `thalweg group delete`.

use std::process::ExitCode;

use kafka_protocol::messages::{DeleteGroupsRequest, GroupId};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::To;

use crate::broker::{BrokerArgs, Checked};
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::output::print_result;

/// Arguments of `thalweg group delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// The group's name
    group: String,
    #[command(flatten)]
    consent: Consent,
}

/// For `--json`.
#[derive(Serialize)]
struct Deleted<'a> {
    group: &'a str,
    deleted: bool,
}

/// Deletes a group without members.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &DeleteArgs) -> anyhow::Result<ExitCode> {
    let group = &args.group;
    let question = format!("Delete group {group:?} and its committed offsets?");
    args.consent.require(&question, &format!("group {group:?} was not deleted"))?;
    broker.run(async |cluster| {
        let id = GroupId(StrBytes::from_string(group.clone()));
        let request = DeleteGroupsRequest::default().with_groups_names(vec![id]);
        for result in cluster.call(To::Coordinator(group), &request).await?.results {
            Checked(result.error_code, None).or_not(format_args!("group {group:?}"), "deleted")?;
        }
        Ok(())
    })?;
    print_result(global, &Deleted { group, deleted: true }, format_args!("deleted group {group:?}"))?;
    Ok(ExitCode::SUCCESS)
}
