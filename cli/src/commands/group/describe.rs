//! `thalweg group describe`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use serde::Serialize;
use thalweg_broker::client::{Cluster, Isolation};
use thalweg_broker::groups::lag;

use crate::broker::{BrokerArgs, Leaders, retry_moves, topics};
use crate::commands::group::committed::commits;
use crate::commands::group::members::{CLASSIC, Member, Members, members};
use crate::global::Global;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, or_dash, table};

/// Arguments of `thalweg group describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct DescribeArgs {
    /// The group's name
    group: String,
}

/// A group, and how far it has come. Also for `--json`.
#[derive(Debug, Serialize)]
struct GroupInfo {
    group: String,
    #[serde(rename = "type")]
    kind: &'static str,
    state: String,
    assignor: String,
    members: Vec<Member>,
    /// The sum over the partitions whose lag is known.
    lag: u64,
    /// Whether it is the group of `thalweg log forward`, which reads no topic.
    forwarder: bool,
    offsets: Vec<Progress>,
}

/// How far a partition is read.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Progress {
    topic: String,
    partition: i32,
    /// The next offset that will be read; none if the group has not committed one.
    committed: Option<i64>,
    log_start: Option<i64>,
    log_end: Option<i64>,
    lag: Option<u64>,
    /// Who reads it.
    client: Option<String>,
    /// Why its offsets are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Shows a group.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &DescribeArgs) -> anyhow::Result<ExitCode> {
    let info = broker.run(async |cluster| ask(cluster, &args.group).await)?;
    let mut out = Out::new()?;
    if global.json {
        out.json(&info)?;
    } else {
        show(&mut out, &info)?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

async fn ask(cluster: &mut Cluster, group: &str) -> anyhow::Result<GroupInfo> {
    // These come before the ends, so that no commit is after its partition's end.
    let (committed, is_forwarder) = commits(cluster, group).await?;
    let found = retry_moves(async || members(cluster, group).await).await?;
    if found.is_none() && committed.is_empty() {
        return Err(anyhow!("there is no group {group:?}"))
            .hint("`thalweg group list` shows the existing groups");
    }
    // A group may be nothing but offsets.
    let found = found.unwrap_or(Members {
        kind: CLASSIC,
        state: "Empty".into(),
        assignor: String::new(),
        members: Vec::new(),
    });
    let readers = readers(&found.members);
    let mut keys = BTreeSet::from_iter(committed.keys().chain(readers.keys()).cloned());
    let names = BTreeSet::from_iter(keys.iter().map(|(topic, _)| topic.clone()));
    let mut leaders = Leaders::of(&topics(cluster, None).await?);
    let forwarder = is_forwarder && found.members.is_empty();
    leaders.retain(|key| if forwarder { keys.contains(key) } else { names.contains(&key.0) });
    keys.extend(leaders.iter().map(|(key, _)| key.clone()));
    let logs = leaders.logs(cluster, Isolation::ReadUncommitted).await;
    leaders.warn();
    // A partition that is deleted has no log.
    let offsets = Vec::from_iter(keys.into_iter().map(|key| {
        let (committed, log) = (committed.get(&key).copied().flatten(), logs.get(&key));
        Progress {
            committed,
            log_start: log.map(|log| log.start),
            log_end: log.map(|log| log.end),
            lag: log.filter(|_| !forwarder).map(|log| lag(committed, log.clone())),
            client: readers.get(&key).cloned(),
            error: leaders.error(&key).map(str::to_owned),
            topic: key.0,
            partition: key.1,
        }
    }));
    Ok(GroupInfo {
        group: group.to_owned(),
        kind: found.kind,
        state: found.state,
        assignor: found.assignor,
        lag: offsets.iter().filter_map(|it| it.lag).fold(0, u64::saturating_add),
        forwarder,
        offsets,
        members: found.members,
    })
}

/// Who reads which partition.
fn readers(members: &[Member]) -> BTreeMap<(String, i32), String> {
    let mut readers = BTreeMap::new();
    for member in members {
        for assigned in member.assignment.iter().flatten() {
            let place = |partition: &i32| ((assigned.topic.clone(), *partition), member.client.clone());
            readers.extend(assigned.partitions.iter().map(place));
        }
    }
    readers
}

fn show(out: &mut Out, info: &GroupInfo) -> anyhow::Result<()> {
    out.line(format_args!("group     {}", info.group))?;
    if info.kind != CLASSIC {
        out.line(format_args!("type      {}", info.kind))?;
    }
    out.line(format_args!("state     {}", info.state))?;
    if !info.assignor.is_empty() {
        out.line(format_args!("assignor  {}", info.assignor))?;
    }
    let is_partial = info.offsets.iter().any(|it| it.error.is_some());
    if info.forwarder {
        out.line("lag       - (a forwarder; see `thalweg log forward --status`)")?;
    } else {
        out.line(format_args!("lag       {}{}", if is_partial { "at least " } else { "" }, info.lag))?;
    }
    if !info.members.is_empty() {
        let count = |member: &Member| {
            member.assignment.iter().flatten().map(|each| each.partitions.len()).sum::<usize>()
        };
        let row = |member: &Member| {
            [member.client.clone(), member.host.clone(), count(member).to_string(), member.member.clone()]
        };
        out.line("")?;
        table(
            out,
            ["CLIENT", "HOST", "PARTITIONS", "MEMBER"],
            &info.members.iter().map(row).collect::<Vec<_>>(),
        )?;
    }
    if !info.offsets.is_empty() {
        let row = |each: &Progress| {
            [
                each.topic.clone(),
                each.partition.to_string(),
                or_dash(each.committed),
                or_dash(each.log_start),
                or_dash(each.log_end),
                or_dash(each.lag),
                each.client.clone().unwrap_or_default(),
            ]
        };
        out.line("")?;
        let heads = ["TOPIC", "PARTITION", "COMMITTED", "LOG START", "LOG END", "LAG", "CLIENT"];
        table(out, heads, &info.offsets.iter().map(row).collect::<Vec<_>>())?;
    }
    Ok(())
}
