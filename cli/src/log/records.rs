//! Walking over records, and showing them.

use std::io::Write;
use std::ops::ControlFlow;

use anyhow::Context;
use clap::ValueEnum;
use thalweg::{BatchView, Offset, PartitionInfo, ReadFrom, RecordView};

use crate::log::origin::Origin;
use crate::output::{JsonRecord, Out};
use crate::values::number;

/// How records are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecordFormat {
    /// The value and a newline
    #[default]
    Value,
    /// An object per line: offset, timestamp, key, value and headers
    Json,
    /// The value, without a separator
    Raw,
}

impl RecordFormat {
    /// What `--format` or else `--json` asks for.
    pub(crate) fn chosen(format: Option<RecordFormat>, json: bool) -> RecordFormat {
        format.unwrap_or(if json { RecordFormat::Json } else { RecordFormat::Value })
    }

    /// Prints a record.
    fn print(self, out: &mut Out, record: &RecordView<'_>) -> std::io::Result<()> {
        let value = record.value().unwrap_or_default();
        match self {
            RecordFormat::Json => out.json(&JsonRecord::from(record)),
            RecordFormat::Raw => out.write_all(value),
            RecordFormat::Value => {
                out.write_all(value)?;
                out.write_all(b"\n")
            }
        }
    }
}

/// Where to start, as `--from` has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Earliest,
    Latest,
    Offset(u64),
    /// So many offsets before the end, or the log start offset if that is closer.
    BeforeEnd(u64),
}

impl Place {
    /// Reads `earliest`, `latest`, an offset, or `-N`.
    pub(crate) fn parse(text: &str) -> Result<Place, String> {
        match text.trim().to_lowercase().as_str() {
            "earliest" => Ok(Place::Earliest),
            "latest" => Ok(Place::Latest),
            _ => {
                let parsed = match text.trim().strip_prefix('-') {
                    Some(before) => number::count(before).map(Place::BeforeEnd),
                    None => number::count(text).map(Place::Offset),
                };
                let rule = "expected earliest, latest, an offset, or -N for N offsets before the end";
                parsed.map_err(|cause| format!("{rule} ({cause})"))
            }
        }
    }

    /// The offset it means in a partition, which must have it.
    pub(crate) fn resolve(self, info: &PartitionInfo) -> anyhow::Result<Offset> {
        let (name, log_start, end) = (&info.name, info.log_start, info.flushed);
        match self {
            Place::Earliest => Ok(log_start),
            Place::Latest => Ok(end),
            Place::BeforeEnd(count) => Ok(Offset(end.0.saturating_sub(count)).max(log_start)),
            Place::Offset(wanted) if wanted < log_start.0 => {
                anyhow::bail!("{name:?}: offset {wanted} was trimmed, the log start offset is {log_start}")
            }
            Place::Offset(wanted) if wanted > end.0 => {
                anyhow::bail!("{name:?}: offset {wanted} is beyond the end of the log, {end}")
            }
            Place::Offset(wanted) => Ok(Offset(wanted)),
        }
    }
}

/// The first record to show. Batches are read whole, so there may be others before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Offset(Offset),
    /// The first record with this timestamp or a later one, and all behind it.
    Timestamp(i64),
}

impl Start {
    fn shows(&mut self, record: &RecordView<'_>) -> bool {
        match *self {
            Start::Offset(offset) => record.offset >= offset,
            Start::Timestamp(timestamp_ms) if record.timestamp_ms < timestamp_ms => false,
            Start::Timestamp(_) => {
                *self = Start::Offset(record.offset);
                true
            }
        }
    }

    /// Visits the records of a batch from the start on, until `visit` breaks.
    pub(crate) fn visit_batch(
        &mut self,
        batch: &BatchView,
        visit: &mut Visit<'_>,
    ) -> anyhow::Result<ControlFlow<()>> {
        for record in batch.records() {
            let record = record.with_context(|| format!("batch at offset {}", batch.base_offset()))?;
            if self.shows(&record) && visit(&record)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

impl From<Start> for ReadFrom {
    fn from(start: Start) -> ReadFrom {
        match start {
            Start::Offset(offset) => ReadFrom::Offset(offset),
            Start::Timestamp(timestamp_ms) => ReadFrom::Timestamp(timestamp_ms),
        }
    }
}

/// Called for each record, until it breaks.
pub(crate) type Visit<'a> = dyn FnMut(&RecordView<'_>) -> anyhow::Result<ControlFlow<()>> + 'a;

/// Prints records, up to a number.
pub(crate) struct Printer {
    out: Out,
    format: RecordFormat,
    left: u64,
}

impl Printer {
    pub(crate) fn new(format: RecordFormat, max: Option<u64>) -> anyhow::Result<Printer> {
        Ok(Printer { out: Out::new()?, format, left: max.unwrap_or(u64::MAX) })
    }

    pub(crate) fn is_done(&self) -> bool {
        self.left == 0
    }

    pub(crate) fn record(&mut self, record: &RecordView<'_>) -> anyhow::Result<ControlFlow<()>> {
        self.format.print(&mut self.out, record)?;
        self.left -= 1;
        Ok(if self.is_done() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    /// Prints the records from `start` to the end.
    pub(crate) fn print(&mut self, origin: &mut Origin, start: Start) -> anyhow::Result<()> {
        if !self.is_done() {
            origin.visit(start, &mut |record| self.record(record))?;
        }
        self.flush()
    }

    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        Ok(self.out.flush()?)
    }
}
