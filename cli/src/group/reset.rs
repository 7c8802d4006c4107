//! `thalweg group reset-offsets`.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::Global;
use crate::ask::Consent;
use crate::broker::{At, BrokerArgs, Checked, Place, offsets, partitions, retry_moves, topics};
use crate::errors::WithHint;
use crate::group::committed::committed;
use crate::group::members::members;
use crate::output::{Out, table};
use crate::values::{number, time};

/// Arguments of `thalweg group reset-offsets`.
#[derive(Debug, clap::Args)]
pub(crate) struct ResetArgs {
    /// The group's name
    group: String,
    /// The new position: earliest, latest, an offset, or a time such as 2026-05-17T08:30:00Z
    #[arg(long, value_name = "POSITION", value_parser = parse_target)]
    to: Target,
    /// Reset only this topic, which the group need not have consumed; repeatable [default: all topics with
    /// committed offsets]
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// Print the new offsets and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

/// Where a group is to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    At(At),
    Offset(i64),
}

fn parse_target(text: &str) -> Result<Target, String> {
    match text.trim().to_lowercase().as_str() {
        "earliest" => return Ok(Target::At(At::Start)),
        "latest" => return Ok(Target::At(At::End)),
        _ => {}
    }
    let rule = "expected earliest, latest, an offset, or a time since 1970";
    let target = match number::count(text) {
        Ok(offset) => Target::Offset(offset),
        Err(_) => {
            Target::At(At::Timestamp(time::timestamp_ms(text).map_err(|cause| format!("{rule} ({cause})"))?))
        }
    };
    match target {
        Target::Offset(..0) | Target::At(At::Timestamp(..0)) => Err(rule.to_owned()),
        target => Ok(target),
    }
}

/// An offset past the end becomes the end, so a timestamp that is taken for one would skip every record.
fn refuse_timestamp_as_offset(offset: i64, end_max: i64) -> anyhow::Result<()> {
    match time::as_recent_time(offset).filter(|_| offset > end_max) {
        None => Ok(()),
        Some(time) => Err(anyhow!(
            "--to {offset} is an offset past the end of every partition, and looks like a timestamp"
        ))
        .hint(format!("write --to {time} for that time, or --to latest for the end")),
    }
}

/// One partition's offset as it is, and as it will be. Also for `--json`.
#[derive(Debug, Serialize)]
struct Change {
    topic: String,
    partition: i32,
    before: Option<i64>,
    after: i64,
}

/// For `--json`.
#[derive(Serialize)]
struct Reset<'a> {
    group: &'a str,
    offsets: &'a [Change],
    changed: bool,
}

/// Shows what would change, asks, and commits the new offsets.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &ResetArgs) -> anyhow::Result<ExitCode> {
    let group = &args.group;
    broker.run(async |cluster| {
        retry_moves(async || require_no_members(cluster, group).await).await?;
        let changes = retry_moves(async || plan(cluster, args).await).await?;
        let mut out = Out::new()?;
        if !global.json {
            let row = |change: &Change| {
                let before = change.before.map_or("-".to_owned(), |offset| offset.to_string());
                [change.topic.clone(), change.partition.to_string(), before, change.after.to_string()]
            };
            let rows: Vec<_> = changes.iter().map(row).collect();
            table(&mut out, ["TOPIC", "PARTITION", "COMMITTED", "NEW"], &rows)?;
            out.flush()?;
        }
        if !args.dry_run {
            let otherwise = format!("the offsets of group {group:?} were not changed");
            args.consent.require(&format!("Reset the offsets of group {group:?} as shown?"), &otherwise)?;
            commit(cluster, group, &changes).await?;
        }
        if global.json {
            out.json(&Reset { group, offsets: &changes, changed: !args.dry_run })?;
        } else {
            out.line(if args.dry_run { "nothing was changed" } else { "changed" })?;
        }
        out.flush()?;
        Ok(ExitCode::SUCCESS)
    })
}

/// Members would go on where they are, and commit that over what we set.
async fn require_no_members(cluster: &mut Cluster, group: &str) -> anyhow::Result<()> {
    let Some(found) = members(cluster, group).await? else { return Ok(()) };
    let clients: Vec<_> = found.members.iter().map(|member| member.client.as_str()).collect();
    if clients.is_empty() {
        return Ok(());
    }
    Err(anyhow!("group {group:?} has active members: {}", clients.join(", ")))
        .hint("stop the group's consumers, then retry")
}

/// The new offset of each partition. An offset outside a partition's log becomes its start or its end.
async fn plan(cluster: &mut Cluster, args: &ResetArgs) -> anyhow::Result<Vec<Change>> {
    let group = &args.group;
    let before = committed(cluster, group).await?;
    let places: Vec<Place> = if args.topic.is_empty() {
        let all = partitions(&topics(cluster, None).await?);
        all.into_iter().filter(|place| before.contains_key(&(place.topic.clone(), place.partition))).collect()
    } else {
        partitions(&topics(cluster, Some(&args.topic)).await?)
    };
    if places.is_empty() {
        return Err(anyhow!("group {group:?} has no committed offsets"))
            .hint("name the topics to reset with --topic");
    }
    let ends = offsets(cluster, &places, At::End).await?;
    let wanted = match args.to {
        Target::At(at) => offsets(cluster, &places, at).await?,
        Target::Offset(offset) => {
            refuse_timestamp_as_offset(offset, ends.values().flatten().copied().max().unwrap_or(0))?;
            let starts = offsets(cluster, &places, At::Start).await?;
            let within = |place: &(String, i32), start: Option<i64>| {
                let end = ends.get(place).copied().flatten().unwrap_or(offset);
                Some(offset.min(end).max(start.unwrap_or(0)))
            };
            starts.into_iter().map(|(place, start)| (place.clone(), within(&place, start))).collect()
        }
    };
    let change = |place: Place| {
        let key = (place.topic.clone(), place.partition);
        // Where nothing is as young as that time, the group waits for what comes.
        let after = wanted.get(&key).copied().flatten().or(ends.get(&key).copied().flatten())?;
        let before = before.get(&key).copied();
        Some(Change { topic: place.topic, partition: place.partition, before, after })
    };
    Ok(places.into_iter().filter_map(change).collect())
}

async fn commit(cluster: &mut Cluster, group: &str, changes: &[Change]) -> anyhow::Result<()> {
    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for change in changes {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(change.partition)
            .with_committed_offset(change.after)
            .with_committed_metadata(Some(StrBytes::default()));
        topics.entry(&change.topic).or_default().push(partition);
    }
    let topic = |(name, partitions): (&str, _)| {
        OffsetCommitRequestTopic::default()
            .with_name(TopicName(StrBytes::from_string(name.to_owned())))
            .with_partitions(partitions)
    };
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(StrBytes::from_string(group.to_owned())))
        .with_generation_id_or_member_epoch(-1) // nobody's: only a group without members takes it
        .with_topics(topics.into_iter().map(topic).collect());
    for topic in cluster.call(To::Coordinator(group), &request).await?.topics {
        for partition in topic.partitions {
            let what = || format!("group {group:?}, {}-{}", &*topic.name, partition.partition_index);
            Checked(partition.error_code, None).or_say(what)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_word_an_offset_or_a_time() {
        assert_eq!(parse_target("earliest"), Ok(Target::At(At::Start)));
        assert_eq!(parse_target("42"), Ok(Target::Offset(42)));
        assert_eq!(parse_target("1970-01-01T00:00:01Z"), Ok(Target::At(At::Timestamp(1000))));
        assert!(parse_target("-1").is_err() && parse_target("yesterday").is_err());
    }
}
