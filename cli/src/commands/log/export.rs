//! `thalweg log export`.

use std::fmt::Display;
use std::io::{self, Write};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{anyhow, ensure};
use serde::Serialize;
use thalweg::{Offset, PartitionId};

use crate::commands::log::archive::ArchiveArgs;
use crate::commands::log::decoder::Hidden;
use crate::commands::log::origin::Origin;
use crate::commands::log::sink::Sink;
use crate::commands::log::times::TimeArgs;
use crate::global::Global;
use crate::open;
use crate::records::entry::{Entry, JsonRecord};
use crate::records::framing::{Framing, NO_NEWLINE_HEADER};
use crate::records::loss::Loss;
use crate::records::reading::{IsolationLevel, Place, Start};
use crate::records::text::Head;
use crate::records::trimmed::Trimmed;
use crate::terminal::errors::WithHint;
use crate::terminal::escape::write_json_line;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{Out, remark};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

/// Bytes written between two updates of the progress, each of which costs more than a small record.
const PROGRESS_STEP_BYTES: u64 = 64 << 10;

/// Arguments of `thalweg log export`.
#[derive(Debug, clap::Args)]
#[command(after_help = "When exporting to stdout, only records are written there; with --json the summary \
                  goes to stderr.")]
pub(crate) struct ExportArgs {
    /// The partition's name
    name: String,
    /// The file, or - for stdout
    file: PathBuf,
    /// How records are delimited in the file; only jsonl has keys, headers, timestamps and tombstones
    /// [default: lines, which fails at a record with a key or headers]
    #[arg(long, value_enum)]
    format: Option<Framing>,
    /// Write lines even if they are binary, so that an import needs --binary too
    #[arg(long)]
    binary: bool,
    /// The first offset, or -N for N offsets before the end
    #[arg(
        long, value_name = "OFFSET", default_value = "earliest", allow_hyphen_values = true,
        value_parser = Place::parse
    )]
    from: Place,
    /// The offset to stop before, or -N for N offsets before the end
    #[arg(
        long, value_name = "OFFSET", default_value = "latest", allow_hyphen_values = true,
        value_parser = Place::parse
    )]
    to: Place,
    #[command(flatten)]
    times: TimeArgs,
    /// Which records of a topic's transactions to write
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t)]
    isolation: IsolationLevel,
    #[command(flatten)]
    trimmed: Trimmed,
    #[command(flatten)]
    archive: ArchiveArgs,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

/// What was written.
#[derive(Default, Serialize)]
struct Written {
    records: u64,
    bytes: u64,
    /// Records whose value has a newline.
    with_newlines: u64,
    /// Tombstones.
    without_value: u64,
    /// The last line came without a newline. One is written if there is another record.
    #[serde(skip)]
    newline_due: bool,
    /// From the first record to the last.
    #[serde(skip)]
    offsets: Option<Range<Offset>>,
    /// Reused for each line of JSON.
    #[serde(skip)]
    json: Vec<u8>,
}

/// What an export did, for `--json`.
#[derive(Serialize)]
struct Summary<'a> {
    partition: &'a str,
    id: PartitionId,
    from: Offset,
    to: Offset,
    #[serde(flatten)]
    written: Written,
    /// Offsets without a record: compacted, trimmed meanwhile, or lost.
    missing: u64,
    seconds: f64,
}

/// Writes the values of a partition to a file.
pub(crate) fn run(global: &Global, args: &ExportArgs) -> anyhow::Result<ExitCode> {
    let mut origin =
        Origin::open(open::config(global)?, args.archive.open(global)?, &args.name, args.trimmed)?;
    origin.isolation = args.isolation;
    let info = origin.info.clone();
    let first = args.times.apply(&mut origin, args.from)?;
    let to = origin.resolve(args.to)?;
    let from = if let Start::Offset(from) = first { from } else { origin.info.log_start.min(to) };
    ensure!(from <= to, "--from {from} is after --to {to}");
    let start = Instant::now();
    let (mut sink, interrupt) = Sink::open(&args.file)?;
    let stopped = || interrupt.as_ref().is_some_and(Interrupt::is_set);
    let mut progress = Progress::start(args.progress, Unit::Records, Some(to.0 - from.0));
    let (mut written, mut hidden) = (Written::default(), Hidden::default());
    let (to_stdout, mut head, mut progress_at) = (sink.is_stdout(), Head::default(), 0);
    if from < to {
        hidden = origin.visit_before(first, to, &mut |record| {
            if stopped() {
                return Ok(ControlFlow::Break(()));
            }
            args.check(record, &mut head)?;
            written.offsets.get_or_insert(record.offset..to).end = record.offset.plus(1);
            let format = args.format.unwrap_or_default();
            written.write(&mut sink, format, record).map_err(|error| cannot_write(error, &args.file))?;
            if written.bytes >= progress_at {
                progress_at = written.bytes + PROGRESS_STEP_BYTES;
                progress.show(record.offset.0.saturating_sub(from.0), || progress_line(&written));
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    origin.close()?;
    progress.finish(|| progress_line(&written));
    if let Some(interrupt) = interrupt.filter(Interrupt::is_set) {
        drop(sink);
        remark(format_args!("interrupted: {} was not written", args.file.display()));
        return Ok(interrupt.exit_code());
    }
    sink.finish().map_err(|error| cannot_write(error, &args.file))?;
    // Offsets that the times have left out are not missing.
    let by_time = args.times.is_given().then(|| written.offsets.clone().unwrap_or(to..to));
    let missing = if by_time.is_some() { 0 } else { count_missing(from..to, &written, hidden) };
    let Range { start: from, end: to } = by_time.unwrap_or(from..to);
    let seconds = start.elapsed().as_secs_f64();
    let id = info.id;
    let summary = Summary { partition: &args.name, id, from, to, written, missing, seconds };
    match (global.json, to_stdout) {
        (true, true) => {
            // As with any remark, a failure to write to standard error is ignored.
            let mut line = Vec::new();
            let _ = write_json_line(&mut line, &summary).and_then(|()| io::stderr().write_all(&line));
        }
        (false, true) => {}
        (_, false) => say(global, &summary)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Counts the offsets that have no record, and warns of them.
fn count_missing(offsets: Range<Offset>, written: &Written, hidden: Hidden) -> u64 {
    let Range { start: from, end: to } = offsets;
    let missing = to.0 - from.0 - written.records - hidden.markers - hidden.uncommitted;
    if missing > 0 {
        remark(format_args!(
            "warning: {missing} of the offsets {from}..{to} have no record: they were compacted, trimmed \
             during the export, or lost in a repair"
        ));
    }
    missing
}

impl ExportArgs {
    /// Fails unless an import would get the record back. To name a format that has only values is to ask for
    /// the values alone.
    fn check(&self, record: &Entry<'_>, head: &mut Head) -> anyhow::Result<()> {
        let refuse = |why: &dyn Display, otherwise: &str| {
            Err(anyhow!("cannot export {:?}: the record at offset {} {why}", self.name, record.offset))
                .hint(format!("use --format jsonl, which keeps every record{otherwise}"))
        };
        let format = self.format.unwrap_or_default();
        if let Some(loss) = Loss::of(record, format, None) {
            return refuse(&loss, "; for text that is not to be imported, use `thalweg log read`");
        }
        let has_headers = || record.headers().iter().any(|(name, _)| *name != NO_NEWLINE_HEADER.as_bytes());
        if self.format.is_none() && (record.key.is_some() || has_headers()) {
            let why = "has a key or headers, which a line does not hold";
            return refuse(&why, ", or --format lines for the values alone");
        }
        let line = [record.value.unwrap_or_default(), b"\n"];
        if format == Framing::Lines && !self.binary && line.iter().any(|part| head.check(part).is_err()) {
            return refuse(&"is not text", ", or --binary for both the export and the import");
        }
        Ok(())
    }
}

/// Names the file; standard output names itself.
fn cannot_write(error: io::Error, file: &Path) -> anyhow::Error {
    let error = anyhow::Error::from(error);
    if file == Path::new("-") { error } else { error.context(format!("cannot write {}", file.display())) }
}

fn progress_line(written: &Written) -> String {
    format!("{} records, {} bytes", written.records, written.bytes)
}

fn say(global: &Global, summary: &Summary<'_>) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    if global.json {
        out.json(summary)?;
    } else {
        let Summary { written: Written { records, bytes, .. }, from, to, seconds, .. } = summary;
        out.line(format_args!(
            "exported {records} records, {bytes} bytes; offsets {from}..{to}; {seconds:.3} s"
        ))?;
    }
    out.flush()?;
    Ok(())
}

fn newline(wanted: bool) -> &'static [u8] {
    if wanted { b"\n" } else { b"" }
}

impl Written {
    fn write(&mut self, sink: &mut Sink, format: Framing, record: &Entry<'_>) -> io::Result<()> {
        let value = record.value.unwrap_or_default();
        self.records += 1;
        self.with_newlines += u64::from(memchr::memchr(b'\n', value).is_some());
        self.without_value += u64::from(record.value.is_none());
        match format {
            Framing::Lines => {
                let marked = record.headers().iter().any(|(name, _)| *name == NO_NEWLINE_HEADER.as_bytes());
                // An empty line without its newline would be no line.
                let bare = marked && !value.is_empty();
                let (before, after) = (newline(self.newline_due), newline(!bare));
                for part in [before, value, after] {
                    sink.write_all(part)?;
                    self.bytes += part.len() as u64;
                }
                self.newline_due = bare;
            }
            Framing::Jsonl => {
                write_json_line(&mut self.json, &JsonRecord::new(record, None))?;
                sink.write_all(&self.json)?;
                self.bytes += self.json.len() as u64;
            }
            Framing::LengthPrefixed => {
                let len = u32::try_from(value.len()).map_err(io::Error::other)?.to_be_bytes();
                sink.write_all(&len)?;
                sink.write_all(value)?;
                self.bytes += (len.len() + value.len()) as u64;
            }
        }
        Ok(())
    }
}
