//! `thalweg log erase`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::detail::EraseOptions;
use thalweg_remote::internal::subscriptions::include_cursors_in_erasure;

use crate::commands::log::store::{self, StoreArgs};
use crate::global::Global;
use crate::open;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, size};

/// Arguments of `thalweg log erase`.
#[derive(Debug, clap::Args)]
pub(crate) struct EraseArgs {
    /// First compact the compacted partitions, regardless of their lag, and drop their tombstones. A reader
    /// that has not reached a tombstone misses that deletion
    #[arg(long)]
    compact: bool,
    /// Leave tombstones for their usual time
    #[arg(long, requires = "compact")]
    keep_tombstones: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// For `--json`.
#[derive(Serialize)]
struct Report {
    rewritten_bytes: u64,
    remains: Vec<&'static str>,
}

/// Erases the removed records, and prints the kinds of copy that may remain.
pub(crate) fn run(global: &Global, args: &EraseArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    if config.data_dir.join("store.json").exists() {
        return Err(anyhow!("nothing was erased: the directory belongs to a broker with an object store"))
            .hint("lower the broker's maintenance.purge_within_ms, and run `thalweg tier compact`");
    }
    let engine = args.store.attach(open::join_existing(config)?)?;
    include_cursors_in_erasure(&engine);
    let erased =
        engine.erase(EraseOptions { compact: args.compact, keep_tombstones: args.keep_tombstones })?;
    let (mut out, rewritten_bytes) = (Out::new()?, erased.rewritten_bytes);
    if global.json {
        out.json(&Report { rewritten_bytes, remains: erased.remains.iter().map(|it| it.name()).collect() })?;
    } else {
        out.line(format_args!("erased the removed records, and rewrote {} on disk", size(rewritten_bytes)))?;
        out.line(format_args!("copies may remain in:"))?;
        erased.remains.iter().try_for_each(|kind| out.line(format_args!("  {kind}")))?;
    }
    out.flush()?;
    store::close(engine)?;
    Ok(ExitCode::SUCCESS)
}
