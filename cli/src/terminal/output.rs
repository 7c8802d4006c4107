//! Standard output: values as they are, tables for people, JSON for programs.
//!
//! Lines, tables, remarks and JSON have their control characters escaped. Only the `Write` methods of [`Out`]
//! pass bytes through, for the record values that a user asked for.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::sync::Mutex;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytesize::ByteSize;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use serde::Serialize;
use thalweg_bench::columns::{self, Align};
use thalweg_io::mutex::lock;

use crate::global::Global;
use crate::terminal::escape::{escaped, write_json_line};

/// Bytes gathered before they are written.
const OUT_BUFFER_BYTES: usize = 128 << 10;

/// Whoever read our standard output has closed it: reason to stop, not to complain.
#[derive(Debug)]
struct ReaderGone;

impl fmt::Display for ReaderGone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("standard output was closed")
    }
}

impl std::error::Error for ReaderGone {}

/// What the host said when it was to take our output.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to standard output: {source}")]
struct CantWrite {
    source: io::Error,
}

/// Whether an error only says that nobody reads our output any more.
pub(crate) fn is_reader_gone(error: &anyhow::Error) -> bool {
    error
        .chain()
        .filter_map(|layer| layer.downcast_ref::<io::Error>())
        .any(|error| error.get_ref().is_some_and(|inner| inner.is::<ReaderGone>()))
}

/// Ends the process with success once the pipe of standard output has no reader. A command that follows a
/// quiet log would otherwise learn that only with its next record. The command must change nothing.
pub(crate) fn exit_when_reader_is_gone() -> io::Result<()> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if !stdout.metadata()?.file_type().is_fifo() {
        return Ok(());
    }
    let watch = move || {
        // The kernel reports an error without being asked for any event.
        let mut fds = [PollFd::new(&stdout, PollFlags::empty())];
        if retry_on_intr(|| poll(&mut fds, None)).is_ok() && fds[0].revents().contains(PollFlags::ERR) {
            std::process::exit(0);
        }
    };
    std::thread::Builder::new().name("stdout".into()).spawn(watch).map(drop)
}

/// Writes one line to standard error. A failure to write it is ignored.
pub(crate) fn remark(text: fmt::Arguments<'_>) {
    let _ = line(&mut io::stderr(), thalweg_remote::internal::redact::text(&text.to_string()));
}

/// Writes a warning to standard error, once: a command may parse the same value several times.
pub(crate) fn warn(text: fmt::Arguments<'_>) {
    static SHOWN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if lock(&SHOWN).insert(text.to_string()) {
        remark(format_args!("warning: {text}"));
    }
}

/// Writes exactly one line, whatever the text contains.
pub(crate) fn line(out: &mut (impl Write + ?Sized), text: impl fmt::Display) -> io::Result<()> {
    writeln!(out, "{}", escaped(&text.to_string()))
}

/// Prints the result of a change: `json` with `--json`, and otherwise the line `text`. An error has that
/// line, because the change has been made.
pub(crate) fn print_result(
    global: &Global,
    json: &impl Serialize,
    text: impl fmt::Display,
) -> anyhow::Result<()> {
    let printed = Out::new().and_then(|mut out| {
        if global.json { out.json(json) } else { out.line(&text) }?;
        out.flush()
    });
    printed.with_context(|| format!("{text}, but"))
}

/// Standard output, buffered by blocks rather than lines. Flush it when a person may be waiting.
pub(crate) struct Out {
    file: BufWriter<File>,
    /// Reused for each line of JSON.
    json: Vec<u8>,
}

impl Out {
    /// Standard output.
    pub(crate) fn new() -> io::Result<Out> {
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Out { file: BufWriter::with_capacity(OUT_BUFFER_BYTES, stdout), json: Vec::new() })
    }

    /// Writes exactly one line: a line break in the text is escaped too.
    pub(crate) fn line(&mut self, text: impl fmt::Display) -> io::Result<()> {
        line(self, text)
    }

    /// Writes an empty line, then one line.
    pub(crate) fn paragraph(&mut self, text: impl fmt::Display) -> io::Result<()> {
        self.line("")?;
        self.line(text)
    }

    /// Writes text that is already laid out in lines, such as a benchmark's report.
    pub(crate) fn lines(&mut self, text: &str) -> io::Result<()> {
        text.split('\n').try_for_each(|line| self.line(line))
    }

    /// Writes a value as one line of JSON.
    pub(crate) fn json(&mut self, value: &impl Serialize) -> io::Result<()> {
        write_json_line(&mut self.json, value).and_then(|()| self.file.write_all(&self.json)).map_err(mark)
    }
}

/// Says that it was standard output, and names the one error of a pipe that ends well.
fn mark(error: io::Error) -> io::Error {
    let marked = error.get_ref().is_some_and(|inner| inner.is::<ReaderGone>() || inner.is::<CantWrite>());
    match error.kind() {
        _ if marked => error,
        // `write_all` tries again.
        io::ErrorKind::Interrupted => error,
        io::ErrorKind::BrokenPipe => io::Error::new(io::ErrorKind::BrokenPipe, ReaderGone),
        kind => io::Error::new(kind, CantWrite { source: error }),
    }
}

impl Write for Out {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).map_err(mark)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush().map_err(mark)
    }
}

/// Writes `rows` under `heads`: text to the left, columns of numbers and sizes to the right.
pub(crate) fn table<const N: usize>(
    out: &mut impl Write,
    heads: [&str; N],
    rows: &[[String; N]],
) -> io::Result<()> {
    let escape = |row: &[String; N]| row.each_ref().map(|cell| escaped(cell).into_owned());
    let mut lines = vec![heads.map(str::to_owned)];
    lines.extend(rows.iter().map(escape));
    let aligns: [Align; N] = std::array::from_fn(|column| {
        if rows.iter().all(|row| is_count(&row[column])) { Align::Right } else { Align::Left }
    });
    out.write_all(columns::format(&aligns, &lines).as_bytes())
}

/// A cell whose value may be unknown.
pub(crate) fn or_dash(value: Option<impl fmt::Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// A size as people read it.
pub(crate) fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Whether a cell has a number, with a unit or without, or says that there is none.
fn is_count(cell: &str) -> bool {
    cell == "-" || cell.split(' ').next().is_some_and(|number| number.parse::<f64>().is_ok())
}

/// Bytes in JSON: a string where they are UTF-8, `{"base64": "..."}` where they are not.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Text<'a> {
    Utf8(&'a str),
    Base64 { base64: String },
}

impl<'a> From<&'a [u8]> for Text<'a> {
    fn from(bytes: &'a [u8]) -> Text<'a> {
        match std::str::from_utf8(bytes) {
            Ok(text) => Text::Utf8(text),
            Err(_) => Text::Base64 { base64: BASE64_STANDARD.encode(bytes) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_text_where_they_can_be() {
        let json = |bytes: &[u8]| serde_json::to_string(&Text::from(bytes)).unwrap();
        assert_eq!(json("21.5 °C\n".as_bytes()), r#""21.5 °C\n""#);
        assert_eq!(json(&[0xff, 0x00]), r#"{"base64":"/wA="}"#);
    }

    #[test]
    fn a_table_is_aligned() {
        let mut out = Vec::new();
        let rows = [["a", "1", "x"], ["größer", "1.0 MiB", "no 1"]].map(|row| row.map(str::to_owned));
        table(&mut out, ["NAME", "SIZE", "IS"], &rows).unwrap();
        let want = "NAME       SIZE  IS\na             1  x\ngrößer  1.0 MiB  no 1\n";
        assert_eq!(String::from_utf8(out).unwrap(), want);
    }

    #[test]
    fn a_cell_stays_in_its_row_and_column() {
        let mut out = Vec::new();
        table(&mut out, ["A", "B"], &[["\x1b\n".to_owned(), "x".to_owned()]]).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "A         B\n\\u{1b}\\n  x\n");
    }

    #[test]
    fn a_failure_of_standard_output_is_named_once() {
        let full = mark(mark(io::ErrorKind::StorageFull.into()));
        assert_eq!(full.to_string(), "cannot write to standard output: no storage space");
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        assert!(is_reader_gone(&mark(io::ErrorKind::BrokenPipe.into()).into()));
    }
}
