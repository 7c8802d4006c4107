//! Reading a large partition from disk, compared with the device's sequential read of the same files.
//!
//! The baseline uses direct I/O through io_uring, with one and with four requests of 1 MiB in flight. The
//! faster of the two counts.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use thalweg::{Config, Engine, PartitionConfig};
use thalweg_io::{AlignedBuf, BLOCK, CommitStrategy, FileId, OpenMode, Reactor, UringBackend};

use crate::bench::Bench;
use crate::result::{Target, Unit};
use crate::scan::{self, BACKLOG_BYTES, BACKLOG_BYTES_QUICK};
use crate::{Result, load};

/// Bytes of one request to the device.
const REQUEST_BYTES: usize = 1 << 20;
/// The size of the tail cache while reading, which is too small to matter.
const CACHE_BYTES: u64 = 8 << 20;
const NAME: &str = "cold";

/// Runs the benchmark.
///
/// # Errors
/// If the engine or the operating system fails.
pub fn run(bench: &Bench<'_>) -> Result<()> {
    (bench.progress)("reading one partition from its start");
    let bytes = bench.if_quick(BACKLOG_BYTES_QUICK, BACKLOG_BYTES);
    let options = Options { rounds: bench.effort.rounds, bytes, ..Options::default() };
    let config = Config { shards: None, ..bench.config(NAME) };
    let measured = measure(&config, &bench.config_with_little_cache(NAME, CACHE_BYTES), &options)?;
    bench.clear(NAME)?;
    let of = |value: fn(&Round) -> f64| measured.iter().map(value).collect::<Vec<f64>>();
    let mut report = bench.report.borrow_mut();
    let what = "cold sequential read of one partition / device baseline";
    report.row("read.cold", what, Unit::Ratio, Target::AtLeast(0.9), &of(Round::ratio));
    report.figure("read.cold.speed", "cold sequential read", Unit::BytesPerS, &of(|round| round.log));
    let what = "device baseline: sequential read of the same files, 1 request of 1 MiB in flight";
    report.figure("read.device.1", what, Unit::BytesPerS, &of(|round| round.device_one));
    let what = "device baseline: sequential read of the same files, 4 requests of 1 MiB in flight";
    report.figure("read.device.4", what, Unit::BytesPerS, &of(|round| round.device_four));
    Ok(())
}

/// What is read, and how often.
#[derive(Clone, Debug)]
pub struct Options {
    /// Rounds; at least 1.
    pub rounds: usize,
    /// Bytes of records in the partition.
    pub bytes: u64,
    /// Bytes of a record's value.
    pub record_bytes: usize,
    /// Records an append carries.
    pub batch_records: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options { rounds: 5, bytes: 1 << 30, record_bytes: 1024, batch_records: 64 }
    }
}

/// Speeds of one round, bytes of files per second.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    /// The device with one request in flight.
    pub device_one: f64,
    /// The device with four.
    pub device_four: f64,
    /// One reader of the log, every batch checked.
    pub log: f64,
}

impl Round {
    /// The log against the better of the two device speeds.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        self.log / self.device_one.max(self.device_four)
    }
}

/// Fills a log with `config`, and reads it with `reading`. Both must have one shard and the same directory,
/// which must be empty.
///
/// # Errors
/// If the engine or the operating system fails.
pub fn measure(config: &Config, reading: &Config, options: &Options) -> Result<Vec<Round>> {
    let engine = Engine::open(config.clone())?;
    let Options { bytes, record_bytes, batch_records, .. } = *options;
    load::fill(&engine.create(NAME, PartitionConfig::default())?, bytes, record_bytes, batch_records)?;
    engine.close()?;
    let records = bytes.div_ceil(record_bytes as u64).next_multiple_of(batch_records as u64);
    let mut rounds = Vec::new();
    for _ in 0..options.rounds.max(1) {
        let (device_one, device_four, _) = device_speeds(&config.data_dir)?;
        let engine = Engine::open(reading.clone())?;
        let log = speed(scan::once(&[engine.partition(NAME)?], records)?);
        engine.close()?;
        rounds.push(Round { device_one, device_four, log });
    }
    Ok(rounds)
}

fn speed((took, bytes): (Duration, u64)) -> f64 {
    bytes as f64 / took.as_secs_f64()
}

/// The device's bytes per second with one and with four requests in flight, and the bytes of the files.
pub(crate) fn device_speeds(dir: &Path) -> Result<(f64, f64, u64)> {
    let one = read_device(dir, 1)?;
    Ok((speed(one), speed(read_device(dir, 4)?), one.1))
}

/// Reads every file of the first shard, in order of their names, with `depth` requests in flight.
/// Returns the time it took and the bytes read.
///
/// # Errors
/// If a system call fails.
pub fn read_device(dir: &Path, depth: usize) -> Result<(Duration, u64)> {
    let reactor = Reactor::new(UringBackend::open(dir, CommitStrategy::Dsync)?);
    let mut pieces = VecDeque::new();
    let shard = PathBuf::from("shard-0");
    for entry in reactor.block_on(reactor.list(&shard))? {
        if !entry.name.ends_with(".log") {
            continue;
        }
        let opened = reactor.block_on(reactor.open(shard.join(&entry.name), OpenMode::Read))?;
        let (file, len): (FileId, u64) = opened;
        pieces.extend((0..len).step_by(REQUEST_BYTES).map(|at| (file, at, len - at)));
    }
    let mut buffers: Vec<_> = (0..depth).map(|_| touched()).collect();
    let mut flying = VecDeque::new();
    let mut bytes = 0;
    let start = Instant::now();
    loop {
        while let Some(buf) = buffers.pop() {
            let Some((file, at, left)) = pieces.pop_front() else { break };
            // The last piece of a file is read with a smaller buffer.
            let buf =
                if left < buf.len() as u64 { AlignedBuf::zeroed(left as usize / BLOCK * BLOCK) } else { buf };
            let mut read = Box::pin(reactor.read(file, at, buf));
            // The first poll submits the read.
            reactor.block_on(std::future::poll_fn(|context| {
                let _ = read.as_mut().poll(context);
                std::task::Poll::Ready(())
            }));
            flying.push_back(read);
        }
        let Some(first) = flying.pop_front() else { break };
        let (buf, read) = reactor.block_on(first);
        bytes += read? as u64;
        buffers.push(if buf.len() == REQUEST_BYTES { buf } else { touched() });
    }
    Ok((start.elapsed(), bytes))
}

/// A buffer whose pages are already faulted in.
fn touched() -> AlignedBuf {
    let mut buf = AlignedBuf::zeroed(REQUEST_BYTES);
    buf.fill(1);
    buf
}
