//! `thalweg txn list`.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use kafka_protocol::messages::ListTransactionsRequest;

use crate::broker::BrokerArgs;
use crate::commands::txn::coordinators::{self, Listed};
use crate::global::Global;
use crate::terminal::output::{Out, remark, table};

/// Arguments of `thalweg txn list`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Only the ids that have an open transaction
    #[arg(long)]
    open: bool,
    /// Only the ids whose transaction has been open for longer than this, such as 5min
    #[arg(long, value_name = "DURATION", value_parser = crate::values::duration::parse)]
    older_than: Option<Duration>,
}

pub(super) fn run(global: &Global, broker: &BrokerArgs, args: &ListArgs) -> anyhow::Result<()> {
    let is_filtered = args.open || args.older_than.is_some();
    let request = if is_filtered { coordinators::only_open() } else { ListTransactionsRequest::default() };
    let older_than_ms = args.older_than.map_or(-1, |age| age.as_millis().try_into().unwrap_or(i64::MAX));
    let request = request.with_duration_filter(older_than_ms);
    let (found, gaps) = broker.run(async |cluster| coordinators::list(cluster, &request).await)?;
    let mut out = Out::new()?;
    if global.json {
        found.iter().try_for_each(|listed| out.json(listed))?;
    } else if found.is_empty() && gaps.is_empty() {
        remark(format_args!("{}", if is_filtered { "no such transactions" } else { "no transactional ids" }));
    } else {
        let row = |it: Listed| {
            [it.transactional_id, it.state, it.producer_id.to_string(), it.coordinator.to_string()]
        };
        let rows = Vec::from_iter(found.into_iter().map(row));
        table(&mut out, ["TRANSACTIONAL ID", "STATE", "PRODUCER", "COORDINATOR"], &rows)?;
    }
    out.flush()?;
    gaps.check().context("transactional ids may be missing")
}
