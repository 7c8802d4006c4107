//! `thalweg log list`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context;
use thalweg::PartitionInfo;

use crate::commands::log::archive::ArchiveArgs;
use crate::commands::log::info::{JsonPartition, keeps};
use crate::global::Global;
use crate::open;
use crate::terminal::output::{Out, remark, size, table};

/// Lists the partitions by name. If a shard cannot be read, lists those of the others, and then fails.
pub(crate) fn run(global: &Global, args: &ArchiveArgs) -> anyhow::Result<ExitCode> {
    let archive = args.open(global)?;
    let (found, failure) = match &archive {
        Some(archive) => (archive.partitions()?, None),
        None => open::view(global, |view| view.readable_partitions())?,
    };
    let mut out = Out::new()?;
    if global.json {
        found.iter().try_for_each(|info| out.json(&JsonPartition::from(info)))?;
    } else if found.is_empty() && failure.is_none() {
        remark(format_args!("no partitions yet; create one with `thalweg log create NAME`"));
    } else {
        let rows: Vec<_> = found.iter().map(if archive.is_some() { stored_row } else { row }).collect();
        let heads = ["NAME", "ID", "LOG START", "FLUSHED END", "BYTES", "UNPACKED", "SEGMENTS", "KEEPS"];
        table(&mut out, heads, &rows)?;
    }
    out.flush()?;
    failure.map_or(Ok(ExitCode::SUCCESS), |error| Err(error).context("the list is incomplete"))
}

/// An archive has no disk, so it shows the bytes and the retention of the store.
fn stored_row(info: &PartitionInfo) -> [String; 8] {
    let mut stored = info.clone();
    (stored.bytes, stored.unpacked_bytes) = (info.store_bytes, info.store_unpacked_bytes);
    stored.config.retention = info.config.store_retention;
    row(&stored)
}

fn row(info: &PartitionInfo) -> [String; 8] {
    [
        info.name.clone(),
        info.id.to_string(),
        info.log_start.to_string(),
        info.flushed.to_string(),
        size(info.bytes),
        size(info.unpacked_bytes),
        info.segments.to_string(),
        keeps(&info.config),
    ]
}
