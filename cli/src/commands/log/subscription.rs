//! `thalweg log read --subscription`.

use thalweg::{AttachError, Config, Engine, Offset};
use thalweg_remote::subscriptions::{Cursors, LogError};

use crate::commands::log::origin::Origin;
use crate::commands::log::store::StoreArgs;
use crate::open;
use crate::records::reading::{Printer, Start};
use crate::records::trimmed::{HOW_TO_SKIP, Trimmed};
use crate::terminal::errors::WithHint;
use crate::terminal::output::remark;

/// A command that is killed prints at most this many records again.
const CHECKPOINT_RECORDS: u64 = 10_000;

/// The flags that choose a subscription.
#[derive(Debug, clap::Args)]
pub(crate) struct SubscriptionArgs {
    /// Start where this subscription stopped, and advance it past the printed records
    #[arg(long, value_name = "NAME", conflicts_with_all = ["from", "from_timestamp", "to_timestamp"])]
    pub subscription: Option<String>,
    /// Keep the subscription in etcd instead of the data directory; repeat for each member
    #[cfg(feature = "etcd")]
    #[arg(long, value_name = "URL", requires = "subscription")]
    etcd: Vec<String>,
}

impl SubscriptionArgs {
    pub(super) fn read(
        &self,
        config: Config,
        store: &StoreArgs,
        name: &str,
        trimmed: Trimmed,
        printer: &mut Printer,
    ) -> anyhow::Result<()> {
        let subscription = self.subscription.as_deref().unwrap_or_default();
        #[cfg(feature = "etcd")]
        if !self.etcd.is_empty() {
            use thalweg_remote::internal::leases::{Etcd, EtcdOptions};
            use thalweg_remote::internal::subscriptions::cursors_in_store;
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            let etcd = runtime.block_on(Etcd::connect_with(&self.etcd, &EtcdOptions::from_env()))?;
            let cursors = cursors_in_store(std::sync::Arc::new(etcd), runtime.handle().clone());
            return read(open::open_read_only(config)?, name, &cursors, subscription, trimmed, printer);
        }
        let engine = store.attach(open::join_existing(config)?)?;
        // A mistyped name must not create the partition of the cursors.
        open::partition(&engine, name)?;
        let cursors = Cursors::in_log(&engine)?;
        read(engine, name, &cursors, subscription, trimmed, printer)
    }
}

fn read(
    engine: Engine,
    name: &str,
    cursors: &Cursors,
    subscription: &str,
    trimmed: Trimmed,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let partition = open::partition(&engine, name)?;
    anyhow::ensure!(partition.as_replica().is_none(), AttachError::Replica(name.to_owned()));
    let subscription = cursors.subscription(subscription, &partition);
    let mut origin = Origin::of(engine, partition, trimmed)?;
    let position = subscription.position().wait()?;
    origin.reach(position.unwrap_or(Offset(0)))?;
    let (mut next, end) = (position.unwrap_or(origin.info.log_start), origin.info.flushed);
    if next > end {
        let error = anyhow::anyhow!("the subscription is at offset {next}, but {name:?} ends at {end}");
        return Err(error).hint("it belongs to another log; use a new name");
    }
    match subscription.reader().wait() {
        Err(error @ LogError::MissedTombstones { .. }) if trimmed.skip_trimmed => {
            remark(format_args!("warning: {error}"));
            subscription.seek(next).wait()?;
        }
        Err(error @ LogError::MissedTombstones { .. }) => return Err(error).hint(HOW_TO_SKIP),
        opened => drop(opened?),
    }
    // Only what has reached the output counts as read.
    let checkpoint = |printer: &mut Printer, next: Offset| {
        printer.flush()?;
        anyhow::Ok(subscription.checkpoint(next).wait().map(drop)?)
    };
    let mut count = 0;
    if !printer.is_done() {
        origin.visit(Start::Offset(next), &mut |record| {
            let flow = printer.record(record)?;
            (next, count) = (record.offset + 1, count + 1);
            if count % CHECKPOINT_RECORDS == 0 {
                checkpoint(printer, next)?;
            }
            Ok(flow)
        })?;
    }
    checkpoint(printer, if printer.is_done() { next } else { end })?;
    origin.close()
}
