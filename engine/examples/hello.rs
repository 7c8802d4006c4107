//! Appends a record, and prints all that the partition has.

#![forbid(unsafe_code)]

use thalweg::{Config, Engine, PartitionConfig, ReadFrom};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args_os().nth(1).unwrap_or("example-data".into());
    let engine = Engine::open(Config::new(directory))?;
    let events = engine.open_or_create("events", PartitionConfig::default())?;

    events.append_blocking("hello")?; // durable when it returns

    for record in events.read(ReadFrom::Earliest).to_end().records() {
        let (offset, record) = record?;
        println!("{offset}: {:?}", record.value);
    }
    Ok(engine.close()?)
}
