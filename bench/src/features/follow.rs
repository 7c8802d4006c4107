//! Readers in other processes that follow a writer in this one.
//!
//! A follower prints each value, so that one method serves every interface and `tail -f`. A latency therefore
//! includes a pipe.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use thalweg::{Engine, Offset, Partition, ReadFrom, SharedReader};
use thalweg_c::round_trip::CReader;

use super::case::{Case, Expected, WAIT_MAX, lines};
use super::commands::{command, not_started};
use crate::bench::quiet;
use crate::load::{histogram, note};
use crate::partitions::partition_name;
use crate::result::median;
use crate::{Result, scan};

/// The pause before each append, in which the followers go back to sleep.
const PAUSE: Duration = Duration::from_micros(500);

/// Runs in a follower's process: checks each record from the offset `from` on, and prints every `step`th.
///
/// # Errors
/// If the log fails, a record is wrong, or the output is closed.
pub fn follow(dir: &Path, is_c: bool, from: u64, step: u64) -> Result<()> {
    let (mut expected, mut out) = (None, io::stdout().lock());
    let mut print = |offset: u64, value: Option<&[u8]>| {
        let text = value.unwrap_or_default();
        expected.get_or_insert_with(|| Expected::new(from..u64::MAX, text.len())).see(offset, value)?;
        if (offset - from).is_multiple_of(step) {
            out.write_all(&[text, b"\n"].concat())?;
        }
        Result::Ok(())
    };
    if is_c {
        let mut reader = CReader::follow(dir, &partition_name(0), from)?;
        while let Some((offset, value)) = reader.next_record()? {
            print(offset, value)?;
        }
        return Ok(());
    }
    for batch in SharedReader::open(dir, &partition_name(0), ReadFrom::Offset(Offset(from)))? {
        for record in batch?.records() {
            let record = record?;
            print(record.offset.0, record.value())?;
        }
    }
    Ok(())
}

/// What the followers follow. It starts with the input.
pub(super) enum Writer {
    Log {
        partition: Partition,
        _engine: Box<Engine>,
    },
    /// It does not sync, because `tail` does not wait for that.
    File(File),
}

/// An open log with the input, whose background work has paused.
fn written(case: &Case<'_>) -> Result<Engine> {
    let engine = case.write_log(&case.path("log"))?;
    quiet(&engine).map(|()| engine)
}

impl Writer {
    fn of(engine: Engine) -> Result<Writer> {
        Ok(Writer::Log { partition: engine.partition(&partition_name(0))?, _engine: Box::new(engine) })
    }

    pub(super) fn log(case: &Case<'_>) -> Result<Writer> {
        Writer::of(written(case)?)
    }

    pub(super) fn shared_log(case: &Case<'_>) -> Result<Writer> {
        let engine = written(case)?;
        engine.share_tail(0)?;
        Writer::of(engine)
    }

    pub(super) fn file(case: &Case<'_>) -> Result<Writer> {
        Ok(Writer::File(File::options().append(true).open(case.text()?)?))
    }

    /// Appends the record `nth` after a pause. Returns the time of the append itself.
    fn append(&self, case: &Case<'_>, nth: u64) -> Result<Duration> {
        let line = lines(nth..nth + 1, case.value_bytes);
        sleep(PAUSE);
        let begin = Instant::now();
        match self {
            Writer::Log { partition, .. } => {
                partition.append_blocking(&line[..case.value_bytes]).map(drop)?
            }
            Writer::File(file) => (&*file).write_all(&line)?,
        }
        Ok(begin.elapsed())
    }
}

/// A process that starts by printing the input's last value. It is killed when this is dropped.
struct Follower {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Follower {
    fn start(mut command: Command) -> Result<Follower> {
        let mut child = command.stdout(Stdio::piped()).spawn().map_err(|it| not_started(&command, it))?;
        let output = BufReader::new(child.stdout.take().ok_or("the follower has no output")?);
        Ok(Follower { child, output })
    }

    /// Waits until it has printed the record `nth`.
    fn expect(&mut self, case: &Case<'_>, nth: u64) -> Result<()> {
        let (mut line, timeout) = (Vec::new(), Timespec::try_from(WAIT_MAX)?);
        let mut pipe = [PollFd::new(self.output.get_ref(), PollFlags::IN)];
        if !self.output.buffer().is_empty() || poll(&mut pipe, Some(&timeout))? > 0 {
            self.output.read_until(b'\n', &mut line)?;
        }
        if line != lines(nth..nth + 1, case.value_bytes) {
            return Err(format!("the follower did not print the record at offset {nth}").into());
        }
        Ok(())
    }

    /// The CPU time of its present threads.
    fn cpu_ns(&self) -> Result<u64> {
        let of_thread = |thread: fs::DirEntry| {
            fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').next()?.parse::<u64>().ok()
        };
        Ok(fs::read_dir(format!("/proc/{}/task", self.child.id()))?.flatten().filter_map(of_thread).sum())
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        // It may have exited.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// The median nanoseconds from an acknowledgement until the follower has printed the record.
pub(super) fn latency(case: &Case<'_>, writer: &Writer, follower: Command) -> Result<f64> {
    let mut follower = Follower::start(follower)?;
    follower.expect(case, case.records - 1)?;
    let (begin, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || begin.elapsed() < case.bench.time() {
        let nth = case.records + times.len() as u64;
        writer.append(case, nth)?;
        let acknowledged = Instant::now();
        follower.expect(case, nth)?;
        times.push(acknowledged.elapsed().as_nanos() as f64);
    }
    Ok(median(&times))
}

/// The percentage of a core that a follower uses while nothing is appended.
pub(super) fn idle(case: &Case<'_>, writer: &Writer, follower: Command) -> Result<f64> {
    let mut follower = Follower::start(follower)?;
    follower.expect(case, case.records - 1)?;
    sleep(case.bench.time());
    let (before_ns, begin) = (follower.cpu_ns()?, Instant::now());
    sleep(2 * case.bench.time());
    let percent =
        100.0 * follower.cpu_ns()?.saturating_sub(before_ns) as f64 / begin.elapsed().as_nanos() as f64;
    writer.append(case, case.records)?;
    follower.expect(case, case.records).map(|()| percent)
}

/// The appends of which a p99 is taken.
fn appends(case: &Case<'_>) -> u64 {
    (2.0 * case.bench.effort.seconds / PAUSE.as_secs_f64()).ceil() as u64
}

fn p99(case: &Case<'_>, writer: &Writer) -> Result<f64> {
    let mut times = histogram();
    for nth in case.records..case.records + appends(case) {
        note(&mut times, writer.append(case, nth)?);
    }
    Ok(times.value_at_quantile(0.99) as f64)
}

/// The writer's p99 in nanoseconds. The followers print only the last record.
pub(super) fn writer_p99(case: &Case<'_>, followers: usize) -> Result<f64> {
    let (writer, last) = (Writer::log(case)?, case.records - 1);
    let line = format!("{{thalweg}} bench follow {{log}} {{at}} --step={}", appends(case));
    let start = |_| Follower::start(command(case, &line, last)?);
    let mut followers = (0..followers).map(start).collect::<Result<Vec<_>>>()?;
    followers.iter_mut().try_for_each(|it| it.expect(case, last))?;
    let p99 = p99(case, &writer)?;
    followers.iter_mut().try_for_each(|it| it.expect(case, last + appends(case))).map(|()| p99)
}

/// The same during one backup after another.
pub(super) fn writer_p99_during_backups(case: &Case<'_>) -> Result<f64> {
    let (engine, target) = (written(case)?, case.scratch("backup"));
    let (log, writer) = (engine.log().clone(), Writer::of(engine)?);
    let back_up = |_: &_| Ok(log.backup(&target).wait()?.copied_bytes);
    Ok(scan::repeat_during(back_up, || p99(case, &writer))?.0)
}
