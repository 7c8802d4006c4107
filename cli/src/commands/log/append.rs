//! `thalweg log append`.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::anyhow;
use serde_json::json;
use thalweg::{AppendError, Batch, Engine, Header, Partition, Record};

use crate::commands::log::ownership::{self, Change};
use crate::commands::log::store::{self, StoreArgs};
use crate::commands::log::window::{Acked, Window};
use crate::global::Global;
use crate::open;
use crate::records::arguments::{self, parse_header};
use crate::records::framing::Framing;
use crate::records::input::{self, BatchShape, Destination, Source};
use crate::records::text::TextArgs;
use crate::terminal::errors::WithHint;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{Out, is_reader_gone};
use crate::values::time;

/// Bytes of lines that are appended together when they arrive together.
const LINES_BATCH_BYTES: u64 = 64 << 10;

/// Arguments of `thalweg log append`.
#[derive(Debug, clap::Args)]
pub(crate) struct AppendArgs {
    /// The partition's name
    name: String,
    /// The values to append, one record each; with none, or with -, each line of stdin is a record
    #[arg(value_name = "VALUE")]
    values: Vec<OsString>,
    /// The key of every record
    #[arg(long, short)]
    key: Option<OsString>,
    /// A header of every record; may be given more than once
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<Header>,
    /// The timestamp of every record: RFC 3339, the output of `date`, @SECONDS, or milliseconds since 1970
    /// [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::timestamp_ms)]
    timestamp: Option<i64>,
    /// Append a tombstone: a record without a value, which deletes its key in a compacted partition
    #[arg(long, requires = "key", conflicts_with = "values")]
    tombstone: bool,
    /// Create the partition if it does not exist
    #[arg(long)]
    create: bool,
    #[command(flatten)]
    text: TextArgs,
    #[command(flatten)]
    share: open::ShareArgs,
    #[command(flatten)]
    store: StoreArgs,
}

impl AppendArgs {
    fn template(&self) -> Record {
        Record {
            key: self.key.clone().map(|key| key.into_vec().into()),
            value: None,
            headers: self.headers.clone(),
            timestamp_ms: self.timestamp,
        }
    }

    fn reads_stdin(&self) -> bool {
        let only_dash = self.values.len() == 1 && Path::new(&self.values[0]) == Path::new("-");
        !self.tombstone && (self.values.is_empty() || only_dash)
    }
}

/// Appends records and prints the offset of each when it is on the disk.
pub(crate) fn run(global: &Global, args: AppendArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    let limit = config.limits.batch_bytes_max;
    let data_dir = config.data_dir.clone();
    let engine = if args.create { open::join_or_make(config) } else { open::join_existing(config) }?;
    let engine = args.store.attach(engine)?;
    // Only the first record is refused: without input the command keeps the log open, so that it frees space.
    let mut permission = ownership::check(&engine, &data_dir, &args.name, Change::Write);
    if engine.partition(&args.name).is_err() {
        std::mem::replace(&mut permission, Ok(()))?;
    }
    let partition = find(&engine, &args)?;
    args.share.apply(&engine)?;
    let log_end = open::describe(&engine, &partition)?.log_end;
    let printer = Printer { out: Out::new()?, printed: log_end.0, json: global.json, failed: None };
    let mut appending = Appending { window: Window::new(&partition, log_end), printer, permission };
    let interrupt = args.reads_stdin().then(Interrupt::install).transpose()?;
    match &interrupt {
        Some(interrupt) => appending.lines(&args, limit, interrupt)?,
        None => appending.values(&args)?,
    }
    let code = interrupt.as_ref().map_or(ExitCode::SUCCESS, Interrupt::exit_code);
    let acked = appending.window.acked();
    match appending.printer.failed {
        Some(error) if !is_reader_gone(&error) => Err(error.context(format!(
            "offsets {}..{} are appended and durable, but not all of them could be printed",
            acked.base, acked.end
        ))),
        _ => {
            match &interrupt {
                Some(interrupt) => store::close_until(engine, interrupt)?,
                None => store::close(engine)?,
            }
            Ok(code)
        }
    }
}

fn find(engine: &Engine, args: &AppendArgs) -> anyhow::Result<Partition> {
    if args.create {
        open::partition_or_make(engine, &args.name)
    } else {
        open::partition(engine, &args.name)
    }
}

struct Appending<'a> {
    window: Window<'a>,
    printer: Printer,
    permission: anyhow::Result<()>,
}

impl Appending<'_> {
    fn values(&mut self, args: &AppendArgs) -> anyhow::Result<()> {
        for record in arguments::records(args.template(), &args.values, "`thalweg log import`") {
            self.send(Batch::One(record), 0)?;
        }
        self.finish()
    }

    /// Appends the lines of stdin, until it is interrupted.
    fn lines(&mut self, args: &AppendArgs, limit: u32, interrupt: &Interrupt) -> anyhow::Result<()> {
        let shape = BatchShape {
            framing: Framing::Lines,
            binary: args.text.binary,
            template: args.template(),
            destination: Destination::Log,
            mark_no_newline: false,
            bytes: LINES_BATCH_BYTES,
            records_max: usize::MAX,
            limit,
        };
        let batches = input::start(Source::stdin()?, shape, interrupt.clone())?;
        loop {
            // Offsets of what is there are printed before more input is waited for.
            let batch = match batches.try_recv() {
                Ok(batch) => batch,
                Err(_) => {
                    self.finish()?;
                    let Ok(batch) = batches.recv() else { break };
                    batch
                }
            };
            match batch {
                Ok(batch) => self.send(Batch::Many(batch.records), batch.source_bytes)?,
                Err(error) => {
                    self.finish()?;
                    return Err(error.into());
                }
            }
        }
        self.finish()
    }

    fn send(&mut self, batch: Batch, source_bytes: u64) -> anyhow::Result<()> {
        std::mem::replace(&mut self.permission, Ok(()))?;
        let sent = self.window.send(batch, source_bytes);
        self.printer.print(&self.window.acked());
        sent.map_err(|error| self.explain(error))
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        let mut settled = Ok(());
        while settled.is_ok() && !self.window.is_empty() {
            settled = self.window.settle_oldest();
            self.printer.print(&self.window.acked());
        }
        self.printer.flush();
        settled.map_err(|error| self.explain(error))
    }

    fn explain(&self, error: AppendError) -> anyhow::Error {
        explain(error, &self.window.acked())
    }
}

/// Says what an append that failed leaves behind.
pub(crate) fn explain(error: AppendError, acked: &Acked) -> anyhow::Error {
    let hint = match &error {
        AppendError::KeyRequired(_) => Some("give the records a key with `thalweg log append --key`"),
        AppendError::BatchTooLarge { .. } => {
            Some("raise limits.batch_bytes_max in the --config file, or append smaller values")
        }
        AppendError::OutOfSpace { .. } => {
            Some("the log is intact: free some disk space, then append the remaining records")
        }
        AppendError::Halted { .. } => Some(
            "check the disk and the kernel log (dmesg), then read the partition to see which records \
             were stored",
        ),
        _ => None,
    };
    let done = match acked.last() {
        Some(last) => format!("records up to offset {last} are appended, but the next append failed"),
        None => "nothing was appended".to_owned(),
    };
    match hint {
        Some(hint) => Err::<(), _>(anyhow!(error).context(done)).hint(hint).unwrap_err(),
        None => anyhow!(error).context(done),
    }
}

/// Prints offsets as they are acknowledged.
struct Printer {
    out: Out,
    /// The next offset to print.
    printed: u64,
    json: bool,
    /// Why offsets can't be printed any more. The records are wanted all the same.
    failed: Option<anyhow::Error>,
}

impl Printer {
    fn print(&mut self, acked: &Acked) {
        while self.failed.is_none() && self.printed < acked.end.0 {
            let offset = self.printed;
            let printed =
                if self.json { self.out.json(&json!({ "offset": offset })) } else { self.out.line(offset) };
            self.note(printed);
            self.printed += 1;
        }
    }

    fn flush(&mut self) {
        if self.failed.is_none() {
            let flushed = self.out.flush();
            self.note(flushed);
        }
    }

    fn note(&mut self, done: std::io::Result<()>) {
        self.failed = done.err().map(anyhow::Error::from);
    }
}
