//! `thalweg log list`.

use std::io::Write;
use std::process::ExitCode;

use thalweg::PartitionInfo;

use crate::Global;
use crate::log::info::{JsonPartition, keeps, size};
use crate::open;
use crate::output::{Out, remark, table};

/// Lists the partitions by name.
pub(crate) fn run(global: &Global) -> anyhow::Result<ExitCode> {
    let found = open::view(global, |view| view.partitions())?;
    let mut out = Out::new()?;
    if global.json {
        found.iter().try_for_each(|info| out.json(&JsonPartition::from(info)))?;
    } else if found.is_empty() {
        remark(format_args!("no partitions yet; create one with `thalweg log create NAME`"));
    } else {
        let rows: Vec<_> = found.iter().map(row).collect();
        let heads = ["NAME", "ID", "LOG START", "FLUSHED END", "BYTES", "SEGMENTS", "KEEPS"];
        table(&mut out, heads, &rows)?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn row(info: &PartitionInfo) -> [String; 7] {
    [
        info.name.clone(),
        info.id.to_string(),
        info.log_start.to_string(),
        info.flushed.to_string(),
        size(info.bytes),
        info.segments.to_string(),
        keeps(&info.config),
    ]
}
