//! `thalweg group reset-offsets`.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{BrokerArgs, Checked, Gaps, Key, Outcomes, Selection, retry_moves};
use crate::commands::group::committed::committed;
use crate::commands::group::members::members;
use crate::commands::group::target::{Target, TargetArgs};
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, or_dash, table};

/// Arguments of `thalweg group reset-offsets`.
#[derive(Debug, clap::Args)]
pub(crate) struct ResetArgs {
    /// The group's name; without --topic, all partitions of the topics with its committed offsets are reset
    group: String,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    selection: Selection,
    /// Print the new offsets and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

/// One partition's offset as it is, and as it will be. Also for `--json`.
#[derive(Debug, Serialize)]
struct Change {
    topic: String,
    partition: i32,
    before: Option<i64>,
    /// None if its leader has not responded.
    after: Option<i64>,
    /// Why it is not reset.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// For `--json`.
#[derive(Serialize)]
struct Reset<'a> {
    group: &'a str,
    offsets: &'a [Change],
    /// Whether any offset was committed.
    changed: bool,
}

/// Shows what would change, asks, and commits the new offsets.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &ResetArgs) -> anyhow::Result<ExitCode> {
    let group = &args.group;
    broker.run(async |cluster| {
        retry_moves(async || require_no_members(cluster, group).await).await?;
        let (mut changes, gaps) = plan(cluster, args).await?;
        let mut out = Out::new()?;
        let otherwise = format!("the offsets of group {group:?} were not changed");
        if !global.json {
            let row = |it: &Change| {
                [it.topic.clone(), it.partition.to_string(), or_dash(it.before), or_dash(it.after)]
            };
            let rows: Vec<_> = changes.iter().map(row).collect();
            match table(&mut out, ["TOPIC", "PARTITION", "COMMITTED", "NEW"], &rows)
                .and_then(|()| out.flush())
            {
                // As text, because a closed pipe otherwise ends a command with success.
                Err(error) if !args.dry_run => bail!("{otherwise}: {error}"),
                shown => shown?,
            }
        }
        let mut outcomes = Outcomes::default();
        if !args.dry_run && changes.iter().any(|change| change.after.is_some()) {
            args.consent.require(&format!("Reset the offsets of group {group:?} as shown?"), &otherwise)?;
            outcomes = commit(cluster, group, &mut changes).await?;
        }
        let (done, all) = (outcomes.done.len(), changes.len());
        let printed = match done {
            _ if global.json => out.json(&Reset { group, offsets: &changes, changed: done > 0 }),
            0 if !outcomes.is_complete() => Ok(()),
            0 => out.line("nothing was changed"),
            _ if done == all => out.line("changed"),
            _ => out.line(format_args!("changed {done} of {all} partitions")),
        };
        let printed = printed.and_then(|()| out.flush());
        outcomes.check("offsets were committed")?;
        gaps.check()
            .with_context(|| format!("{done} of {all} partitions were reset"))
            .hint("reset the others with --topic and --partition when they are available")?;
        printed.with_context(|| format!("{done} of {all} partitions were reset, but"))?;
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

/// The change of each partition, and why some have none.
async fn plan(cluster: &mut Cluster, args: &ResetArgs) -> anyhow::Result<(Vec<Change>, Gaps)> {
    let group = &args.group;
    let target = args.target.resolve(cluster).await?;
    let before = committed(cluster, group).await?;
    let mut leaders = target.partitions(cluster, &args.selection, &before).await?;
    if leaders.iter().count() == 0 {
        return Err(anyhow!("group {group:?} has no committed offsets"))
            .hint("name the topics to reset with --topic");
    }
    let after = target.offsets(cluster, &mut leaders, &before).await?;
    if matches!(target, Target::Shift(_)) {
        // Repeating the command to finish a partial shift would move the other partitions twice.
        let all_respond = leaders.gaps().check().context("no offset was shifted");
        all_respond.hint("select the available partitions with --topic and --partition")?;
    }
    let changes = leaders.iter().map(|(key, partition)| Change {
        topic: key.0.clone(),
        partition: key.1,
        before: before.get(key).copied().flatten(),
        after: after.get(key).copied(),
        error: partition.error.clone(),
    });
    Ok((changes.collect(), leaders.gaps()))
}

/// Commits the offsets that are known, and notes each refusal in its change.
async fn commit(cluster: &mut Cluster, group: &str, changes: &mut [Change]) -> anyhow::Result<Outcomes<()>> {
    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for change in &*changes {
        let Some(offset) = change.after else { continue };
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(change.partition)
            .with_committed_offset(offset)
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
    let (mut outcomes, mut errors) = (Outcomes::default(), BTreeMap::<Key, String>::new());
    for topic in cluster.call(To::Coordinator(group), &request).await?.topics {
        for partition in topic.partitions {
            let (name, index) = (topic.name.to_string(), partition.partition_index);
            let result = Checked(partition.error_code, None)
                .or_not(format_args!("the offset of group {group:?} in {name}-{index}"), "changed");
            errors.extend(result.as_ref().err().map(|error| ((name, index), error.to_string())));
            outcomes.push(result);
        }
    }
    for change in changes.iter_mut().filter(|change| change.error.is_none()) {
        change.error = errors.remove(&(change.topic.clone(), change.partition));
    }
    Ok(outcomes)
}
