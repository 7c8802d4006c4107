//! `thalweg topic trim`.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use clap::ArgGroup;
use serde::Serialize;
use thalweg_broker::client::{Cluster, Isolation, TopicClient};

use crate::broker::{BrokerArgs, Key, Leaders, Logs, leaves_change_open};
use crate::commands::topic::flags;
use crate::global::Global;
use crate::records::reading::Place;
use crate::terminal::ask::Consent;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, or_dash, table};
use crate::values::{number, time};

/// Arguments of `thalweg topic trim`.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("end").args(["before", "before_timestamp"]).required(true))]
pub(crate) struct TrimArgs {
    /// The topic's name
    name: String,
    /// The partitions to trim, separated by commas [default: all]
    #[arg(
        long = "partition", short, alias = "partitions", value_name = "N", value_delimiter = ',',
        value_parser = number::count_in(0..=i32::MAX)
    )]
    partitions: Vec<i32>,
    /// Delete the records before this offset; latest deletes all, and -N all but the last N offsets
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true, value_parser = Place::parse)]
    before: Option<Place>,
    /// Delete the records before the first one with this time or later: RFC 3339, the output of `date`,
    /// @SECONDS, "7d ago", or milliseconds since 1970
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::timestamp_ms)]
    before_timestamp: Option<i64>,
    /// Only show what would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

/// For `--json`.
#[derive(Serialize)]
struct Trimmed<'a> {
    topic: &'a str,
    dry_run: bool,
    partitions: &'a [Row],
}

#[derive(Serialize)]
struct Row {
    partition: i32,
    /// The new log start offset.
    log_start: Option<i64>,
    /// Offsets by which it has moved.
    dropped: Option<i64>,
    error: Option<String>,
}

/// Moves the log start offsets of a topic forward, and reports on each partition.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &TrimArgs) -> anyhow::Result<ExitCode> {
    let name = &args.name;
    broker.run_with_connector(async |_, connector| {
        let mut topic = TopicClient::open(connector.connect().await?, name, connector.timeout()).await?;
        let mut leaders = flags::leaders(&mut topic, &args.partitions, connector.timeout()).await?;
        let cluster = topic.cluster();
        let logs = leaders.logs(cluster, Isolation::ReadUncommitted).await;
        let mut starts = args.new_starts(cluster, &mut leaders, &logs).await?;
        let dropped = |key: &Key, start: &i64| start - logs[key].start;
        let mut moved = starts.clone();
        moved.retain(|key, start| !args.dry_run && dropped(key, start) > 0);
        if !moved.is_empty() {
            let offsets: i64 = moved.iter().map(|(key, start)| dropped(key, start)).sum();
            let question =
                format!("Permanently delete {offsets} offsets in {} partitions of {name:?}?", moved.len());
            args.consent.require(&question, &format!("{name:?} was not trimmed"))?;
            starts.retain(|key, _| !moved.contains_key(key));
            let delete = async |cluster: &mut Cluster, leader: i32, keys: &[Key]| {
                let keys = Vec::from_iter(keys.iter().filter(|key| moved.contains_key(*key)).cloned());
                if keys.is_empty() {
                    return Ok(Vec::new());
                }
                cluster.delete_records(leader, &keys, |key| moved[key]).await
            };
            starts.extend(leaders.ask(cluster, delete).await);
        }
        let mut in_doubt = 0;
        let rows = Vec::from_iter(leaders.iter().map(|(key, partition)| {
            // A broker may have deleted the records before it timed out or lost the leadership.
            let is_open = partition.code.is_none_or(|code| code.is_retriable() || leaves_change_open(code));
            let is_in_doubt = is_open && moved.contains_key(key) && !starts.contains_key(key);
            in_doubt += usize::from(is_in_doubt);
            let outcome = if is_in_doubt { "may have been trimmed" } else { "was not trimmed" };
            Row {
                partition: key.1,
                log_start: starts.get(key).copied(),
                dropped: starts.get(key).map(|start| dropped(key, start)),
                error: partition.error.as_ref().map(|error| format!("{outcome}: {error}")),
            }
        }));
        let printed = print(global, &Trimmed { topic: name, dry_run: args.dry_run, partitions: &rows });
        let done = moved.keys().filter(|key| starts.contains_key(*key)).count();
        let more = if in_doubt > 0 { format!(" and {in_doubt} may have been") } else { String::new() };
        leaders
            .check()
            .and(printed)
            .context(format!("{done} of {} partitions were trimmed{more}, but", rows.len()))?;
        Ok(ExitCode::SUCCESS)
    })
}

impl TrimArgs {
    async fn new_starts(
        &self,
        cluster: &mut Cluster,
        leaders: &mut Leaders,
        logs: &Logs,
    ) -> anyhow::Result<BTreeMap<Key, i64>> {
        if let Some(ms) = self.before_timestamp {
            return Ok(leaders.at_time(cluster, logs, ms).await);
        }
        // A mistyped offset must not delete everything.
        if let Some(Place::Offset(offset)) = self.before
            && let Some(((name, partition), log)) = logs.iter().find(|(_, it)| offset > it.end.unsigned_abs())
        {
            let end = log.end;
            return Err(anyhow!(
                "{name:?} was not trimmed: offset {offset} is beyond the end of partition {partition}, {end}"
            ))
            .hint("choose partitions with --partition; `--before latest` deletes all records");
        }
        Ok(flags::nearest(logs, self.before.unwrap_or(Place::Earliest)))
    }
}

fn print(global: &Global, trimmed: &Trimmed<'_>) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    if global.json {
        out.json(trimmed)?;
        return Ok(out.flush()?);
    }
    let cells = |row: &Row| [row.partition.to_string(), or_dash(row.dropped), or_dash(row.log_start)];
    table(
        &mut out,
        ["PARTITION", "DROPPED", "LOG START"],
        &Vec::from_iter(trimmed.partitions.iter().map(cells)),
    )?;
    for Row { partition, error, .. } in trimmed.partitions {
        error.iter().try_for_each(|error| out.line(format_args!("partition {partition} {error}")))?;
    }
    if trimmed.dry_run {
        out.line("nothing was changed")?;
    }
    Ok(out.flush()?)
}
