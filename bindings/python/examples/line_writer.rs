//! Appends each line of its input to the partition `events`, for readers in other processes.
//!
//! `cargo run --release -p thalweg-python --example line_writer DIR`

#![forbid(unsafe_code)]

use thalweg::{Config, Engine, PartitionConfig};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let engine = Engine::open(Config::small(std::env::args_os().nth(1).ok_or("usage: line_writer DIR")?))?;
    let events = engine.open_or_create("events", PartitionConfig::default())?;
    engine.share_tail(4 << 20)?;
    for line in std::io::stdin().lines() {
        println!("{}", events.append_blocking(line?)?.base_offset);
    }
    Ok(engine.close()?)
}
