//! `thalweg cluster elect`.

use std::io::{self, IsTerminal, Write};

use anyhow::Context;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{ElectLeadersRequest, TopicName};
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{BrokerArgs, CHANGE_MS, Checked, Key, Leaders, Selection, leaves_change_open};
use crate::commands::cluster::affected;
use crate::commands::cluster::status::Report;
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::output::{Out, remark, table};

#[derive(Debug, clap::Args)]
pub(crate) struct ElectArgs {
    /// Give each offline partition any live replica as its leader; acknowledged records may be lost
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    selection: Selection,
    /// Print the partitions that an unclean election is for, and change nothing
    #[arg(long, requires = "unclean", conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    broker: BrokerArgs,
}

/// The result for a partition that needed an election.
#[derive(Serialize)]
struct Election {
    topic: String,
    partition: i32,
    error: Option<String>,
}

/// For `--json`.
#[derive(Serialize)]
struct Elected<'a> {
    #[serde(flatten)]
    report: &'a Report,
    elections: &'a [Election],
}

pub(super) fn run(global: &Global, args: &ElectArgs) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    args.broker.run(async |cluster| {
        let selected = args.selection.find(cluster).await?;
        // Scripts run an unclean election without --yes, so only a person is asked.
        let asks = args.unclean && !args.consent.yes && !global.json && io::stdin().is_terminal();
        if args.dry_run || asks {
            let offline = preview(global, &mut out, cluster, selected.as_ref()).await?;
            if args.dry_run {
                return Ok(());
            }
            if offline > 0 {
                let question = "Elect leaders for these partitions, which may lose acknowledged records?";
                args.consent.require(question, "no leader was elected")?;
            }
        }
        let elections = elect(cluster, args.unclean, selected.as_ref()).await?;
        let elected = elections.iter().filter(|it| it.error.is_none()).count();
        let summary = format!("elected {elected} leaders; {} elections failed", elections.len() - elected);
        if !global.json && !elections.is_empty() {
            let row = |it: &Election| {
                [it.topic.clone(), it.partition.to_string(), it.error.clone().unwrap_or("elected".to_owned())]
            };
            table(&mut out, ["TOPIC", "PARTITION", "RESULT"], &Vec::from_iter(elections.iter().map(row)))?;
            out.line("")?;
            out.flush()?;
        }
        remark(format_args!("{summary}"));
        let report = Report::ask(cluster).await.with_context(|| format!("{summary}, but then"))?;
        if global.json {
            out.json(&Elected { report: &report, elections: &elections })
        } else {
            report.print(&mut out)
        }?;
        Ok(out.flush()?)
    })
}

/// Prints the selected partitions that are offline, and returns their number.
async fn preview(
    global: &Global,
    out: &mut Out,
    cluster: &mut Cluster,
    selected: Option<&Leaders>,
) -> anyhow::Result<usize> {
    let mut report = Report::ask(cluster).await?;
    let is_selected = |key: Key| selected.is_none_or(|selected| selected.contains(&key));
    report.affected_partitions.retain(|it| it.offline && is_selected((it.topic.clone(), it.partition)));
    let offline = &report.affected_partitions;
    if global.json {
        out.json(&Elected { report: &report, elections: &[] })?;
    } else if !offline.is_empty() {
        affected::print(out, offline, usize::MAX)?;
    }
    out.flush()?;
    // The user may not be allowed to describe all topics, and the metadata log is in none.
    let count =
        if selected.is_some() { offline.len() } else { offline.len().max(report.status.offline as usize) };
    remark(format_args!("{count} partitions are offline"));
    Ok(count)
}

async fn elect(
    cluster: &mut Cluster,
    is_unclean: bool,
    selected: Option<&Leaders>,
) -> anyhow::Result<Vec<Election>> {
    let topics = selected.map(|selected| {
        let keys = Vec::from_iter(selected.iter().map(|(key, _)| key));
        let topic = |keys: &[&Key]| {
            TopicPartitions::default()
                .with_topic(TopicName(keys[0].0.clone().into()))
                .with_partitions(keys.iter().map(|key| key.1).collect())
        };
        keys.chunk_by(|a, b| a.0 == b.0).map(topic).collect()
    });
    let request =
        ElectLeadersRequest::default().with_election_type(is_unclean.into()).with_topic_partitions(topics);
    let response = cluster.call(To::Any, &request.with_timeout_ms(CHANGE_MS)).await?;
    Checked(response.error_code, None).or_say(|| "cannot elect leaders".into())?;
    let mut elections = Vec::new();
    for topic in response.replica_election_results {
        let needed = topic
            .partition_result
            .iter()
            .filter(|it| it.error_code != ResponseError::ElectionNotNeeded.code());
        elections.extend(needed.map(|result| {
            let error = ResponseError::try_from_code(result.error_code).map(|code| match code {
                ResponseError::EligibleLeadersNotAvailable => "none of its replicas is running".to_owned(),
                ResponseError::PreferredLeaderNotAvailable => {
                    "its preferred replica is not in sync, or its leader cannot commit its records".to_owned()
                }
                code if leaves_change_open(code) => format!("a leader may have been elected ({code})"),
                code => result.error_message.as_ref().map_or(code.to_string(), ToString::to_string),
            });
            Election { topic: topic.topic.to_string(), partition: result.partition_id, error }
        }));
    }
    Ok(elections)
}
