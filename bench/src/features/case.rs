//! The input of a trial, and the check of the records that a trial got.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;
use thalweg::{Batch, Bytes, Config, Engine, IoPolicy, PartitionConfig, Record};

use crate::bench::{Bench, await_regrouping, counted, quiet};
use crate::load::{self, Waiting};
use crate::{Result, partitions};

/// A value begins with its number in this many hexadecimal digits.
pub(super) const TAG_BYTES: usize = 8;
/// The first record's timestamp. Each later record is a millisecond younger.
const FIRST_TIMESTAMP_MS: i64 = 1_700_000_000_000;
/// The longest wait for background work or for another process.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
/// A keyed input has each key this often.
pub(super) const KEY_REPEATS: u64 = 10;
/// Leaves room for the records' framing in the default batch limit.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// This machine or build lacks something that a row needs.
#[derive(Debug)]
pub(super) struct Missing(pub String);

impl std::fmt::Display for Missing {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Missing {}

/// How an input is written. Record `n` goes to partition `n % partitions`.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    /// Rows with the same name share their input. Without a name, each trial has its own, and may change it.
    pub name: Option<&'static str>,
    pub partitions: u64,
    /// Records in each append. Many appends are in flight, so the engine merges small ones.
    pub batch: u64,
    pub is_sealed: bool,
    pub is_keyed: bool,
    pub is_compressed: bool,
    /// In place of the run's size.
    pub value_bytes: Option<usize>,
}

/// One size of one row's input.
#[derive(Clone)]
pub(super) struct Case<'a> {
    pub bench: &'a Bench<'a>,
    pub layout: Layout,
    pub records: u64,
    pub value_bytes: usize,
    /// Whether each value is its number and a constant padding.
    pub is_padded: bool,
    /// Each value and a newline.
    lines: Bytes,
}

impl<'a> Case<'a> {
    pub(super) fn new(bench: &'a Bench<'a>, layout: Layout, records: u64, value_bytes: usize) -> Case<'a> {
        let value_bytes = layout.value_bytes.unwrap_or(value_bytes);
        let layout = Layout { partitions: layout.partitions.min(records), ..layout };
        Case {
            bench,
            layout,
            records,
            value_bytes,
            is_padded: true,
            lines: lines(0..records, value_bytes).into(),
        }
    }

    /// Each value is its number and the next bytes of `stream`, which repeats.
    pub(super) fn of_stream(
        bench: &'a Bench<'a>,
        layout: Layout,
        records: u64,
        value_bytes: usize,
        stream: &[u8],
    ) -> Case<'a> {
        let mut lines = Vec::new();
        for (nth, bytes) in (0..records).zip(stream.chunks_exact(value_bytes - TAG_BYTES).cycle()) {
            [&tag(nth), bytes, b"\n"].into_iter().for_each(|part| lines.extend_from_slice(part));
        }
        Case { bench, layout, records, value_bytes, is_padded: false, lines: lines.into() }
    }

    /// The bytes of all values.
    pub(super) fn bytes(&self) -> f64 {
        self.records as f64 * self.value_bytes as f64
    }

    pub(super) fn lines(&self, range: Range<u64>) -> &[u8] {
        let at = |nth: u64| nth as usize * (self.value_bytes + 1);
        &self.lines[at(range.start)..at(range.end)]
    }

    pub(super) fn value(&self, nth: u64) -> &[u8] {
        &self.lines(nth..nth + 1)[..self.value_bytes]
    }

    pub(super) fn shared_value(&self, nth: u64) -> Bytes {
        self.lines.slice_ref(self.value(nth))
    }

    /// `records`, or as many as fit into one append.
    pub(super) fn fitting(&self, records: u64) -> u64 {
        records.min((BATCH_BYTES_MAX / self.value_bytes) as u64).max(1)
    }

    /// A path in the folder that is emptied before each trial.
    pub(super) fn scratch(&self, name: &str) -> PathBuf {
        self.bench.dir.join("scratch").join(name)
    }

    /// Where the input is in the form `kind`, once it is written.
    pub(super) fn path(&self, kind: &str) -> PathBuf {
        let shared = |name| self.bench.dir.join(format!("{name}-{}.{kind}", self.records));
        self.layout.name.map_or_else(|| self.scratch(kind), shared)
    }

    /// The same, after `write` has made the input if it did not exist.
    pub(super) fn input(&self, kind: &str, write: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let path = self.path(kind);
        if !path.exists() {
            write(&path)?;
        }
        Ok(path)
    }

    pub(super) fn config(&self, dir: &Path) -> Config {
        self.bench.config.clone().with_data_dir(dir)
    }

    pub(super) fn partition_config(&self) -> PartitionConfig {
        PartitionConfig::default().with_compress(self.layout.is_compressed)
    }

    /// A new log, whose partition keeps its settings when an interface opens it.
    pub(super) fn empty_log(&self) -> Result<PathBuf> {
        let engine = Engine::open(self.config(&self.scratch("out")))?;
        partitions::create(&engine, 1, self.partition_config())?;
        Ok(engine.close().map(|()| self.scratch("out"))?)
    }

    /// The run's settings that differ from the defaults, for the interfaces that take them by name.
    pub(super) fn settings(&self) -> Result<Vec<(String, Value)>> {
        let flatten = |config: Config| thalweg_c::settings::flatten(&config).map_err(|it| it.message);
        let (mut given, defaults) = (flatten(self.config(Path::new("")))?, flatten(Config::new(""))?);
        given.retain(|setting| !defaults.contains(setting));
        Ok(given)
    }

    /// The input as a closed log.
    pub(super) fn log(&self) -> Result<PathBuf> {
        self.input("log", |dir| {
            let engine = self.write_log(dir)?;
            if self.layout.name.is_some() {
                quiet(&engine)?;
            }
            engine.close()?;
            if self.layout.is_sealed { self.seal(dir) } else { Ok(()) }
        })
    }

    /// Writes the input to a new log, which stays open.
    pub(super) fn write_log(&self, dir: &Path) -> Result<Engine> {
        const IN_FLIGHT: usize = 4096;
        let engine = Engine::open(self.config(dir))?;
        let all = partitions::create(&engine, self.layout.partitions as usize, self.partition_config())?;
        let record = |nth: u64| {
            let mut record = Record::new(self.shared_value(nth));
            let key = || Bytes::copy_from_slice(&tag(nth % (self.records / KEY_REPEATS)));
            (record.key, record.timestamp_ms) = (self.layout.is_keyed.then(key), Some(timestamp_ms(nth)));
            record
        };
        let count = self.fitting(self.layout.batch);
        let append = |nth: usize, _| {
            let first = Some(nth as u64 * count).filter(|first| *first < self.records)?;
            let batch = match count {
                1 => Batch::One(record(first)),
                _ => Batch::Many((first..self.records.min(first + count)).map(record).collect()),
            };
            Some(all[nth % all.len()].append(batch))
        };
        load::pipeline(IN_FLIGHT, Waiting::Park, append, |_, _| {})?;
        Ok(engine)
    }

    fn seal(&self, dir: &Path) -> Result<()> {
        let mut config = self.config(dir);
        (config.segment.seal_age_max_ms, config.segment.check_interval_ms) = (1, 1);
        config.io_policy = IoPolicy::Throughput;
        let engine = Engine::open(config)?;
        wait_until("sealing", || Ok(counted(&engine)?.unsealed_bytes == 0))?;
        await_regrouping(&engine, Duration::MAX)?;
        quiet(&engine)?;
        Ok(engine.close()?)
    }

    /// The input as a text file, with a value on each line.
    pub(super) fn text(&self) -> Result<PathBuf> {
        self.input("txt", |path| {
            fs::write(path, &self.lines)?;
            Ok(File::open(path)?.sync_all()?)
        })
    }

    /// The input as JSON Lines.
    pub(super) fn json(&self) -> Result<PathBuf> {
        self.input("jsonl", |path| {
            let mut out = BufWriter::new(File::create(path)?);
            for nth in 0..self.records {
                let (ms, value) = (timestamp_ms(nth), str::from_utf8(self.value(nth))?);
                let fields = format_args!(r#""offset":{nth},"timestamp":{ms},"key":null,"value":"{value}""#);
                writeln!(out, r#"{{{fields},"headers":[]}}"#)?;
            }
            Ok(out.into_inner()?.sync_all()?)
        })
    }
}

pub(super) fn timestamp_ms(nth: u64) -> i64 {
    FIRST_TIMESTAMP_MS + nth as i64
}

/// Faster than formatting, because every record that is read is compared with it.
#[inline]
fn tag(nth: u64) -> [u8; TAG_BYTES] {
    std::array::from_fn(|at| b"0123456789abcdef"[(nth >> (4 * (TAG_BYTES - 1 - at))) as usize & 15])
}

/// The values with these numbers, each followed by a newline.
pub(super) fn lines(range: Range<u64>, value_bytes: usize) -> Vec<u8> {
    let mut lines = Vec::new();
    for nth in range {
        lines.extend(tag(nth));
        lines.resize(lines.len() + value_bytes - TAG_BYTES, b'x');
        lines.push(b'\n');
    }
    lines
}

pub(super) fn wait_until(what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let begin = Instant::now();
    while !is_done()? {
        if begin.elapsed() > WAIT_MAX {
            return Err(format!("{what} did not end within {WAIT_MAX:?}").into());
        }
        std::thread::sleep(Duration::from_micros(500));
    }
    Ok(())
}

/// Runs `work`, and returns its result and the nanoseconds that it took.
pub(super) fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let begin = Instant::now();
    Ok((work()?, begin.elapsed().as_nanos() as f64))
}

/// The records that one read of a partition must return.
pub(super) struct Expected {
    /// The offsets that are still to come.
    pub offsets: Range<u64>,
    pub is_backward: bool,
    pub partition: u64,
    pub partitions: u64,
    pub value_bytes: usize,
}

impl Expected {
    /// For an input with one partition, oldest first.
    pub(super) fn new(offsets: Range<u64>, value_bytes: usize) -> Expected {
        Expected { offsets, is_backward: false, partition: 0, partitions: 1, value_bytes }
    }

    /// Checks the next record's offset, length and number.
    #[inline]
    pub(super) fn see(&mut self, offset: u64, value: Option<&[u8]>) -> Result<()> {
        let wanted = if self.is_backward { self.offsets.next_back() } else { self.offsets.next() };
        let (value, tag) = (value.unwrap_or_default(), tag(offset * self.partitions + self.partition));
        if wanted == Some(offset) && value.len() == self.value_bytes && value.starts_with(&tag) {
            return Ok(());
        }
        Err(format!("got a wrong record at offset {offset}; expected the offset {wanted:?}").into())
    }

    pub(super) fn finish(&self) -> Result<()> {
        match self.offsets.is_empty() {
            true => Ok(()),
            false => Err(format!("the records at the offsets {:?} are missing", self.offsets).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_missing_or_extra_record_fails_the_check() {
        let value = |nth| lines(nth..nth + 1, 9)[..9].to_vec();
        let read = |records: &[(u64, Vec<u8>)]| {
            let mut expected = Expected::new(26..28, 9);
            records.iter().try_for_each(|(offset, value)| expected.see(*offset, Some(value)))?;
            expected.finish()
        };
        assert_eq!(value(26), b"0000001ax");
        assert!(read(&[(26, value(26)), (27, value(27))]).is_ok());
        assert!(read(&[(26, value(26))]).is_err());
        assert!(read(&[(27, value(27)), (26, value(26))]).is_err());
        assert!(read(&[(26, value(26)), (27, value(26))]).is_err());
        assert!(read(&[(26, value(26)), (27, value(27)[..8].to_vec())]).is_err());
        assert!(read(&[(26, value(26)), (27, value(27)), (28, value(28))]).is_err());
    }
}
