//! Verifies the backup of the example `backup`, and puts it in the log's place.

#![forbid(unsafe_code)]

use std::path::PathBuf;

use thalweg::{Config, Engine, ReadFrom};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::args_os().nth(1).unwrap_or("example-data".into()));
    if !thalweg::inspect::verify(&root.join("backup"), &mut |_| {})?.is_clean() {
        return Err("the backup is corrupt".into());
    }
    std::fs::rename(root.join("log"), root.join("log.old"))?;
    std::fs::rename(root.join("backup"), root.join("log"))?; // copy it instead to keep the backup

    let engine = Engine::open(Config::new(root.join("log")))?;
    let orders = engine.partition("orders")?;
    let (_, first) = orders.read(ReadFrom::Earliest).to_end().records().next().ok_or("no orders")??;
    assert_eq!(first.value, Some("order 1".into()));
    orders.append_blocking("order 2")?;
    Ok(engine.close()?)
}
