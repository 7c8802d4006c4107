//! `thalweg log`: partitions from a shell.

mod append;
mod archive;
mod backup;
mod configure;
mod create;
mod decoder;
mod delete;
mod describe;
mod erase;
mod export;
mod follow;
mod forward;
mod import;
mod info;
mod list;
mod origin;
mod ownership;
mod positions;
mod read;
mod settings;
mod sink;
mod store;
mod subscription;
mod tail;
mod times;
mod trim;
mod window;

use std::process::ExitCode;

use clap::Subcommand;

use crate::global::Global;

/// The commands under `thalweg log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Create a partition
    Create(create::CreateArgs),
    /// List the partitions
    #[command(visible_alias = "ls")]
    List(archive::ArchiveArgs),
    /// Show a partition with its settings
    Describe(describe::DescribeArgs),
    /// Change a partition's retention, compaction and tiering settings
    Configure(configure::ConfigureArgs),
    /// Append records, and print the offset of each
    Append(append::AppendArgs),
    /// Print records up to the end of the log
    Read(read::ReadArgs),
    /// Print the last records, and with -f those that follow
    Tail(tail::TailArgs),
    /// Append each line of a file as one record
    Import(import::ImportArgs),
    /// Write records to a file
    Export(export::ExportArgs),
    /// Copy records to the topics of a Kafka broker as they are appended, each exactly once
    Forward(Box<forward::ForwardArgs>),
    /// Delete the records before an offset
    Trim(trim::TrimArgs),
    /// Delete a partition and its records
    Delete(delete::DeleteArgs),
    /// Erase trimmed, deleted and compacted records from the files and the object store now
    Erase(erase::EraseArgs),
    /// Back the log up, also while a program has it open as shared
    Backup(backup::BackupArgs),
    /// List the positions of named readers, with their lag
    Positions(positions::PositionsArgs),
}

impl LogCommand {
    pub(crate) fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        match self {
            LogCommand::Create(args) => create::run(global, &args),
            LogCommand::List(args) => list::run(global, &args),
            LogCommand::Describe(args) => describe::run(global, &args),
            LogCommand::Configure(args) => configure::run(global, &args),
            LogCommand::Append(args) => append::run(global, args),
            LogCommand::Read(args) => read::run(global, &args),
            LogCommand::Tail(args) => tail::run(global, &args),
            LogCommand::Import(args) => import::run(global, &args),
            LogCommand::Export(args) => export::run(global, &args),
            LogCommand::Forward(args) => forward::run(global, &args),
            LogCommand::Trim(args) => trim::run(global, &args),
            LogCommand::Delete(args) => delete::run(global, &args),
            LogCommand::Erase(args) => erase::run(global, &args),
            LogCommand::Backup(args) => backup::run(global, &args),
            LogCommand::Positions(args) => positions::run(global, &args),
        }
    }
}
