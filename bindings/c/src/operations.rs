//! What the C API and the Python module both compose of the engine's calls.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::StreamExt;
use serde_json::Value;
use thalweg::{
    Config, ControlError, Engine, Log, MaintenanceConfig, Offset, Partition, PartitionInfo, ReadFrom,
};

use crate::log::{THALWEG_READ_ONLY, THALWEG_SHARE_TAIL, THALWEG_SMALL};
use crate::settings;
use crate::status::{Failure, Status};

pub fn open(directory: &Path, flags: u32, settings: &str) -> Result<Engine, Failure> {
    if flags & !(THALWEG_SMALL | THALWEG_READ_ONLY | THALWEG_SHARE_TAIL) != 0 {
        return Err(Failure::new(Status::Invalid, format!("unknown flags in {flags:#x}")));
    }
    let has = |flag| flags & flag != 0;
    let preset = if has(THALWEG_SMALL) { Config::small("") } else { Config::new("") };
    let (maintenance, settings): (Vec<_>, Vec<_>) =
        settings.split_whitespace().partition(|setting| setting.starts_with("maintenance."));
    let tables = BTreeMap::from([("maintenance".to_owned(), MaintenanceConfig::default())]);
    let maintenance = settings::apply(tables, &maintenance.join(" "))?["maintenance"];
    let invalid = |error| Failure::new(Status::Invalid, error);
    maintenance.validate().map_err(invalid)?;
    // The path comes last, because it need not be UTF-8.
    let config = Config { data_dir: directory.into(), ..settings::apply(preset, &settings.join(" "))? };
    let shared_bytes = config.cache.bytes / 4;
    let engine = if has(THALWEG_READ_ONLY) { Engine::open_read_only(config) } else { Engine::open(config) }?;
    engine.configure_maintenance(maintenance).map_err(invalid)?;
    if has(THALWEG_SHARE_TAIL) {
        engine.share_tail(shared_bytes).map_err(|error| Failure::new(Status::Storage, error))?;
    }
    Ok(engine)
}

pub fn partitions(log: &Log) -> Result<Vec<Partition>, Failure> {
    log.ended().map_or_else(|| Ok(log.partitions()), |error| Err(error.into()))
}

pub async fn metrics(log: &Log, shard: usize) -> Result<Vec<(String, Value)>, Failure> {
    match (log.stats(shard).await, log.ended()) {
        (Some(stats), _) => settings::flatten(&stats),
        (None, Some(error)) if shard < log.shards() => Err(error.into()),
        (None, _) => {
            let message = format!("there is no running shard {shard}; the log has {}", log.shards());
            Err(Failure::new(Status::Invalid, message))
        }
    }
}

pub async fn describe(partition: &Partition) -> Result<PartitionInfo, Failure> {
    if let Some(info) = partition.describe().await {
        return Ok(info);
    }
    // A read tells a deleted partition from a log that has ended.
    partition.flush().await?;
    Err(ControlError::NoSuchPartition(format!("{:?}", partition.name())).into())
}

/// Changes the named settings, and keeps the others.
pub async fn configure(partition: &Partition, settings: &str) -> Result<(), Failure> {
    let config = settings::apply(describe(partition).await?.config, settings)?;
    partition.configure(config).await.map_err(|error| partition.named(error))?;
    Ok(())
}

/// Sends the request before it returns.
pub fn trim(partition: &Partition, offset: u64) -> impl Future<Output = Result<(), Failure>> + use<> {
    let (ticket, partition) = (partition.trim(Offset(offset)), partition.clone());
    async move { ticket.await.map(drop).map_err(|error| partition.named(error).into()) }
}

/// The first record with this timestamp or a later one, or else the partition's end.
pub async fn offset_at(partition: &Partition, timestamp_ms: i64) -> Result<Offset, Failure> {
    // Before the search, or a record that is appended in between would be skipped.
    let end = describe(partition).await?.flushed;
    let mut records = partition.read(ReadFrom::Timestamp(timestamp_ms)).to_end().records().stream();
    let first = records.next().await.transpose().map_err(|error| partition.named(error))?;
    Ok(first.map_or(end, |(offset, _)| offset))
}
