//! `thalweg topic describe`.

use std::process::ExitCode;

use crate::broker::BrokerArgs;
use crate::commands::topic::info::TopicInfo;
use crate::global::Global;

/// Arguments of `thalweg topic describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct DescribeArgs {
    /// The topic's name
    name: String,
    /// Also show the settings that have their defaults
    #[arg(short, long)]
    all: bool,
}

/// Shows a topic.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &DescribeArgs) -> anyhow::Result<ExitCode> {
    let info = broker.run(async |cluster| TopicInfo::ask(cluster, &args.name, args.all).await)?;
    info.show(global)?;
    Ok(ExitCode::SUCCESS)
}
