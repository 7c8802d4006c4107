//! `thalweg acl list`.

use std::io::Write;
use std::process::ExitCode;

use crate::broker::BrokerArgs;
use crate::commands::acl::rule::{FilterArgs, show};
use crate::global::Global;
use crate::terminal::output::{Out, remark};

/// Arguments of `thalweg acl list`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    filter: FilterArgs,
}

/// Lists rules: with a name, all that decide about it.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &ListArgs) -> anyhow::Result<ExitCode> {
    let rules = broker.run(async |cluster| args.filter.find(cluster, true).await)?;
    let mut out = Out::new()?;
    if global.json {
        rules.iter().try_for_each(|rule| out.json(&rule.json()))?;
    } else if rules.is_empty() {
        remark(format_args!("no matching rules; add one with `thalweg acl add`"));
    } else {
        show(&mut out, &rules)?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}
