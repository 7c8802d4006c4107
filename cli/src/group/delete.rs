//! `thalweg group delete`.

use std::io::Write;
use std::process::ExitCode;

use kafka_protocol::messages::{DeleteGroupsRequest, GroupId};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::To;

use crate::Global;
use crate::ask::consent;
use crate::broker::{BrokerArgs, Checked};
use crate::output::Out;

/// Arguments of `thalweg group delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// The group's name
    group: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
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
    consent(args.yes, &question, &format!("group {group:?} was not deleted"))?;
    broker.run(async |cluster| {
        let id = GroupId(StrBytes::from_string(group.clone()));
        let request = DeleteGroupsRequest::default().with_groups_names(vec![id]);
        for result in cluster.call(To::Coordinator(group), &request).await?.results {
            Checked(result.error_code, None).or_say(|| format!("group {group:?} was not deleted"))?;
        }
        Ok(())
    })?;
    let mut out = Out::new()?;
    if global.json {
        out.json(&Deleted { group, deleted: true })?;
    } else {
        out.line(format_args!("deleted group {group:?}"))?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}
