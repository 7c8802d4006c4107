//! The Rust side of `lone_append.py`: prints the time of each of COUNT appends of 1 KiB, in ns.

#![forbid(unsafe_code)]

use std::time::Instant;

use thalweg::config::CommitSetting;
use thalweg::{Config, Engine, PartitionConfig, Record};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let argument = |index| std::env::args().nth(index).ok_or("usage: lone_append DIR COUNT");
    let (mut config, count) = (Config::new(argument(1)?), argument(2)?.parse()?);
    config.commit.strategy = CommitSetting::Dsync;
    let engine = Engine::open(config)?;
    let events = engine.open_or_create("events", PartitionConfig::default())?;
    let (record, mut times) = (Record::new(vec![b'x'; 1024]), Vec::with_capacity(count));
    for _ in 0..count {
        let start = Instant::now();
        events.append_blocking(record.clone())?;
        times.push(start.elapsed().as_nanos());
    }
    println!("{times:?}");
    Ok(engine.close()?)
}
