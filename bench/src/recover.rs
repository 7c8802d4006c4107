//! Startup after a crash with a long WAL, compared with the device's sequential read of the same files,
//! and startup after a clean shutdown.
//!
//! The crashed log has one WAL file, which is not full and so is never sealed. Each trial therefore replays
//! the same bytes.

use std::process::Command;
use std::time::Duration;

use thalweg::{Config, Engine};

use crate::bench::Bench;
pub use crate::crash::load;
use crate::crash::{Until, crash, filler, reopen};
use crate::read::device_speeds;
use crate::result::{Target, Unit};
use crate::{Result, bound, scan};

/// The size of the tail cache, which does not affect startup.
const CACHE_BYTES: u64 = 8 << 20;
/// The size of the log that is opened after a clean shutdown.
const CLEAN_BYTES: u64 = 10 << 30;
const CLEAN_BYTES_QUICK: u64 = 256 << 20;
/// The size of the WAL that is replayed.
const WAL_BYTES: u64 = 1 << 30;
const WAL_BYTES_QUICK: u64 = 128 << 20;

/// Runs the benchmark. Its child process is this program's `bench fill-wal DIR`, which calls [`load()`].
///
/// # Errors
/// If the engine or the operating system fails.
pub fn run(bench: &Bench<'_>) -> Result<()> {
    (bench.progress)("startup after a crash");
    let wal_bytes = bench.if_quick(WAL_BYTES_QUICK, WAL_BYTES);
    let options = Options { rounds: bench.effort.rounds, ..Options::default() };
    let mut config = bench.config_with_little_cache("crashed", CACHE_BYTES);
    config.wal.file_bytes = wal_bytes;
    let rounds = measure(&config, filler(&config)?, &options)?;
    bench.clear("crashed")?;
    let bounds = bound::measure(bench)?;
    (bench.progress)("startup after a clean shutdown");
    let bytes = bench.if_quick(CLEAN_BYTES_QUICK, CLEAN_BYTES);
    let config = Config { shards: None, ..bench.config("clean") };
    let clean = measure_clean(&config, bytes, bench.effort.rounds)?;
    let clean: Vec<f64> = clean.iter().map(Duration::as_secs_f64).collect();
    bench.clear("clean")?;
    let mut report = bench.report.borrow_mut();
    let what =
        format!("crash recovery speed with {} MiB of WAL / sequential read of the device", wal_bytes >> 20);
    let ratios: Vec<f64> = rounds.iter().map(Round::ratio).collect();
    report.row("recover.crash", &what, Unit::Ratio, Target::AtLeast(0.7), &ratios);
    let what = format!("startup after a clean shutdown, {} MiB in segments", bytes >> 20);
    report.row("recover.clean", &what, Unit::S, Target::AtMost(1.0), &clean);
    let took: Vec<f64> = rounds.iter().map(|round| round.open.as_secs_f64()).collect();
    report.figure("recover.crash.time", "startup after a crash", Unit::S, &took);
    bound::tell(&mut report, &bounds);
    Ok(())
}

/// What is recovered, and how often.
#[derive(Clone, Debug)]
pub struct Options {
    /// Rounds; at least 1.
    pub rounds: usize,
    /// Bytes of a record's value.
    pub record_bytes: usize,
    /// Records an append carries.
    pub batch_records: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options { rounds: 5, record_bytes: 1024, batch_records: 16 }
    }
}

/// One opening.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    /// Time that [`Engine::open`] took.
    pub open: Duration,
    /// Bytes it read from the WAL, the spare file not counted.
    pub wal_bytes: u64,
    /// Bytes of all files that startup scans.
    pub file_bytes: u64,
    /// The device with one request of 1 MiB in flight, bytes/s.
    pub device_one: f64,
    /// The device with four, bytes/s.
    pub device_four: f64,
}

impl Round {
    /// The speed of recovery over all files, relative to the faster device baseline.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        self.file_bytes as f64 / self.open.as_secs_f64() / self.device_one.max(self.device_four)
    }
}

/// Measures with the settings of `config`, whose directory should be empty. `child` runs [`load()`] there,
/// on its standard input; it is killed when the WAL is full.
///
/// # Errors
/// If the engine or the operating system fails.
pub fn measure(config: &Config, mut child: Command, options: &Options) -> Result<Vec<Round>> {
    crash(config, &mut child, Until::File)?;
    let mut rounds = Vec::new();
    for _ in 0..options.rounds.max(1) {
        let (device_one, device_four, file_bytes) = device_speeds(&config.data_dir)?;
        let (open, wal_bytes) = reopen(config)?;
        rounds.push(Round { open, wal_bytes, file_bytes, device_one, device_four });
    }
    Ok(rounds)
}

/// Writes `bytes` of records to the empty directory of `config`, and then times `rounds` startups.
///
/// # Errors
/// If the engine fails.
pub fn measure_clean(config: &Config, bytes: u64, rounds: usize) -> Result<Vec<Duration>> {
    let engine = Engine::open(config.clone())?;
    scan::backlog(&engine, "filled", bytes)?;
    engine.close()?;
    (0..rounds.max(1)).map(|_| reopen(config).map(|(took, _)| took)).collect()
}
