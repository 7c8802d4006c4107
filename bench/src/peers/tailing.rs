//! A thread that reads each record while a load runs.

use hdrhistogram::Histogram;
use thalweg::{BatchView, Partition, ReadFrom};

use crate::load::{Loaded, histogram};
use crate::{Error, Result};

/// Runs `load` while another thread reads `log`, and collects the `delay_ns` of each value. An empty record
/// ends the reader, so the load must have none. After an error, the reader ends when the log closes.
pub(super) fn beside<E: Into<Error>, R: Iterator<Item = std::result::Result<BatchView, E>>>(
    log: &Partition,
    open: impl FnOnce(Partition, ReadFrom) -> Result<R> + Send + 'static,
    delay_ns: fn(&[u8]) -> Option<u64>,
    load: impl FnOnce() -> Result<Loaded>,
) -> Result<(Loaded, Histogram<u64>)> {
    let (partition, first) = (log.clone(), log.append_blocking("first")?.base_offset);
    let (starting, started) = std::sync::mpsc::channel::<()>();
    let reader = std::thread::spawn(move || {
        let (mut batches, mut delays) = (open(partition, ReadFrom::Offset(first))?, histogram());
        batches.next().transpose().map_err(Into::into)?;
        drop(starting);
        for batch in batches {
            for record in batch.map_err(Into::into)?.records() {
                let Some(value) = record?.value().filter(|it| !it.is_empty()) else { return Ok(delays) };
                delay_ns(value).map(|delay| delays.record(delay)).transpose()?;
            }
        }
        Result::Err("the reader ended before the load".into())
    });
    let _ = started.recv();
    let loaded = load()?;
    log.append_blocking("")?;
    Ok((loaded, reader.join().map_err(|_| "the reader panicked")??))
}
