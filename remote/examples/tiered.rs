//! Keeps an hour of a partition on disk, and all of it in an object store.

#![forbid(unsafe_code)]

use thalweg::{Config, PartitionConfig};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let engine = thalweg_remote::open(Config::new("data"), "bucket")?;
    let settings = PartitionConfig::default().with_tiered(true).with_retention_age_max_ms(Some(3_600_000));
    engine.open_or_create("ticks", settings)?.append_blocking("101.25")?;
    Ok(engine.close()?)
}
