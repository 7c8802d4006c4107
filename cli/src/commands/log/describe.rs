//! `thalweg log describe`.

use std::io::Write;
use std::process::ExitCode;

use thalweg::PartitionInfo;

use crate::commands::log::archive::ArchiveArgs;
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
    #[command(flatten)]
    archive: ArchiveArgs,
}

/// Shows a partition with its settings.
pub(crate) fn run(global: &Global, args: &DescribeArgs) -> anyhow::Result<ExitCode> {
    let info = match args.archive.open(global)? {
        Some(archive) => archive.partition(&args.name)?.info().wait()?,
        None => open::view(global, |view| view.describe(&args.name))?,
    };
    show(global, &info)?;
    Ok(ExitCode::SUCCESS)
}

/// Prints a partition with its settings.
pub(crate) fn show(global: &Global, info: &PartitionInfo) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    if global.json {
        out.json(&JsonPartition::from(info))?;
    } else {
        for (what, value) in lines(info).into_iter().chain(store_lines(info).into_iter().flatten()) {
            out.line(format_args!("{what:<16} {value}"))?;
        }
    }
    out.flush()?;
    Ok(())
}

fn lines(info: &PartitionInfo) -> [(&'static str, String); 11] {
    let config = &info.config;
    let tombstones = || format!("yes, tombstones for {}", duration(config.tombstone_age_ms));
    let counted = if config.expire_by_timestamp { ", by timestamp" } else { "" };
    [
        ("partition", info.name.clone()),
        ("id", info.id.to_string()),
        ("log start", info.log_start.to_string()),
        ("flushed end", info.flushed.to_string()),
        ("bytes", size(info.bytes)),
        ("unpacked bytes", size(info.unpacked_bytes)),
        ("segments", info.segments.to_string()),
        ("retention age", config.retention.age_max_ms.map_or("none".to_owned(), duration) + counted),
        ("retention bytes", config.retention.bytes_max.map_or("none".to_owned(), size)),
        ("compact", if config.compact { tombstones() } else { "no".to_owned() }),
        ("compress", if config.compress { "yes" } else { "no" }.to_owned()),
    ]
}

fn store_lines(info: &PartitionInfo) -> Option<[(&'static str, String); 6]> {
    let retention = info.config.store_retention;
    (info.config.tiered || info.store_end.is_some()).then(|| {
        [
            ("disk start", info.local_start.to_string()),
            ("uploaded end", info.store_end.map_or("none".to_owned(), |end| end.to_string())),
            ("bytes in store", size(info.store_bytes)),
            ("store unpacked", size(info.store_unpacked_bytes)),
            ("store max age", retention.age_max_ms.map_or("none".to_owned(), duration)),
            ("store max bytes", retention.bytes_max.map_or("none".to_owned(), size)),
        ]
    })
}
