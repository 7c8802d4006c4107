//! The order journal of `docs/start/order-journal.md`. Each line of the input is an order, or `backup`.

#![forbid(unsafe_code)]

use thalweg::{Config, Engine, PartitionConfig, ReadFrom};

// The tutorial's test includes this file as a module, and calls `main`.
pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let engine = Engine::open(Config::new("shop"))?; // recovers after a crash
    let orders = engine.open_or_create("orders", PartitionConfig::default())?;

    let stored = orders.read(ReadFrom::Earliest).to_end().records().collect::<Result<Vec<_>, _>>()?;
    println!("replayed {} orders", stored.len());

    for line in std::io::stdin().lines() {
        let line = line?;
        if line == "backup" {
            engine.backup("shop-backup").wait()?;
            println!("backed up");
        } else {
            let appended = orders.append_blocking(line)?; // durable when it returns
            println!("order {} is confirmed", appended.base_offset);
        }
    }
    Ok(engine.close()?)
}
