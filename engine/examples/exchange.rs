//! An exchange of several processes on one shared log. Any of them may be killed and started again.
//!
//! ```sh
//! exchange DIR matcher &      # owns the log, and turns each order into a trade
//! exchange DIR matcher &      # the standby, which takes over when the first ends
//! exchange DIR risk 1000 &    # checks the trades, and resumes where it was
//! exchange DIR gateway 1000   # takes orders
//! ```

#![forbid(unsafe_code)]

use std::path::Path;
use std::time::Duration;

use thalweg::config::Access;
use thalweg::{AppendError, Config, Engine, NamedReader, Offset, PartitionConfig, ReadFrom, ReadLevel};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

fn number(value: Option<&[u8]>) -> Result<u64> {
    Ok(u64::from_le_bytes(value.unwrap_or_default().try_into()?))
}

/// Stores each order once. It never owns the log, because the matcher needs that for its appender.
fn gateway(dir: &Path, count: u64) -> Result {
    let mut config = Config::new(dir.join("log"));
    config.access = Access::Guest;
    let engine = Engine::open(config)?;
    let (orders, mut next) = (engine.open_or_create("orders", PartitionConfig::default())?, 0);
    while next < count {
        let quantity = next + 1;
        // The expected offset makes a retry safe when the outcome is unknown.
        match orders.prepare(quantity.to_le_bytes()).at(Offset(next)).wait() {
            Ok(_) => next += 1,
            Err(AppendError::UnexpectedOffset { actual, .. }) => next = actual.0,
            Err(AppendError::OwnerLost(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(engine.close()?)
}

/// Writes the volume so far for each order, at the order's offset.
fn matcher(dir: &Path) -> Result {
    let engine = Engine::open(Config::new(dir.join("log")).shared())?;
    while engine.is_guest() {
        std::thread::sleep(Duration::from_millis(1));
    }
    engine.share_tail(8 << 20)?;
    let orders = engine.open_or_create("orders", PartitionConfig::default())?;
    let trades = engine.open_or_create("trades", PartitionConfig::default())?;
    let (next, mut volume) = match trades.last(1).wait()?.pop() {
        Some((offset, trade)) => (offset + 1, number(trade.value.as_deref())?),
        None => (Offset(0), 0),
    };
    let mut appender = trades.appender()?;
    println!("matching from order {next}");
    // It need not wait for the disk: in one shard, a trade is never durable before its order.
    for batch in orders.read_with(ReadFrom::Offset(next), ReadLevel::Accepted) {
        for order in batch?.records() {
            volume += number(order?.value())?;
            appender.append(&volume.to_le_bytes())?;
        }
    }
    Ok(())
}

/// Reads durable trades without joining the log, and fails if an order was lost or matched twice.
fn risk(dir: &Path, count: u64) -> Result {
    let reader =
        NamedReader::open(dir.join("log"), "trades", dir.join("positions"), "risk", ReadFrom::Earliest)?;
    let mut reader = reader.until(ReadFrom::Offset(Offset(count)));
    while let Some(batch) = reader.next() {
        for trade in batch?.records() {
            let trade = trade?;
            let orders = trade.end_offset().0;
            if number(trade.value())? != orders * (orders + 1) / 2 {
                return Err(format!("trade {} has the wrong volume", trade.offset).into());
            }
        }
        reader.store(NamedReader::position(&reader))?;
    }
    println!("{count} trades are right");
    Ok(())
}

fn main() -> Result {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        [dir, "matcher"] => matcher(dir.as_ref()),
        [dir, "gateway", count] => gateway(dir.as_ref(), count.parse()?),
        [dir, "risk", count] => risk(dir.as_ref(), count.parse()?),
        _ => Err("usage: exchange DIR matcher | gateway COUNT | risk COUNT".into()),
    }
}
