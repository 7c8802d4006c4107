//! The rows' calls through the C API.

use std::ops::Range;
use std::path::Path;

use thalweg_c::round_trip::{CLog, CReader};

use super::case::{Case, Expected, timed, timestamp_ms};
use super::store::{Api, Append, Read, Store};
use crate::Result;
use crate::partitions::partition_name;

pub(super) const C: Api = Api {
    input: |case| case.log(),
    open: |case, dir| Ok(Box::new(open(case, dir, "")?)),
    view: |_, dir| Ok(Box::new(CLog::view(dir, &partition_name(0))?)),
    restore: |from, to| Ok(CLog::restore(from, to)?),
    is_sqlite: false,
};

/// `overrides` follow the run's settings.
pub(super) fn open(case: &Case<'_>, dir: &Path, overrides: &str) -> Result<CLog> {
    let settings = case.settings()?.into_iter().map(|(name, value)| format!("{name}={value} "));
    let mut log = CLog::open(dir, &(settings.collect::<String>() + overrides))?;
    (0..case.layout.partitions as usize).try_for_each(|nth| log.create(&partition_name(nth)))?;
    Ok(log)
}

impl Store for CLog {
    fn partitions(&self) -> u64 {
        self.partition_count() as u64
    }

    fn append(&mut self, kind: Append, case: &Case<'_>, records: Range<u64>) -> Result<()> {
        let (first, values) = (records.start, records.map(|nth| case.value(nth)));
        Ok(match kind {
            Append::One | Append::Batch => CLog::append(self, None, values),
            Append::Conditional => CLog::append(self, Some(first), values),
            Append::Atomic => self.append_atomic(values),
            Append::InFlight => self.submit_and_wait(values),
            Append::Appender => self.stream(values),
            Append::Accepted | Append::Deadline | Append::Many => Err("C has no such row".into()),
        }?)
    }

    fn read(&self, kind: Read, expected: &mut Expected) -> Result<()> {
        let (partition, Range { start, end }) = (expected.partition as usize, expected.offsets.clone());
        let (mut reader, count_max) = match kind {
            Read::FirstByOffset => (CLog::read(self, partition, Some(start))?, 1),
            Read::FirstByTime => (CLog::read(self, 0, Some(self.offset_at(timestamp_ms(start))?))?, 1),
            Read::Scan => (CLog::read(self, partition, None)?, u64::MAX),
            Read::Get => return self.get(start, |(offset, value)| expected.see(offset, value))?,
            Read::Last => (self.last((end - start) as usize)?, u64::MAX),
            Read::Bounded => (CLog::read(self, partition, Some(start))?.until(end)?, u64::MAX),
            Read::Backward => (self.read_backward(end)?.until(start)?, u64::MAX),
            Read::Batches => return Err("C has no such row".into()),
        };
        for _ in 0..count_max {
            let Some((offset, value)) = reader.next_record()? else { break };
            expected.see(offset, value)?;
        }
        Ok(())
    }

    fn trim(&self, before: u64) -> Result<()> {
        Ok(CLog::trim(self, before)?)
    }

    fn backup(&self, to: &Path) -> Result<()> {
        Ok(CLog::backup(self, to)?)
    }

    fn close(self: Box<Self>) -> Result<()> {
        Ok(CLog::close(*self)?)
    }
}

/// As [`super::rust::named`].
pub(super) fn named(case: &Case<'_>) -> Result<f64> {
    let (dir, mut expected) = (case.log()?, Expected::new(0..case.records, case.value_bytes));
    let ((), ns) = timed(|| {
        let mut reader = CReader::named(&dir, &partition_name(0), &case.scratch("positions"))?;
        while !expected.offsets.is_empty() {
            let (offset, value) = reader.next_record()?.ok_or("the reader ended early")?;
            expected.see(offset, value)?;
            reader.store(offset + 1)?;
        }
        Ok(reader.sync()?)
    })?;
    Ok(ns / case.records as f64)
}
