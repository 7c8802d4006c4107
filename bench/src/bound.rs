//! Startup after a crash with the largest WAL that `wal.recovery_target_ms` allows.
//!
//! The engine measures the replay speed when it creates a directory, and limits the WAL to what it can
//! replay within the target. A child process fills that WAL faster than it is sealed, and is killed.

use std::time::Duration;

use thalweg::superblock::{SUPERBLOCK_NAME, Superblock};
use thalweg::{Config, Engine};

use crate::Result;
use crate::bench::Bench;
use crate::crash::{Until, crash, filler, reopen};
use crate::result::{Report, Target, Unit};

/// A ring at its limit has two files that are not full: the active one and a spare.
const NOT_FULL: u64 = 2;

/// The lowest allowed rate of sealing, so that the WAL fills up.
const BACKGROUND_BYTES_PER_S: u64 = 1 << 20;
const CACHE_BYTES: u64 = 8 << 20;
/// The files a ring has at least and at most.
const FILES_MIN: u64 = 3;
const FILES_MAX: u64 = 64;

/// The recovery target of a quick run: the time to fill the WAL grows with it.
const TARGET_QUICK_MS: u32 = 200;

/// How much longer than its target an opening may take.
const OVER_MAX: f64 = 1.2;

/// One opening.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    /// Time that [`Engine::open`] took.
    pub open: Duration,
    /// The configured recovery target.
    pub target: Duration,
    /// Bytes it read from the WAL.
    pub wal_bytes: u64,
    /// Bytes that the measured speed reads in the target.
    pub allowed_bytes: u64,
}

/// Runs each trial in a new directory: fills the WAL, kills the writer, and times the startup.
///
/// # Errors
/// If the engine or the operating system fails.
pub fn measure(bench: &Bench<'_>) -> Result<Vec<Bound>> {
    let mut config = bench.config_with_little_cache("bound", CACHE_BYTES);
    config.segment.background_bytes_per_s = BACKGROUND_BYTES_PER_S;
    if bench.effort.quick {
        config.wal.recovery_target_ms = config.wal.recovery_target_ms.min(TARGET_QUICK_MS);
    }
    let mut bounds = Vec::new();
    for _ in bench.rounds("crash recovery with the largest allowed WAL") {
        Engine::open(config.clone())?.close()?;
        let allowed_bytes = allowed(&config)?;
        let files = (allowed_bytes / config.wal.file_bytes).clamp(FILES_MIN, FILES_MAX);
        let full = (files - NOT_FULL) * config.wal.file_bytes;
        crash(&config, &mut filler(&config)?, Until::Unsealed(full))?;
        let (open, wal_bytes) = reopen(&config)?;
        let target = Duration::from_millis(config.wal.recovery_target_ms.into());
        bounds.push(Bound { open, target, wal_bytes, allowed_bytes });
        bench.clear("bound")?;
    }
    Ok(bounds)
}

/// The bytes that the superblock's replay speed allows within the target.
fn allowed(config: &Config) -> Result<u64> {
    let bytes = std::fs::read(config.data_dir.join(SUPERBLOCK_NAME))?;
    let made = Superblock::decode(bytes.get(..SUPERBLOCK_BYTES).ok_or("the superblock is truncated")?)?;
    Ok((made.replay_speed as f64 * f64::from(config.wal.recovery_target_ms) / 1000.0) as u64)
}

/// Bytes of an encoded superblock.
const SUPERBLOCK_BYTES: usize = 64;

/// Adds what was measured.
pub(crate) fn tell(report: &mut Report, bounds: &[Bound]) {
    let of = |figure: fn(&Bound) -> f64| bounds.iter().map(figure).collect::<Vec<_>>();
    let target_ms = bounds.first().map_or(0, |bound| bound.target.as_millis());
    let what = format!("crash recovery time with the largest allowed WAL / target of {target_ms} ms");
    let over = of(|bound| bound.open.as_secs_f64() / bound.target.as_secs_f64());
    report.row("recover.target", &what, Unit::Ratio, Target::AtMost(OVER_MAX), &over);
    let what = "WAL bytes replayed in that recovery / bytes that the recovery target allows";
    let filled = of(|bound| bound.wal_bytes as f64 / bound.allowed_bytes as f64);
    report.figure("recover.target.wal", what, Unit::RateRatio, &filled);
}
