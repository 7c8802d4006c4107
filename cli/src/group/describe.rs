//! `thalweg group describe`.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use serde::Serialize;
use thalweg_broker::client::Cluster;

use crate::Global;
use crate::broker::{At, BrokerArgs, offsets, partitions, retry_moves, topics};
use crate::errors::WithHint;
use crate::group::committed::committed;
use crate::group::members::{CLASSIC, Member, Members, members};
use crate::output::{Out, table};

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
    offsets: Vec<Progress>,
}

/// How far a partition is read.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Progress {
    topic: String,
    partition: i32,
    /// The next offset that will be read; none if the group has not committed one.
    committed: Option<i64>,
    log_end: Option<i64>,
    /// Offsets that are still to be read.
    lag: Option<i64>,
    /// Who reads it.
    client: Option<String>,
}

/// Shows a group.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &DescribeArgs) -> anyhow::Result<ExitCode> {
    let info = broker.run(async |cluster| retry_moves(async || ask(cluster, &args.group).await).await)?;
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
    let committed = committed(cluster, group).await?;
    let found = members(cluster, group).await?;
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
    let all = partitions(&topics(cluster, None).await?);
    let readers = readers(&found.members);
    let ours = |place: &crate::broker::Place| {
        let place = (place.topic.clone(), place.partition);
        committed.contains_key(&place) || readers.contains_key(&place)
    };
    let places: Vec<_> = all.into_iter().filter(ours).collect();
    let ends = offsets(cluster, &places, At::End).await?;
    Ok(GroupInfo {
        group: group.to_owned(),
        kind: found.kind,
        state: found.state,
        assignor: found.assignor,
        offsets: progress(&committed, &ends, &readers),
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

/// Each partition that the group has read or is to read. One that is deleted has no end.
fn progress(
    committed: &BTreeMap<(String, i32), i64>,
    ends: &BTreeMap<(String, i32), Option<i64>>,
    readers: &BTreeMap<(String, i32), String>,
) -> Vec<Progress> {
    let mut places: Vec<_> = committed.keys().chain(readers.keys()).collect();
    places.sort();
    places.dedup();
    let of = |place: &(String, i32)| {
        let committed = committed.get(place).copied();
        let log_end = ends.get(place).copied().flatten();
        // The end is asked for later than what is committed, so it is not before it.
        let lag = committed.zip(log_end).map(|(committed, end)| (end - committed).max(0));
        let client = readers.get(place).cloned();
        Progress { topic: place.0.clone(), partition: place.1, committed, log_end, lag, client }
    };
    places.into_iter().map(of).collect()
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
        let or_none = |offset: Option<i64>| offset.map_or("-".to_owned(), |offset| offset.to_string());
        let row = |each: &Progress| {
            [
                each.topic.clone(),
                each.partition.to_string(),
                or_none(each.committed),
                or_none(each.log_end),
                or_none(each.lag),
                each.client.clone().unwrap_or_default(),
            ]
        };
        out.line("")?;
        let heads = ["TOPIC", "PARTITION", "COMMITTED", "LOG END", "LAG", "CLIENT"];
        table(out, heads, &info.offsets.iter().map(row).collect::<Vec<_>>())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_what_is_left_to_read_and_unknown_without_a_commit_or_an_end() {
        let place = |partition| ("t".to_owned(), partition);
        let committed = BTreeMap::from([(place(0), 3), (place(2), 5)]);
        let ends = BTreeMap::from([(place(0), Some(10)), (place(1), Some(4))]);
        let readers = BTreeMap::from([(place(0), "a".to_owned()), (place(1), "b".to_owned())]);
        let lags: Vec<_> = progress(&committed, &ends, &readers).into_iter().map(|each| each.lag).collect();
        assert_eq!(lags, [Some(7), None, None]);
    }
}
