//! The rows of a small log. Each trial creates one, and appends the case's records one at a time.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::Serialize;
use thalweg::{Engine, PartitionConfig};

use super::c;
use super::calls::check;
use super::case::{Case, Missing, timed};
use super::commands::{command, not_started, output};
use super::rust::RUST;
use super::store::{Api, Append};
use crate::Result;
use crate::load::{histogram, note};
use crate::meter::{Traffic, used_bytes};
use crate::partitions::partition_name;

/// What a trial reports, in nanoseconds or bytes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Metric {
    /// Until the first record is durable.
    Create,
    /// The bytes written until then.
    Written,
    /// Of the later appends.
    P99,
    Close,
    /// The space of the closed log.
    Disk,
    /// Until one more record is durable.
    Reopen,
    /// The same right after the writer of the first record was killed.
    Restart,
    /// As `Restart`, after a pause in which the kernel releases the dead writer's ring and lock.
    Recover,
    /// Printing the last ten records.
    Tail,
}

fn written_since(before: Option<Traffic>) -> Result<f64> {
    let traffic = before.and_then(Traffic::since);
    Ok(traffic.ok_or_else(|| Missing("this file system does not count writes".into()))?.written_bytes as f64)
}

/// Opens the log, appends `records` and closes it.
fn run_calls(api: Api, case: &Case<'_>, records: Range<u64>, metric: Metric) -> Result<f64> {
    let (before, first) = (Traffic::total(), records.start);
    let (mut store, first_ns) = timed(|| {
        let mut store = (api.open)(case, &case.scratch("out"))?;
        store.append(Append::One, case, first..first + 1).map(|()| store)
    })?;
    let (written, mut times) = (written_since(before), histogram());
    for nth in records.skip(1) {
        let begin = Instant::now();
        store.append(Append::One, case, nth..nth + 1)?;
        note(&mut times, begin.elapsed());
    }
    let ((), close_ns) = timed(|| store.close())?;
    match metric {
        Metric::Written => written,
        Metric::P99 => Ok(times.value_at_quantile(0.99) as f64),
        Metric::Close => Ok(close_ns),
        _ => Ok(first_ns),
    }
}

/// Starts a command that appends the record `nth`, prints its offset, and runs until its input is closed.
fn start_writer(api: Api, case: &Case<'_>, nth: u64) -> Result<Child> {
    let value = str::from_utf8(case.value(nth))?;
    let (line, input) = match api.is_sqlite {
        false => ("{thalweg} log append p0 --create --data-dir={out}", format!("{value}\n")),
        true => {
            let settings = "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL";
            let table = "CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, timestamp, value)";
            let insert = format!("INSERT INTO log VALUES ({nth}, 0, CAST('{value}' AS BLOB))");
            ("sqlite3 -bail -init /dev/null {out}", format!("{settings}; {table}; {insert}; SELECT {nth};\n"))
        }
    };
    let mut command = command(case, line, 0)?;
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().map_err(|error| not_started(&command, error))?;
    child.stdin.as_mut().ok_or("the writer has no input")?.write_all(input.as_bytes())?;
    Ok(child)
}

fn kill_writer(api: Api, case: &Case<'_>) -> Result<()> {
    let mut child = start_writer(api, case, 0)?;
    let mut lines = BufReader::new(child.stdout.as_mut().ok_or("the writer has no output")?).lines();
    let has_appended = lines.any(|line| line.is_ok_and(|line| line == "0"));
    let status = child.kill().and_then(|()| child.wait())?;
    if has_appended { Ok(()) } else { Err(format!("the writer failed with {status}").into()) }
}

/// As [`run_calls`] for one record. A command's costs include its start and its close.
fn run_command(api: Api, case: &Case<'_>, records: Range<u64>, metric: Metric) -> Result<f64> {
    // The kernel adds a child's traffic to its parent's.
    let before = Traffic::total();
    let (ended, ns) = timed(|| Ok(start_writer(api, case, records.start)?.wait_with_output()?))?;
    if !ended.status.success() {
        return Err(format!("the writer failed with {}", ended.status).into());
    }
    if metric == Metric::Written { written_since(before) } else { Ok(ns) }
}

fn tail(api: Api, case: &Case<'_>, end: u64) -> Result<f64> {
    const QUERY: &str = "SELECT '' || value FROM (SELECT * FROM log ORDER BY id DESC LIMIT 10) ORDER BY id";
    let ours = "{thalweg} log tail p0 --data-dir={out}";
    let mut command = command(case, if api.is_sqlite { "sqlite3 -init /dev/null {out}" } else { ours }, 0)?;
    let (printed, ns) = timed(|| output(command.args(api.is_sqlite.then_some(QUERY))))?;
    if printed == case.lines(end.saturating_sub(10)..end) { Ok(ns) } else { Err("got wrong records".into()) }
}

/// Measures the API's calls, or its command. The calls also write the log that a command reopens.
pub(super) fn measure(api: Api, case: &Case<'_>, metric: Metric, is_command: bool) -> Result<f64> {
    let (run, mut records) = (if is_command { run_command } else { run_calls }, 0..case.records);
    let case = &Case::new(case.bench, case.layout, case.records + 1, case.value_bytes);
    match metric {
        Metric::Reopen | Metric::Tail => run_calls(api, case, records.clone(), metric).map(drop)?,
        Metric::Restart => kill_writer(api, case)?,
        Metric::Recover => kill_writer(api, case).map(|()| sleep(Duration::from_millis(200)))?,
        _ => {}
    }
    if let Metric::Reopen | Metric::Restart | Metric::Recover = metric {
        records = records.end..records.end + 1;
    }
    let figure = match metric {
        Metric::Tail => tail(api, case, records.end)?,
        Metric::Disk => {
            run(api, case, records.clone(), metric).map(|_| used_bytes(&case.scratch("")))? as f64
        }
        _ => run(api, case, records.clone(), metric)?,
    };
    check(api, case, &case.scratch("out"), 0..records.end).map(|()| figure)
}

/// Records that are appended a millisecond apart without waiting, and then flushed.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Paced {
    pub linger_us: u32,
    /// Whether the figure is the time of the flush, instead of the bytes written.
    pub times_flush: bool,
}

impl Paced {
    /// `append_and_flush` gets the values at their pace.
    fn measure<'a>(
        self,
        case: &'a Case<'_>,
        append_and_flush: impl FnOnce(&mut dyn Iterator<Item = &'a [u8]>) -> Result<()>,
    ) -> Result<f64> {
        let (before, mut last) = (Traffic::total(), Instant::now());
        append_and_flush(&mut (0..case.records).map(|nth| {
            sleep(Duration::from_millis(1));
            last = Instant::now();
            case.value(nth)
        }))?;
        if self.times_flush { Ok(last.elapsed().as_nanos() as f64) } else { written_since(before) }
    }

    /// With dropped tickets.
    pub(super) fn in_rust(self, case: &Case<'_>) -> Result<f64> {
        let mut config = case.config(&case.scratch("out"));
        config.group.linger_us = self.linger_us;
        let engine = Engine::open(config)?;
        let log = engine.create(&partition_name(0), PartitionConfig::default())?;
        let figure = self.measure(case, |values| {
            values.for_each(|value| drop(log.append(value)));
            Ok(log.flush().wait().map(drop)?)
        })?;
        engine.close()?;
        check(RUST, case, &case.scratch("out"), 0..case.records).map(|()| figure)
    }

    /// Through an appender.
    pub(super) fn in_c(self, case: &Case<'_>) -> Result<f64> {
        let log = c::open(case, &case.scratch("out"), &format!("group.linger_us={}", self.linger_us))?;
        let figure = self.measure(case, |values| Ok(log.stream(values)?))?;
        log.close()?;
        check(RUST, case, &case.scratch("out"), 0..case.records).map(|()| figure)
    }

    pub(super) fn in_file(self, case: &Case<'_>) -> Result<f64> {
        let mut file = File::create(case.scratch("out"))?;
        self.measure(case, |values| {
            for value in values {
                file.write_all(value)?;
            }
            Ok(file.sync_data()?)
        })
    }
}
