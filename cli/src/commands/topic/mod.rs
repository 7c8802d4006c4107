//! `thalweg topic`: the topics of a running broker.

mod alter;
mod consume;
mod create;
mod delete;
mod describe;
pub(crate) mod flags;
mod info;
mod list;
mod produce;
mod settings;
mod trim;

use std::process::ExitCode;

use clap::Subcommand;

use crate::broker::BrokerArgs;
use crate::global::Global;

/// The commands under `thalweg topic`.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic
    Create(create::CreateArgs),
    /// List the topics
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Show a topic's partitions and the settings that differ from the defaults
    Describe(describe::DescribeArgs),
    /// Change a topic's settings, or add partitions
    Alter(alter::AlterArgs),
    /// Write records to a topic
    Produce(produce::ProduceArgs),
    /// Print a topic's records, and with -f those that follow
    Consume(consume::ConsumeArgs),
    /// Delete a topic's oldest records
    Trim(trim::TrimArgs),
    /// Delete a topic and its records
    Delete(delete::DeleteArgs),
}

impl TopicCommand {
    pub(crate) fn run(self, global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
        match self {
            TopicCommand::Create(args) => create::run(global, broker, &args),
            TopicCommand::List(args) => list::run(global, broker, &args),
            TopicCommand::Describe(args) => describe::run(global, broker, &args),
            TopicCommand::Alter(args) => alter::run(global, broker, &args),
            TopicCommand::Produce(args) => produce::run(global, broker, &args),
            TopicCommand::Consume(args) => consume::run(global, broker, &args),
            TopicCommand::Trim(args) => trim::run(global, broker, &args),
            TopicCommand::Delete(args) => delete::run(global, broker, &args),
        }
    }
}
