//! `thalweg tier`: inspects and maintains a log's tiered storage.

mod accept;
mod begin;
mod compact;
mod gc;
mod owner;
mod status;
mod store;
mod verify;
mod watch;

use std::process::ExitCode;

use clap::Subcommand;

pub(crate) use self::owner::{attachment, broker_config};
pub(crate) use self::store::{FromArgs, advice, catalog, explain, explain_opening, open, runtime};
use crate::global::Global;

/// The commands under `thalweg tier`.
#[derive(Debug, Subcommand)]
pub(crate) enum TierCommand {
    /// Show which log owns the object store, and the uploaded offsets of each partition
    Status(status::StatusArgs),
    /// Read every object and compare it with its checksum and its index
    Verify(verify::VerifyArgs),
    /// Start tiered storage again in a new object store
    Begin(begin::BeginArgs),
    /// Go on with an older copy of the data directory or of its object store
    Accept(accept::AcceptArgs),
    /// Upload the records that are only on local disk, and merge small objects
    Compact(compact::CompactArgs),
    /// Delete objects that no partition refers to
    Gc(gc::GcArgs),
}

impl TierCommand {
    pub(crate) fn run(&self, global: &Global) -> anyhow::Result<ExitCode> {
        match self {
            TierCommand::Status(args) => status::run(global, args),
            TierCommand::Verify(args) => verify::run(global, args),
            TierCommand::Begin(args) => begin::run(global, args),
            TierCommand::Accept(args) => accept::run(global, args),
            TierCommand::Compact(args) => compact::run(global, args),
            TierCommand::Gc(args) => gc::run(global, args),
        }
    }
}
