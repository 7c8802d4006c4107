//! Backs a log up while it is open, and shows the progress.

#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::time::Duration;

use thalweg::{Config, Engine, PartitionConfig};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::args_os().nth(1).unwrap_or("example-data".into()));
    let engine = Engine::open(Config::new(root.join("log")))?;
    engine.open_or_create("orders", PartitionConfig::default())?.append_blocking("order 1")?;

    let backup = engine.backup(root.join("backup")); // dropping it cancels the backup
    while !backup.is_ready() {
        std::thread::sleep(Duration::from_millis(100));
        println!("{} of {} bytes", backup.progress().done_bytes(), backup.progress().total_bytes);
    }
    backup.wait()?; // or `.await`
    Ok(engine.close()?)
}
