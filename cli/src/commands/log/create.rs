//! `thalweg log create`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::internal::unapplied;
use thalweg::{ControlError, PartitionConfig};

use crate::commands::log::info::JsonPartition;
use crate::commands::log::ownership::{self, Change};
use crate::commands::log::settings::{Bound, Stating};
use crate::commands::log::store::{self, StoreArgs};
use crate::global::Global;
use crate::open;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, remark};
use crate::values::{boolean, duration};

/// Arguments of `thalweg log create`.
#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// The partition's name
    name: String,
    /// Approximate size limit, such as 10GiB; the oldest records are deleted first
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true, value_parser = Bound::bytes)]
    retention_bytes: Option<Bound>,
    /// Keep records this long, such as 7d
    #[arg(long, value_name = "DURATION", allow_negative_numbers = true, value_parser = Bound::ms)]
    retention_age: Option<Bound>,
    /// Count a record's age from its timestamp instead of its arrival, so that old events can expire at once
    #[arg(long)]
    expire_by_timestamp: bool,
    /// Keep only the last record of each key; every record then needs a key
    #[arg(long)]
    compact: bool,
    /// Keep the tombstones of a compacted partition this long [default: 1d]
    #[arg(long, value_name = "DURATION", value_parser = duration::millis, requires = "compact")]
    tombstone_age: Option<u64>,
    /// Compress the records on disk
    #[arg(long)]
    compress: bool,
    /// Upload the records to the object store, so that the retention only frees the disk; --tiered=false
    /// keeps them local [default: true in a log with a store, where a retention needs this flag]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_parser = boolean::parse)]
    tiered: Option<bool>,
    /// Approximate size limit of a tiered partition, on disk and in the store together
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true, value_parser = Bound::bytes)]
    store_retention_bytes: Option<Bound>,
    /// Keep the records of a tiered partition this long in the store
    #[arg(long, value_name = "DURATION", allow_negative_numbers = true, value_parser = Bound::ms)]
    store_retention_age: Option<Bound>,
    /// The partition's shard, counted from 0 [default: the one with the fewest partitions]
    #[arg(long, value_name = "N")]
    shard: Option<usize>,
    /// Succeed if the partition already exists, and apply the settings that differ from those last given
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// For `--json`.
#[derive(Serialize)]
struct Created<'a> {
    #[serde(flatten)]
    info: JsonPartition<'a>,
    created: bool,
}

impl CreateArgs {
    fn config(&self) -> PartitionConfig {
        Stating::default()
            .limit(self.retention_bytes, PartitionConfig::with_retention_bytes_max)
            .limit(self.retention_age, PartitionConfig::with_retention_age_max_ms)
            .limit(self.store_retention_bytes, PartitionConfig::with_store_retention_bytes_max)
            .limit(self.store_retention_age, PartitionConfig::with_store_retention_age_max_ms)
            .given(self.tiered, PartitionConfig::with_tiered)
            .given(self.expire_by_timestamp.then_some(true), PartitionConfig::with_expire_by_timestamp)
            .given(self.compact.then_some(true), PartitionConfig::with_compact)
            .given(self.tombstone_age, PartitionConfig::with_tombstone_age_ms)
            .given(self.compress.then_some(true), PartitionConfig::with_compress)
            .given(self.shard, PartitionConfig::with_shard)
            .0
    }
}

/// Makes a partition, and the data directory if there is none.
pub(crate) fn run(global: &Global, args: &CreateArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    let engine = args.store.attach(open::join_or_make(config.clone())?)?;
    if args.tiered == Some(true) {
        store::require(&engine)?;
    }
    ownership::check(&engine, &config.data_dir, &args.name, Change::Write)?;
    let made = engine.partition(&args.name).is_err();
    let created = match made || args.if_not_exists {
        true => engine.open_or_create(&args.name, args.config()),
        false => engine.create(&args.name, args.config()),
    };
    let partition = match created {
        Err(error @ ControlError::NameTaken(_)) => {
            return Err(anyhow!(error)).hint("add --if-not-exists to accept an existing partition");
        }
        Err(error @ ControlError::UnclearTiering { .. }) => {
            return Err(anyhow!(error)).hint("add --tiered or --tiered=false");
        }
        created => created?,
    };
    let info = open::describe(&engine, &partition)?;
    let mut out = Out::new()?;
    if global.json {
        out.json(&Created { info: (&info).into(), created: made })?;
    } else if made {
        out.line(format_args!("created {:?}, partition {}", info.name, info.id))?;
    } else {
        out.line(format_args!("{:?} exists, partition {}", info.name, info.id))?;
    }
    let unapplied = unapplied(&args.config(), &info.config).join(" ");
    if !unapplied.is_empty() {
        remark(format_args!(
            "warning: {:?} exists with different settings; `thalweg log configure` applies {unapplied}",
            info.name
        ));
    }
    out.flush()?;
    store::close(engine)?;
    Ok(ExitCode::SUCCESS)
}
