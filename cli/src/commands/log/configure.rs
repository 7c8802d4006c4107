//! `thalweg log configure`.

use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use clap::ArgGroup;
use thalweg::{ControlError, PartitionConfig};

use crate::commands::log::describe::show;
use crate::commands::log::ownership::{self, Change};
use crate::commands::log::settings::{Bound, Stating};
use crate::commands::log::store::{self, StoreArgs};
use crate::global::Global;
use crate::open;
use crate::terminal::errors::WithHint;
use crate::values::{boolean, duration};

/// Arguments of `thalweg log configure`.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct ConfigureArgs {
    /// The partition's name
    name: String,
    /// Approximate size limit, such as 10GiB, or none for no limit
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true,
          value_parser = Bound::bytes, group = "change")]
    retention_bytes: Option<Bound>,
    /// Keep records this long, such as 7d, or none for no limit
    #[arg(long, value_name = "DURATION", allow_negative_numbers = true,
          value_parser = Bound::ms, group = "change")]
    retention_age: Option<Bound>,
    /// Whether a record's age counts from its timestamp alone, so that old events can expire at once
    #[arg(long, value_name = "BOOL", value_parser = boolean::parse, group = "change")]
    expire_by_timestamp: Option<bool>,
    /// Whether to keep only the last record of each key; records without a key are kept
    #[arg(long, value_name = "BOOL", value_parser = boolean::parse, group = "change")]
    compact: Option<bool>,
    /// Keep the tombstones of a compacted partition this long
    #[arg(long, value_name = "DURATION", value_parser = duration::millis, group = "change")]
    tombstone_age: Option<u64>,
    /// Whether to compress the records that are written to the disk from now on
    #[arg(long, value_name = "BOOL", value_parser = boolean::parse, group = "change")]
    compress: Option<bool>,
    /// Whether to upload the records to the object store; the retention then says how much stays on disk
    #[arg(long, value_name = "BOOL", value_parser = boolean::parse, group = "change")]
    tiered: Option<bool>,
    /// Approximate size limit of a tiered partition, on disk and in the store together, or none
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true,
          value_parser = Bound::bytes, group = "change")]
    store_retention_bytes: Option<Bound>,
    /// Keep the records of a tiered partition this long in the store, or none for no limit
    #[arg(long, value_name = "DURATION", allow_negative_numbers = true,
          value_parser = Bound::ms, group = "change")]
    store_retention_age: Option<Bound>,
    #[command(flatten)]
    store: StoreArgs,
}

impl ConfigureArgs {
    fn config(&self) -> PartitionConfig {
        Stating::default()
            .limit(self.retention_bytes, PartitionConfig::with_retention_bytes_max)
            .limit(self.retention_age, PartitionConfig::with_retention_age_max_ms)
            .limit(self.store_retention_bytes, PartitionConfig::with_store_retention_bytes_max)
            .limit(self.store_retention_age, PartitionConfig::with_store_retention_age_max_ms)
            .given(self.tiered, PartitionConfig::with_tiered)
            .given(self.expire_by_timestamp, PartitionConfig::with_expire_by_timestamp)
            .given(self.compact, PartitionConfig::with_compact)
            .given(self.tombstone_age, PartitionConfig::with_tombstone_age_ms)
            .given(self.compress, PartitionConfig::with_compress)
            .0
    }
}

/// Changes the settings that are given, and shows the partition.
pub(crate) fn run(global: &Global, args: &ConfigureArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    let engine = args.store.attach(open::join_existing(config.clone())?)?;
    if args.tiered == Some(true) {
        store::require(&engine)?;
    }
    // A topic always counts from the arrival, its producers compress, and its broker decides what the store
    // keeps.
    let sets_store =
        args.tiered.is_some() || args.store_retention_bytes.or(args.store_retention_age).is_some();
    let turns_on = [args.expire_by_timestamp, args.compress].contains(&Some(true));
    let change = if turns_on || sets_store { Change::Write } else { Change::Shrink };
    ownership::check(&engine, &config.data_dir, &args.name, change)?;
    let partition = open::partition(&engine, &args.name)?;
    let present = open::describe(&engine, &partition)?.config;
    let is_compacted = args.compact.unwrap_or(present.compact);
    ensure!(
        is_compacted || args.tombstone_age.is_none(),
        "{:?} is not compacted, so --tombstone-age does not apply; add --compact true",
        args.name
    );
    let mut request = args.config();
    if args.tiered.is_none() && ownership::is_brokers_topic(&engine, &config.data_dir, &args.name)? {
        // Its broker has decided that, even if the directory once was a program's with a store.
        request = request.with_tiered(present.tiered);
    }
    let configured = match partition.configure(request).wait() {
        Err(error @ ControlError::UnclearTiering { .. }) => {
            return Err(anyhow!(error)).hint("add --tiered true or --tiered false");
        }
        configured => configured,
    };
    configured.with_context(|| format!("{:?} was not changed", args.name))?;
    let info = open::describe(&engine, &partition)?;
    store::close(engine)?;
    show(global, &info)?;
    Ok(ExitCode::SUCCESS)
}
