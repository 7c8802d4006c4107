//! `thalweg txn describe`.

use std::io::Write;

use anyhow::Context;

use crate::broker::{BrokerArgs, retry_moves};
use crate::commands::txn::coordinators::{self, Described};
use crate::commands::txn::partitions::{Open, open_in};
use crate::global::Global;
use crate::terminal::output::{Out, remark, table};
use crate::terminal::times;

/// Arguments of `thalweg txn describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct DescribeArgs {
    /// The transactional id
    #[arg(required_unless_present = "topic")]
    id: Option<String>,
    /// Show the transactions that hold back this topic's read_committed consumers
    #[arg(short, long, conflicts_with = "id")]
    topic: Option<String>,
    /// Only this partition of the topic
    #[arg(short, long, requires = "topic", conflicts_with = "id")]
    partition: Option<i32>,
}

pub(super) fn run(global: &Global, broker: &BrokerArgs, args: &DescribeArgs) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    if let Some(id) = &args.id {
        let found = broker
            .run(async |cluster| retry_moves(async || coordinators::describe(cluster, id).await).await)?;
        if global.json { out.json(&found) } else { print(&mut out, &found) }?;
    }
    if let Some(topic) = &args.topic {
        let (found, gaps) = broker.run(async |cluster| open_in(cluster, topic, args.partition).await)?;
        if global.json {
            found.iter().try_for_each(|open| out.json(open))?;
        } else if found.is_empty() && gaps.is_empty() {
            remark(format_args!("no open transactions"));
        } else {
            let rows = Vec::from_iter(found.into_iter().map(row));
            table(&mut out, ["PARTITION", "START OFFSET", "PRODUCER", "EPOCH", "TRANSACTIONAL ID"], &rows)?;
        }
        out.flush()?;
        gaps.check().context("transactions or their ids may be missing")?;
    }
    Ok(out.flush()?)
}

fn row(open: Open) -> [String; 5] {
    [
        open.partition.to_string(),
        open.start_offset.to_string(),
        open.producer_id.to_string(),
        open.producer_epoch.to_string(),
        open.transactional_id.unwrap_or_else(|| "-".to_owned()),
    ]
}

fn print(out: &mut Out, found: &Described) -> std::io::Result<()> {
    let listed = &found.listed;
    out.line(format_args!("transactional id  {}", listed.transactional_id))?;
    out.line(format_args!("state             {}", listed.state))?;
    out.line(format_args!("producer          {}, epoch {}", listed.producer_id, found.producer_epoch))?;
    out.line(format_args!("coordinator       {}", listed.coordinator))?;
    out.line(format_args!("timeout           {}", times::duration(found.timeout_ms.unsigned_abs().into())))?;
    if let Some(started) = found.started_ms.and_then(times::rfc3339) {
        out.line(format_args!("started           {started}"))?;
    }
    for (topic, partitions) in &found.partitions {
        let partitions = Vec::from_iter(partitions.iter().map(i32::to_string)).join(", ");
        out.line(format_args!("partitions        {topic}: {partitions}"))?;
    }
    Ok(())
}
