//! Embedding inside a tokio-uring runtime: the shard is one task, and other tasks await their appends.
//!
//! `cargo run --release -p thalweg --features tokio-uring --example tokio_uring [DIR]`

#![forbid(unsafe_code)]

use std::error::Error;
use std::path::PathBuf;

use thalweg::{Config, Log, OwnedShard, PartitionConfig};
use thalweg_io::tokio_uring::runtime;
use thalweg_io::{CommitStrategy, TokioUringBackend, boot};

fn main() -> Result<(), Box<dyn Error>> {
    let dir = std::env::args_os().nth(1).map_or_else(|| PathBuf::from("example-data"), PathBuf::from);
    boot::create_data_dir(&dir)?;
    runtime::start(async {
        let backend = TokioUringBackend::open(&dir, CommitStrategy::Dsync)?;
        let mut shard = OwnedShard::open_within(backend, Config::new(dir)).await?;
        let program = runtime::spawn(program(shard.log().clone()));
        shard.drive(program).await??;
        Ok(shard.close_within().await?)
    })
}

async fn program(log: Log) -> Result<(), Box<dyn Error>> {
    let events = match log.partition("events") {
        Ok(events) => events,
        Err(_) => log.start_create("events", PartitionConfig::default()).await?,
    };
    for n in 0..100 {
        events.append(format!("event {n}")).await?;
    }
    println!("the last records: {:?}", events.last(2).await?);
    Ok(())
}
