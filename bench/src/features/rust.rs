//! The rows' calls in Rust, and the rows that only Rust has.

use std::ops::Range;
use std::path::Path;

use thalweg::internal::inspect;
use thalweg::prefix::{Event, PrefixReader};
use thalweg::{
    Ack, AppendResult, BatchView, Bytes, Engine, IoPolicy, LogView, NamedReader, Offset, Partition,
    PartitionConfig, ReadFrom, Record, Ticket,
};
use thalweg_remote::subscriptions::{Cursors, DurableLog, LocalLog};

use super::case::{Case, Expected, KEY_REPEATS, WAIT_MAX, timed, timestamp_ms, wait_until};
use super::store::{Api, Append, Read, Store};
use crate::Result;
use crate::partitions::{self, partition_name};

pub(super) const RUST: Api = Api {
    input: |case| case.log(),
    open,
    view: |_, dir| {
        let view = LogView::open(dir)?;
        Ok(Box::new(Rust { partitions: vec![view.partition(&partition_name(0))?], log: Opened::View(view) }))
    },
    restore: |from, to| Ok(thalweg::restore(from, to).map(drop)?),
    is_sqlite: false,
};

#[allow(clippy::large_enum_variant, reason = "a run has one")]
enum Opened {
    Engine(Engine),
    View(LogView),
}

struct Rust {
    partitions: Vec<Partition>,
    log: Opened,
}

fn open(case: &Case<'_>, dir: &Path) -> Result<Box<dyn Store>> {
    let (engine, count) = (Engine::open(case.config(dir))?, case.layout.partitions as usize);
    let partitions = partitions::open_or_create(&engine, count, PartitionConfig::default())?;
    Ok(Box::new(Rust { partitions, log: Opened::Engine(engine) }))
}

impl Rust {
    fn engine(&self) -> Result<&Engine> {
        let Opened::Engine(engine) = &self.log else { return Err("a view only reads".into()) };
        Ok(engine)
    }
}

fn wait_for_all(tickets: Vec<Ticket<AppendResult>>) -> Result<()> {
    Ok(tickets.into_iter().try_for_each(|ticket| ticket.wait().map(drop))?)
}

fn see_batch(batch: &BatchView, expected: &mut Expected) -> Result<()> {
    batch.records().try_for_each(|record| {
        let record = record?;
        expected.see(record.offset.0, record.value())
    })
}

impl Store for Rust {
    fn partitions(&self) -> u64 {
        self.partitions.len() as u64
    }

    fn append(&mut self, kind: Append, case: &Case<'_>, mut records: Range<u64>) -> Result<()> {
        let record = |nth| Record::new(Bytes::copy_from_slice(case.value(nth)));
        let (log, first) = (&self.partitions[0], records.start);
        let to = |nth: u64| &self.partitions[nth as usize % self.partitions.len()];
        match kind {
            Append::One => log.append_blocking(record(first)).map(drop)?,
            Append::Conditional => log.prepare(record(first)).at(Offset(first)).wait().map(drop)?,
            Append::Atomic => {
                let batches = records.map(|nth| (to(nth).clone(), None, record(nth).into()));
                self.engine()?.append_atomic_blocking(batches)?;
            }
            Append::Batch => log.append_blocking(Vec::from_iter(records.map(record))).map(drop)?,
            Append::InFlight => wait_for_all(records.map(|nth| log.append(record(nth))).collect())?,
            Append::Accepted => {
                records.try_for_each(|nth| log.prepare(record(nth)).ack(Ack::Accepted).wait().map(drop))?;
                log.flush().wait()?;
            }
            Append::Deadline => {
                let submit = |nth| Ok(log.prepare(record(nth)).within(WAIT_MAX)?.submit());
                wait_for_all(records.map(submit).collect::<Result<_>>()?)?;
            }
            Append::Many => wait_for_all(self.engine()?.append_many(records.map(|n| (to(n), record(n)))))?,
            Append::Appender => {
                let mut appender = log.appender()?;
                records.try_for_each(|nth| appender.append(case.value(nth)).map(drop))?;
                appender.close()?;
            }
        }
        Ok(())
    }

    fn read(&self, kind: Read, expected: &mut Expected) -> Result<()> {
        let (log, Range { start, end }) =
            (&self.partitions[expected.partition as usize], expected.offsets.clone());
        let at = |offset| ReadFrom::Offset(Offset(offset));
        let mut see = |(offset, record): (Offset, Record)| expected.see(offset.0, record.value.as_deref());
        match kind {
            Read::Get => see((Offset(start), log.get(Offset(start)).wait()?.ok_or("no such record")?)),
            Read::Last => log.last((end - start) as usize).wait()?.into_iter().try_for_each(see),
            Read::FirstByOffset => log.read(at(start)).records().take(1).try_for_each(|it| see(it?)),
            Read::FirstByTime => log
                .read(ReadFrom::Timestamp(timestamp_ms(start)))
                .records()
                .take(1)
                .try_for_each(|it| see(it?)),
            Read::Bounded => log.read(at(start)).until(at(end)).records().try_for_each(|it| see(it?)),
            Read::Backward => log.read_backward(at(end)).until(at(start)).try_for_each(|it| see(it?)),
            Read::Scan => log.read(ReadFrom::Earliest).to_end().records().try_for_each(|it| see(it?)),
            Read::Batches => {
                log.read(ReadFrom::Earliest).to_end().try_for_each(|it| see_batch(&it?, expected))
            }
        }
    }

    fn trim(&self, before: u64) -> Result<()> {
        Ok(self.partitions[0].trim(Offset(before)).wait().map(drop)?)
    }

    fn backup(&self, to: &Path) -> Result<()> {
        Ok(self.engine()?.backup(to).wait().map(drop)?)
    }

    fn close(self: Box<Self>) -> Result<()> {
        match self.log {
            Opened::Engine(engine) => engine.close()?,
            Opened::View(view) => drop(view),
        }
        Ok(())
    }
}

/// Opens one named reader for all partitions, and stores its position after each batch.
pub(super) fn prefix(case: &Case<'_>) -> Result<f64> {
    let (dir, mut count) = (case.log()?, 0);
    let ((), ns) = timed(|| {
        let positions = case.scratch("positions");
        let mut reader =
            PrefixReader::open_named(&dir, "p", positions, "bench", ReadFrom::Earliest)?.to_end();
        while let Some(Event::Batch { batch, .. }) = reader.next().transpose()? {
            count += batch.records().count() as u64;
            reader.store()?;
        }
        Ok(reader.sync()?)
    })?;
    if count != case.records {
        return Err(format!("read {count} of {} records", case.records).into());
    }
    Ok(ns / case.records as f64)
}

/// Opens a named reader, and stores its position after each record.
pub(super) fn named(case: &Case<'_>) -> Result<f64> {
    let (dir, mut expected) = (case.log()?, Expected::new(0..case.records, case.value_bytes));
    let ((), ns) = timed(|| {
        let (name, positions) = (partition_name(0), case.scratch("positions"));
        let mut reader = NamedReader::open(&dir, &name, positions, "bench", ReadFrom::Earliest)?.to_end();
        while let Some(batch) = reader.next().transpose()? {
            for record in batch.records() {
                let record = record?;
                expected.see(record.offset.0, record.value())?;
                reader.store(record.end_offset())?;
            }
        }
        Ok(reader.sync()?)
    })?;
    expected.finish().map(|()| ns / case.records as f64)
}

/// Reads a new subscription to the end, and then makes a checkpoint.
pub(super) fn subscription(case: &Case<'_>) -> Result<f64> {
    let engine = Engine::open(case.config(&case.log()?))?;
    let mut expected = Expected::new(0..case.records, case.value_bytes);
    let ((), ns) = timed(|| {
        let log = LocalLog::new(engine.partition(&partition_name(0))?, Cursors::in_log(&engine)?);
        log.create_reader("bench").wait()?.to_end().try_for_each(|it| see_batch(&it?, &mut expected))?;
        log.checkpoint("bench", Offset(case.records)).wait()?;
        Ok(())
    })?;
    engine.close()?;
    expected.finish().map(|()| ns / case.records as f64)
}

/// From turning compaction on until only the last record of each key is left.
pub(super) fn compact(case: &Case<'_>) -> Result<f64> {
    let mut config = case.config(&case.log()?);
    // By default, compaction would begin up to a second later, and `configure` would throttle it.
    (config.segment.check_interval_ms, config.io_policy) = (1, IoPolicy::Throughput);
    let engine = Engine::open(config)?;
    let (log, first) = (engine.partition(&partition_name(0))?, case.records - case.records / KEY_REPEATS);
    let records = || log.read(ReadFrom::Earliest).to_end().records();
    let bytes = log.info().wait()?.bytes;
    let ((), ns) = timed(|| {
        log.configure(PartitionConfig::default().with_compact(true)).wait()?;
        wait_until("compaction", || {
            let has_shrunk = log.info().wait()?.bytes < bytes;
            Ok(has_shrunk && records().next().transpose()?.is_none_or(|(offset, _)| offset.0 >= first))
        })
    })?;
    let mut expected = Expected::new(first..case.records, case.value_bytes);
    for record in records() {
        let (offset, record) = record?;
        expected.see(offset.0, record.value.as_deref())?;
    }
    engine.close()?;
    expected.finish().map(|()| ns / case.records as f64)
}

pub(super) fn verify(case: &Case<'_>) -> Result<f64> {
    let dir = case.log()?;
    let (report, ns) = timed(|| Ok(inspect::verify(&dir, &mut |_| {})?))?;
    if !report.is_clean() || report.bytes < case.records * case.value_bytes as u64 {
        return Err(format!("the log did not verify whole: {report:?}").into());
    }
    Ok(ns / case.records as f64)
}
