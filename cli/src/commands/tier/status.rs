//! `thalweg tier status`.

use std::io::Write;
use std::process::ExitCode;

use serde::Serialize;
use thalweg::config::PartitionSettings;
use thalweg::{Offset, Retention};
use thalweg_remote::internal::tier::catalog::{Catalog, PartitionEntry};

use super::store::{FromArgs, runtime};
use crate::global::Global;
use crate::terminal::output::{Out, size, table};
use crate::terminal::times::rfc3339;

/// Arguments of `thalweg tier status`.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    from: FromArgs,
}

#[derive(Serialize)]
struct JsonStatus<'a> {
    store: &'a str,
    owner: String,
    epoch: u32,
    step: u64,
    objects: u64,
    object_bytes: u64,
    unpacked_bytes: u64,
    partitions: Vec<JsonPartition<'a>>,
}

#[derive(Serialize)]
struct JsonPartition<'a> {
    partition: &'a str,
    start: Offset,
    end: Offset,
    objects: u64,
    bytes: u64,
    unpacked_bytes: u64,
    newest_timestamp_ms: Option<i64>,
    retention: Retention,
    config: &'a PartitionSettings,
}

impl<'a> JsonPartition<'a> {
    fn new(catalog: &Catalog, kept: &'a PartitionEntry) -> JsonPartition<'a> {
        JsonPartition {
            partition: &kept.meta.name,
            start: kept.meta.start,
            end: kept.end(),
            objects: catalog.run_count(&kept.runs),
            bytes: kept.bytes(),
            unpacked_bytes: kept.size().unpacked_bytes,
            newest_timestamp_ms: kept.runs.iter().map(|placed| placed.run.max_timestamp_ms).max(),
            retention: kept.meta.retention,
            config: &kept.meta.config,
        }
    }
}

/// Shows the remote manifest. It needs no data directory.
pub(super) fn run(global: &Global, args: &StatusArgs) -> anyhow::Result<ExitCode> {
    let (store, catalog) = args.from.find(&runtime()?)?;
    let mut partitions: Vec<JsonPartition<'_>> =
        catalog.partitions.values().map(|kept| JsonPartition::new(&catalog, kept)).collect();
    partitions.sort_by_key(|partition| partition.partition);
    let Catalog { epoch, number: step, owner, .. } = catalog;
    let status = JsonStatus {
        store: store.url(),
        owner: format!("{owner:032x}"),
        epoch,
        step,
        objects: catalog.object_count(),
        object_bytes: catalog.object_bytes(),
        unpacked_bytes: catalog.unpacked_bytes(),
        partitions,
    };
    let mut out = Out::new()?;
    if global.json {
        out.json(&status)?;
    } else {
        print(&mut out, &status)?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn print(out: &mut Out, status: &JsonStatus<'_>) -> std::io::Result<()> {
    let JsonStatus { store, owner, epoch, objects, object_bytes, unpacked_bytes, partitions, .. } = status;
    out.line(format_args!("store       {store}"))?;
    out.line(format_args!("owner       {owner}, epoch {epoch}"))?;
    out.line(format_args!("objects     {objects}, {}", size(*object_bytes)))?;
    out.line(format_args!("unpacked    {}", size(*unpacked_bytes)))?;
    out.line(format_args!("partitions  {}", partitions.len()))?;
    if partitions.is_empty() {
        return Ok(());
    }
    out.line("")?;
    let row = |partition: &JsonPartition<'_>| {
        [
            partition.partition.to_owned(),
            partition.start.to_string(),
            partition.end.to_string(),
            partition.objects.to_string(),
            size(partition.bytes),
            size(partition.unpacked_bytes),
            partition.newest_timestamp_ms.and_then(rfc3339).unwrap_or_else(|| "-".to_owned()),
        ]
    };
    let rows: Vec<_> = partitions.iter().map(row).collect();
    table(out, ["PARTITION", "START", "END", "OBJECTS", "BYTES", "UNPACKED", "NEWEST RECORD"], &rows)
}
