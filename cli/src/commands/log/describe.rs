//! `thalweg log describe`.

use std::io::Write;
use std::process::ExitCode;

use thalweg::PartitionInfo;

use crate::commands::log::info::JsonPartition;
use crate::global::Global;
use crate::open;
use crate::terminal::output::{Out, size};
use crate::terminal::times::duration;

/// Arguments of `thalweg log describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct DescribeArgs {
    /// The partition's name
    name: String,
}

/// Shows a partition with its settings.
pub(crate) fn run(global: &Global, args: &DescribeArgs) -> anyhow::Result<ExitCode> {
    let info = open::view(global, |view| view.describe(&args.name))?;
    show(global, &info)?;
    Ok(ExitCode::SUCCESS)
}

/// Prints a partition with its settings.
pub(crate) fn show(global: &Global, info: &PartitionInfo) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    if global.json {
        out.json(&JsonPartition::from(info))?;
    } else {
        for (what, value) in lines(info) {
            out.line(format_args!("{what:<16} {value}"))?;
        }
    }
    out.flush()?;
    Ok(())
}

fn lines(info: &PartitionInfo) -> [(&'static str, String); 9] {
    let config = &info.config;
    let tombstones = || format!("yes, tombstones for {}", duration(config.tombstone_age_ms));
    let counted = if config.expire_by_timestamp { ", by timestamp" } else { "" };
    [
        ("partition", info.name.clone()),
        ("id", info.id.to_string()),
        ("log start", info.log_start.to_string()),
        ("flushed end", info.flushed.to_string()),
        ("bytes", size(info.bytes)),
        ("segments", info.segments.to_string()),
        ("retention age", config.retention.age_max_ms.map_or("none".to_owned(), duration) + counted),
        ("retention bytes", config.retention.bytes_max.map_or("none".to_owned(), size)),
        ("compact", if config.compact { tombstones() } else { "no".to_owned() }),
    ]
}
