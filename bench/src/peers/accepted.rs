//! The stages of an append with `Ack::Accepted`, beside an unsynced `write`.
//!
//! Each time counts from the start of the call, not from when it was due: a timer's own error is larger than
//! these times.

use std::fs::File;
use std::io::{Seek, Write};
use std::time::Instant;

use thalweg::{Ack, BatchView, Partition, ReadFrom, ReadLevel, SharedReader};
use thalweg_io::monotonic;

use super::load::Load;
use super::{About, Subject, subject, tailing};
use crate::append::kept;
use crate::bench::Bench;
use crate::load::{Loaded, histogram};
use crate::{Error, Result};

#[derive(Clone, Copy)]
pub(super) enum Stage {
    /// The caller has its offset.
    Offset,
    /// A sleeping reader at `ReadLevel::Accepted` has the record.
    Reader,
    /// A spinning reader of the shared tail has it, as one in another process would.
    SharedReader,
    /// A sleeping reader of durable records has it.
    Durable,
    /// The baseline: a `write` to the page cache has returned.
    Unsynced,
}

impl Stage {
    pub(super) const ALL: [Stage; 5] =
        [Stage::Offset, Stage::Reader, Stage::SharedReader, Stage::Durable, Stage::Unsynced];

    pub(super) fn open<'a>(
        self,
        bench: &Bench<'_>,
        log: &'a Partition,
        scratch: &str,
    ) -> Result<Box<dyn Subject + 'a>> {
        let read = |name, level| {
            subject(About::own(name), move |load| {
                until_read(log, load, move |log, from| Ok(log.read_with(from, level)))
            })
        };
        Ok(match self {
            Stage::Offset => subject(About::own("thalweg to offset"), |load| until_accepted(log, load)),
            Stage::Reader => read("thalweg to reader", ReadLevel::Accepted),
            Stage::Durable => read("thalweg to durable", ReadLevel::default()),
            Stage::SharedReader => shared(bench, &format!("{scratch}/shared"))?,
            Stage::Unsynced => {
                let mut file = File::create(bench.dir.join(scratch).join("unsynced"))?;
                subject(About { name: "unsynced write", package: None }, move |load| {
                    let loaded = timed(load, |value| Ok(file.write_all(value)?))?;
                    // Writeback would disturb the next trial.
                    file.set_len(0)?;
                    file.rewind()?;
                    Ok(loaded)
                })
            }
        })
    }
}

fn shared(bench: &Bench<'_>, name: &str) -> Result<Box<dyn Subject>> {
    let (engine, dir) = (bench.engine(name, |_| {})?, bench.dir.join(name));
    engine.share_tail(0)?;
    Ok(subject(About::own("thalweg to shared reader"), move |load| {
        let dir = dir.clone();
        until_read(&engine.open_or_create("log", kept())?, load, move |_, from| {
            let mut reader = SharedReader::attach(&dir, "log", from)?.with_level(ReadLevel::Accepted);
            Ok(std::iter::from_fn(move || reader.spin_next()))
        })
    }))
}

/// Times each call. Its value begins with the time at which it starts.
fn timed(load: &Load, mut call: impl FnMut(&[u8]) -> Result<()>) -> Result<Loaded> {
    let (mut latency, mut value) = (histogram(), load.record(0).to_vec());
    let loaded = load.as_caller(0, Instant::now(), |_| {
        let start = monotonic();
        value[..8].copy_from_slice(&start.0.to_le_bytes());
        call(&value)?;
        latency.record(monotonic().since(start))?;
        Ok(())
    })?;
    Ok(Loaded { latency, ..loaded })
}

fn until_accepted(log: &Partition, load: &Load) -> Result<Loaded> {
    timed(load, |value| Ok(log.prepare(value).ack(Ack::Accepted).wait().map(drop)?))
}

fn until_read<E: Into<Error>, R: Iterator<Item = std::result::Result<BatchView, E>>>(
    log: &Partition,
    load: &Load,
    open: impl FnOnce(Partition, ReadFrom) -> Result<R> + Send + 'static,
) -> Result<Loaded> {
    let delay_ns =
        |value: &[u8]| Some(monotonic().0.saturating_sub(u64::from_le_bytes(*value.first_chunk()?)));
    let (loaded, latency) = tailing::beside(log, open, delay_ns, || until_accepted(log, load))?;
    Ok(Loaded { latency, ..loaded })
}
