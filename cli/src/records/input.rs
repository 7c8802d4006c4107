//! Reading records from a file or a pipe, in batches, on a thread of its own.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use anyhow::Context;
use bytes::{Buf, Bytes, BytesMut};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use thalweg::internal::record::encoded_len_max;
use thalweg::{Batch, Header, Record};

use crate::records::framing::{Cut, Framing, NO_NEWLINE_HEADER, PREFIX_BYTES};
use crate::records::jsonl;
use crate::records::text::{self, Head, NotText};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::warn;

/// Bytes asked for in one read.
const READ_BYTES: usize = 256 << 10;
/// Batches that wait for being appended.
const BATCHES_READY_MAX: usize = 16;
/// How often a reader that waits for input looks whether it should stop.
const INTERRUPT_CHECK: Duration = Duration::from_millis(200);
/// How far the end of a line that is too long is looked for, to say how long it is.
const LONG_LINE_BYTES_MAX: u64 = 1 << 30;

/// Why a file can't be imported from some record on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InputError {
    /// The host refused.
    #[error("{path}, byte {position}: {source}")]
    Read { path: String, position: u64, source: io::Error },
    /// The input is not text.
    #[error("{path} {reason}; to cut it at each newline as it is, use --binary")]
    NotText { path: String, reason: NotText },
    /// A record is larger than the log takes.
    #[error(
        "{path}: {record}, at byte {position}, has {at_least}{size} B; the largest allowed record has \
         {room} B{setting}"
    )]
    TooLong {
        path: String,
        record: String,
        position: u64,
        at_least: &'static str,
        size: u64,
        room: u64,
        setting: String,
    },
    /// A line is not a record.
    #[error("{path}: {record}, at byte {position}: {reason}")]
    Malformed { path: String, record: String, position: u64, reason: String },
    /// A length-prefixed file ends inside a record.
    #[error("{path}: ends inside {record}, at byte {position}: only {found} of {wanted} B are present")]
    CutOff { path: String, record: String, position: u64, found: u64, wanted: u64 },
}

/// What records are read from.
#[derive(Debug)]
pub(crate) struct Source {
    file: File,
    pub path: String,
    /// Its length, for a regular file.
    pub len: Option<u64>,
}

impl Source {
    /// Opens a file, or standard input for `-`.
    pub(crate) fn open(path: &Path) -> anyhow::Result<Source> {
        if path == Path::new("-") {
            return Source::stdin();
        }
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        Source::new(file, path.to_owned())
    }

    /// Standard input.
    pub(crate) fn stdin() -> anyhow::Result<Source> {
        let file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        Source::new(file, PathBuf::from("stdin"))
    }

    fn new(file: File, path: PathBuf) -> anyhow::Result<Source> {
        let path = path.display().to_string();
        let found = file.metadata().with_context(|| path.clone())?;
        anyhow::ensure!(!found.is_dir(), "cannot read {path}: it is a directory");
        let len = found.is_file().then_some(found.len());
        Ok(Source { file, path, len })
    }

    /// Waits for input up to `patience`. The end counts as input: there is nothing to wait for.
    fn has_input(&self, patience: Duration) -> bool {
        let mut fds = [PollFd::new(&self.file, PollFlags::IN)];
        let tv_nsec = i64::from(patience.subsec_nanos());
        let polled = poll(&mut fds, Some(&Timespec { tv_sec: patience.as_secs().cast_signed(), tv_nsec }));
        // Interrupted: not yet. Anything else: let the read say what is wrong.
        polled.map_or_else(|errno| errno != rustix::io::Errno::INTR, |ready| ready > 0)
    }
}

/// Where the records go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// One partition of a log.
    Log,
    /// A topic. A line may begin with a key, which ends at the first separator.
    Topic { key_separator: Option<Vec<u8>> },
}

/// Where a record was in the input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Line {
    /// Counted from 1.
    pub number: u64,
    /// The partition that a line of JSON names.
    pub partition: Option<i64>,
}

/// How records become batches.
#[derive(Clone, Debug)]
pub(crate) struct BatchShape {
    /// How records lie in the input.
    pub framing: Framing,
    /// Whether lines are cut from input that is not text.
    pub binary: bool,
    /// Every record is this one, with another value.
    pub template: Record,
    pub destination: Destination,
    /// Whether a last line without a newline gets a header that says so.
    pub mark_no_newline: bool,
    /// Bytes at which a batch is full; a single larger record still goes alone.
    pub bytes: u64,
    /// Most records in a batch.
    pub records_max: usize,
    /// The size of the largest batch: for a log, `limits.batch_bytes_max`.
    pub limit: u32,
}

/// Records to be appended together.
#[derive(Debug, Default)]
pub(crate) struct InputBatch {
    pub records: Vec<Record>,
    /// One for each record.
    pub lines: Vec<Line>,
    /// Bytes of the input they came from.
    pub source_bytes: u64,
    encoded: u64,
}

/// Batches as they are read; an error is the last.
pub(crate) type Batches = Receiver<Result<InputBatch, InputError>>;

/// Starts reading. The thread ends with the input, when it is interrupted, and when nobody takes
/// the batches any more.
pub(crate) fn start(source: Source, shape: BatchShape, interrupt: Interrupt) -> io::Result<Batches> {
    let (to, batches) = sync_channel(BATCHES_READY_MAX);
    let cutter = Cutter::new(source, shape);
    let pump = Pump { cutter, batch: InputBatch::default(), to, interrupt };
    std::thread::Builder::new().name("input".into()).spawn(move || pump.run())?;
    Ok(batches)
}

/// Nobody takes the batches any more.
struct NobodyListens;

struct Pump {
    cutter: Cutter,
    batch: InputBatch,
    to: SyncSender<Result<InputBatch, InputError>>,
    interrupt: Interrupt,
}

impl Pump {
    fn run(mut self) {
        let read = self.read();
        if self.send_batch().is_ok()
            && let Err(error) = read
        {
            // If nobody listens, nobody wants to know.
            let _ = self.to.send(Err(error));
        }
    }

    fn read(&mut self) -> Result<(), InputError> {
        while !self.interrupt.is_set() {
            match self.cutter.next()? {
                Step::Record(record, source_bytes) => {
                    if self.add(record, source_bytes).is_err() {
                        return Ok(());
                    }
                }
                Step::Blank => {}
                Step::Input => {
                    // While there is no more to come, what is here need not wait for company.
                    let stopped = !self.cutter.source.has_input(Duration::ZERO) && self.wait_for_input();
                    if stopped {
                        return Ok(());
                    }
                    self.cutter.fill()?;
                }
                Step::End => return Ok(()),
            }
        }
        Ok(())
    }

    /// Whether reading is to stop instead.
    fn wait_for_input(&mut self) -> bool {
        if self.send_batch().is_err() {
            return true;
        }
        while !self.cutter.source.has_input(INTERRUPT_CHECK) {
            if self.interrupt.is_set() {
                return true;
            }
        }
        false
    }

    fn add(&mut self, record: Record, source_bytes: u64) -> Result<(), NobodyListens> {
        let len = encoded_len_max(&record) as u64;
        let shape = &self.cutter.shape;
        let limit = u64::from(shape.limit) - self.cutter.overhead;
        if self.batch.encoded > 0 && self.batch.encoded + len > shape.bytes.min(limit) {
            self.send_batch()?;
        }
        self.batch.records.push(record);
        self.batch
            .lines
            .push(Line { number: self.cutter.count, partition: self.cutter.jsonl.last_partition });
        self.batch.encoded += len;
        self.batch.source_bytes += source_bytes;
        if self.batch.records.len() >= self.cutter.shape.records_max {
            self.send_batch()?;
        }
        Ok(())
    }

    fn send_batch(&mut self) -> Result<(), NobodyListens> {
        let batch = std::mem::take(&mut self.batch);
        if batch.records.is_empty() {
            return Ok(());
        }
        self.to.send(Ok(batch)).map_err(|_| NobodyListens)
    }
}

enum Step {
    /// A record, and the bytes of the input it took.
    Record(Record, u64),
    /// A line without a record.
    Blank,
    /// More has to be read first.
    Input,
    /// There are no more.
    End,
}

/// Cuts the input into records.
struct Cutter {
    source: Source,
    shape: BatchShape,
    buf: BytesMut,
    /// Bytes at the front of `buf` that have no end of a record in them.
    scanned: usize,
    at_end: bool,
    /// Byte of the input at which `buf` begins.
    position: u64,
    /// Records cut so far.
    count: u64,
    /// Bytes of a batch beside its records.
    overhead: u64,
    jsonl: jsonl::Parser,
    /// None if the input need not be text.
    head: Option<Head>,
    has_warned_of_cr: bool,
}

impl Cutter {
    fn new(source: Source, shape: BatchShape) -> Cutter {
        let overhead = Batch::Many(Vec::new()).encoded_len_max();
        let (buf, jsonl) = (BytesMut::new(), jsonl::Parser::new(shape.destination == Destination::Log));
        let head = (!shape.binary && shape.framing != Framing::LengthPrefixed).then(Head::default);
        Cutter {
            source,
            shape,
            buf,
            scanned: 0,
            at_end: false,
            position: 0,
            count: 0,
            overhead,
            jsonl,
            head,
            has_warned_of_cr: false,
        }
    }

    fn next(&mut self) -> Result<Step, InputError> {
        match self.shape.framing.cut(&self.buf, self.scanned) {
            Cut::Record { value, len } => {
                let taken = self.buf.split_to(len).freeze();
                self.record(taken.slice(value), len as u64, false)
            }
            Cut::Unfinished { value_len: Some(len) } if len as u64 > self.room() => {
                match text::signature(&self.buf).filter(|_| self.count == 0) {
                    Some(reason) => Err(self.malformed(format!("the input {reason}"))),
                    None => Err(self.too_long(len as u64, "")),
                }
            }
            Cut::Unfinished { .. } if self.at_end => self.last(),
            Cut::Unfinished { value_len: None } if self.buf.len() as u64 > self.line_bytes_max() => {
                match jsonl::refuse_array(&self.buf) {
                    Err(reason) if self.shape.framing == Framing::Jsonl => Err(self.malformed(reason)),
                    _ => Err(self.measure_long_line()),
                }
            }
            Cut::Empty if self.at_end => Ok(Step::End),
            Cut::Unfinished { .. } | Cut::Empty => {
                self.scanned = self.buf.len();
                Ok(Step::Input)
            }
        }
    }

    /// What is left at the end of the input.
    fn last(&mut self) -> Result<Step, InputError> {
        let rest = self.buf.split().freeze();
        let len = rest.len() as u64;
        if self.shape.framing != Framing::LengthPrefixed {
            return self.record(rest, len, self.shape.mark_no_newline);
        }
        let wanted = match rest.first_chunk::<PREFIX_BYTES>() {
            Some(prefix) => PREFIX_BYTES as u64 + u64::from(u32::from_be_bytes(*prefix)),
            None => PREFIX_BYTES as u64,
        };
        let record = self.shape.framing.name_of(self.count + 1);
        let (path, position) = (self.source.path.clone(), self.position);
        Err(InputError::CutOff { path, record, position, found: len, wanted })
    }

    fn record(&mut self, value: Bytes, source_bytes: u64, no_newline: bool) -> Result<Step, InputError> {
        let size = value.len() as u64;
        let record = match self.shape.framing {
            Framing::Jsonl => self.jsonl.parse(&value).map_err(|reason| self.malformed(reason))?,
            Framing::Lines | Framing::LengthPrefixed => {
                let mut record = Record { value: Some(value), ..self.shape.template.clone() };
                let name = Bytes::from_static(NO_NEWLINE_HEADER.as_bytes());
                record.headers.extend(no_newline.then_some(Header { name, value: None }));
                if self.shape.framing == Framing::Lines { self.line(record)? } else { Some(record) }
            }
        };
        if self.overhead + record.as_ref().map_or(0, encoded_len_max) as u64 > u64::from(self.shape.limit) {
            return Err(self.too_long(size, ""));
        }
        self.scanned = 0;
        self.count += 1;
        self.position += source_bytes;
        Ok(record.map_or(Step::Blank, |record| Step::Record(record, source_bytes)))
    }

    /// Warns of what an editor has added to a line, and takes its key off. Where lines have keys, a blank one
    /// is no record.
    fn line(&mut self, mut record: Record) -> Result<Option<Record>, InputError> {
        let Some(line) = &mut record.value else { return Ok(Some(record)) };
        let path = &self.source.path;
        if self.count == 0 && line.starts_with("\u{feff}".as_bytes()) {
            warn(format_args!("{path}: a byte order mark stays in the first record"));
        }
        if line.last() == Some(&b'\r') && !std::mem::replace(&mut self.has_warned_of_cr, true) {
            let number = self.count + 1;
            warn(format_args!("{path}: line {number} ends in CR or CRLF, and each CR stays in its value"));
        }
        let Destination::Topic { key_separator: Some(separator) } = &self.shape.destination else {
            return Ok(Some(record));
        };
        match memchr::memmem::find(line, separator) {
            Some(at) => {
                record.key = Some(line.split_to(at));
                line.advance(separator.len());
                Ok(Some(record))
            }
            None if line.trim_ascii().is_empty() => Ok(None),
            None => Err(self.malformed(format!("there is no key separator `{}`", separator.escape_ascii()))),
        }
    }

    /// In JSON, one byte may take six characters.
    fn line_bytes_max(&self) -> u64 {
        u64::from(self.shape.limit) * if self.shape.framing == Framing::Jsonl { 8 } else { 1 }
    }

    fn fill(&mut self) -> Result<(), InputError> {
        let have = self.buf.len();
        // A pipe gives little at a time, and a new buffer for each read would cost more than the read.
        let spare = self.buf.capacity() - have;
        self.buf.resize(have + if spare >= READ_BYTES / 8 { spare.min(READ_BYTES) } else { READ_BYTES }, 0);
        let read = loop {
            match self.source.file.read(&mut self.buf[have..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        self.buf.truncate(have + *read.as_ref().unwrap_or(&0));
        match read {
            Ok(0) => self.at_end = true,
            Ok(_) => {}
            Err(source) => {
                let position = self.position + have as u64;
                return Err(InputError::Read { path: self.source.path.clone(), position, source });
            }
        }
        let checked = self.head.as_mut().map_or(Ok(()), |head| head.check(&self.buf[have..]));
        checked.map_err(|reason| InputError::NotText { path: self.source.path.clone(), reason })
    }

    /// Most bytes of a value.
    fn room(&self) -> u64 {
        let empty = Record { value: Some(Bytes::new()), ..self.shape.template.clone() };
        let others = self.overhead + encoded_len_max(&empty) as u64;
        let room = u64::from(self.shape.limit).saturating_sub(others);
        // A longer value has a longer length before it.
        room.saturating_sub(thalweg::internal::wire::uvarint_len(room + 1) as u64 - 1)
    }

    fn malformed(&self, reason: String) -> InputError {
        let (path, record) = (self.source.path.clone(), self.shape.framing.name_of(self.count + 1));
        InputError::Malformed { path, record, position: self.position, reason }
    }

    fn too_long(&self, size: u64, at_least: &'static str) -> InputError {
        InputError::TooLong {
            path: self.source.path.clone(),
            record: self.shape.framing.name_of(self.count + 1),
            position: self.position,
            at_least,
            size,
            room: self.room(),
            setting: match self.shape.destination {
                Destination::Log => format!(" (limits.batch_bytes_max={})", self.shape.limit),
                Destination::Topic { .. } => String::new(),
            },
        }
    }

    /// Reads on to the end of a line that is too long, keeping none of it.
    fn measure_long_line(&mut self) -> InputError {
        let mut size = 0;
        loop {
            if let Some(at) = memchr::memchr(b'\n', &self.buf) {
                return self.too_long(size + at as u64, "");
            }
            size += self.buf.len() as u64;
            self.buf.clear();
            if self.at_end {
                return self.too_long(size, "");
            }
            if size > LONG_LINE_BYTES_MAX || self.fill().is_err() {
                return self.too_long(size, "at least ");
            }
        }
    }
}
