//! Which records a command reads, and how it prints them.

use std::io::Write;
use std::ops::{ControlFlow, Range};

use clap::ValueEnum;
use thalweg::{Offset, Partition, PartitionInfo, ReadFrom};
use thalweg_broker::client::Isolation;

use crate::records::entry::{Entry, JsonRecord};
use crate::records::framing::Framing;
use crate::records::loss::Loss;
use crate::records::trimmed::{how_to_read_disk, reach};
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, warn};
use crate::values::number;

/// How records are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecordFormat {
    /// The value and a newline
    #[default]
    #[value(alias = "lines")]
    Value,
    /// An object per line: offset, timestamp, key, value and headers
    #[value(alias = "jsonl")]
    Json,
    /// The value, without a separator
    Raw,
    /// The value, preceded by its length as 4 bytes, big-endian
    LengthPrefixed,
}

/// Which records of a topic's transactions are shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum IsolationLevel {
    /// Only those of committed transactions
    #[default]
    #[value(alias = "read_committed")]
    ReadCommitted,
    /// Also those of open and aborted transactions
    #[value(alias = "read_uncommitted")]
    ReadUncommitted,
}

impl From<IsolationLevel> for Isolation {
    fn from(level: IsolationLevel) -> Isolation {
        match level {
            IsolationLevel::ReadCommitted => Isolation::ReadCommitted,
            IsolationLevel::ReadUncommitted => Isolation::ReadUncommitted,
        }
    }
}

impl RecordFormat {
    /// What `--format` or else `--json` asks for.
    pub(crate) fn chosen(format: Option<RecordFormat>, json: bool) -> RecordFormat {
        format.unwrap_or(if json { RecordFormat::Json } else { RecordFormat::Value })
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
            "earliest" | "beginning" | "start" => Ok(Place::Earliest),
            "latest" | "end" => Ok(Place::Latest),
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

    /// The offset of `extent`, or its end, that is nearest to it.
    pub(crate) fn nearest(self, extent: Range<u64>) -> u64 {
        let wanted = match self {
            Place::Earliest => extent.start,
            Place::Latest => extent.end,
            Place::BeforeEnd(count) => extent.end.saturating_sub(count),
            Place::Offset(wanted) => wanted,
        };
        wanted.min(extent.end).max(extent.start)
    }

    /// The offset it means in a partition, which must have it.
    pub(crate) fn resolve(self, partition: &Partition, info: &mut PartitionInfo) -> anyhow::Result<Offset> {
        let end = info.flushed;
        reach(partition, info, Offset(self.nearest(0..end.0))).hint(how_to_read_disk(info))?;
        let (name, log_start) = (&info.name, info.log_start);
        match self {
            Place::Offset(wanted) if wanted < log_start.0 => {
                anyhow::bail!("{name:?}: offset {wanted} was trimmed, the log start offset is {log_start}")
            }
            Place::Offset(wanted) if wanted > end.0 => {
                anyhow::bail!("{name:?}: offset {wanted} is beyond the end of the log, {end}")
            }
            _ => Ok(Offset(self.nearest(log_start.0..end.0))),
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
    /// In a read that has an end time, a start time is no position, and applies to every record.
    pub(crate) fn shows(&mut self, record: &Entry<'_>, end_ms: Option<i64>) -> bool {
        match *self {
            _ if end_ms.is_some_and(|end_ms| record.timestamp_ms >= end_ms) => false,
            Start::Offset(offset) => record.offset >= offset,
            Start::Timestamp(timestamp_ms) if record.timestamp_ms < timestamp_ms => false,
            Start::Timestamp(_) if end_ms.is_some() => true,
            Start::Timestamp(_) => {
                *self = Start::Offset(record.offset);
                true
            }
        }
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

/// Prints records, up to a number.
pub(crate) struct Printer {
    out: Out,
    format: RecordFormat,
    left: u64,
    /// The partition of a topic that the next records are from.
    pub partition: Option<i32>,
    /// If keys are printed too: what follows each.
    pub key_separator: Option<Vec<u8>>,
    warned_of: Vec<Loss>,
}

impl Printer {
    pub(crate) fn new(format: RecordFormat, max: Option<u64>) -> anyhow::Result<Printer> {
        Ok(Printer {
            out: Out::new()?,
            format,
            left: max.unwrap_or(u64::MAX),
            partition: None,
            key_separator: None,
            warned_of: Vec::new(),
        })
    }

    pub(crate) fn is_done(&self) -> bool {
        self.left == 0
    }

    pub(crate) fn record(&mut self, record: &Entry<'_>) -> anyhow::Result<ControlFlow<()>> {
        self.warn_of_loss(record);
        let (out, value) = (&mut self.out, record.value.unwrap_or_default());
        if let Some(separator) = &self.key_separator {
            out.write_all(record.key.unwrap_or_default())?;
            out.write_all(separator)?;
        }
        match self.format {
            RecordFormat::Json => out.json(&JsonRecord::new(record, self.partition))?,
            RecordFormat::Raw => out.write_all(value)?,
            RecordFormat::Value => {
                out.write_all(value)?;
                out.write_all(b"\n")?;
            }
            RecordFormat::LengthPrefixed => {
                out.write_all(&u32::try_from(value.len())?.to_be_bytes())?;
                out.write_all(value)?;
            }
        }
        self.left -= 1;
        Ok(if self.is_done() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    /// Names the first record with each kind of loss.
    fn warn_of_loss(&mut self, record: &Entry<'_>) {
        let framing = match self.format {
            RecordFormat::Value => Framing::Lines,
            RecordFormat::LengthPrefixed => Framing::LengthPrefixed,
            // Nobody expects to read records back from raw output.
            RecordFormat::Json | RecordFormat::Raw => return,
        };
        if let Some(loss) = Loss::of(record, framing, self.key_separator.as_deref())
            && !self.warned_of.contains(&loss)
        {
            self.warned_of.push(loss);
            let offset = record.offset;
            let of = self.partition.map(|partition| format!(" of partition {partition}")).unwrap_or_default();
            warn(format_args!("the record at offset {offset}{of} {loss}; --format jsonl keeps every record"));
        }
    }

    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        Ok(self.out.flush()?)
    }
}
