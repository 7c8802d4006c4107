//! `thalweg group list`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context;
use kafka_protocol::messages::ListGroupsRequest;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{BrokerArgs, Checked, ask_every_broker};
use crate::commands::group::members::CLASSIC;
use crate::global::Global;
use crate::terminal::output::{Out, remark, table};

/// For `--json`.
#[derive(Serialize)]
struct JsonGroup {
    group: String,
    state: String,
    protocol: String,
    /// `classic` or `consumer`.
    #[serde(rename = "type")]
    kind: String,
}

impl From<ListedGroup> for JsonGroup {
    fn from(group: ListedGroup) -> JsonGroup {
        JsonGroup {
            group: group.group_id.to_string(),
            state: group.group_state.to_string(),
            protocol: group.protocol_type.to_string(),
            // Brokers that do not say have only classic groups.
            kind: if group.group_type.is_empty() { CLASSIC } else { group.group_type.as_str() }.to_owned(),
        }
    }
}

/// Lists the groups of all brokers by name.
pub(crate) fn run(global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
    let (mut found, gaps) = broker.run(async |cluster| {
        let list = async |cluster: &mut Cluster, node| {
            let answer = cluster.call(To::Node(node), &ListGroupsRequest::default()).await?;
            Checked(answer.error_code, None).or_say(|| format!("groups of broker {node}"))?;
            Ok(answer.groups.into_iter().map(JsonGroup::from).collect())
        };
        ask_every_broker(cluster, list).await
    })?;
    found.sort_by(|a, b| a.group.cmp(&b.group));
    let mut out = Out::new()?;
    if global.json {
        found.iter().try_for_each(|group| out.json(group))?;
    } else if found.is_empty() && gaps.is_empty() {
        remark(format_args!("no consumer groups; a group is created when a consumer with a group.id joins"));
    } else {
        let rows: Vec<_> =
            found.into_iter().map(|group| [group.group, group.state, group.protocol, group.kind]).collect();
        table(&mut out, ["GROUP", "STATE", "PROTOCOL", "TYPE"], &rows)?;
    }
    out.flush()?;
    gaps.check().context("groups may be missing")?;
    Ok(ExitCode::SUCCESS)
}
