//! Restores the backup of the example `backup` in the log's place.

#![forbid(unsafe_code)]

use std::path::PathBuf;

use thalweg::{Config, Engine, ReadFrom};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::args_os().nth(1).unwrap_or("example-data".into()));
    std::fs::rename(root.join("log"), root.join("log.old"))?; // a restore overwrites nothing
    thalweg::restore(root.join("backup"), root.join("log"))?;

    let engine = Engine::open(Config::new(root.join("log")))?;
    let orders = engine.partition("orders")?;
    let (_, first) = orders.read(ReadFrom::Earliest).to_end().records().next().ok_or("no orders")??;
    assert_eq!(first.value, Some("order 1".into()));
    orders.append_blocking("order 2")?;
    Ok(engine.close()?)
}
