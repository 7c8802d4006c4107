//! Thalweg alone: disk use and reopening after a long log was compacted below a snapshot.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::reopen;
use super::run::MIB;
use super::setup::{Kind, NAME, Setup};
use super::store::Store;
use crate::Result;
use crate::bench::Bench;
use crate::meter::used_bytes;
use crate::result::{Target, Unit};

/// How often disk use is sampled.
const SAMPLE: Duration = Duration::from_millis(50);
/// Maintenance is done when disk use is constant for so long: three times `segment.check_interval_ms`.
const CONSTANT: Duration = Duration::from_secs(3);
const CONSTANT_QUICK: Duration = Duration::from_millis(100);
/// The wait for that ends after this many times as long.
const WAITS_MAX: u32 = 10;

pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let (entries, what) = bench.if_quick((10_000, "10,000 entries"), (1_000_000, "a million entries"));
    (bench.progress)(&format!("Raft: saving and compacting {what}"));
    std::fs::create_dir(bench.dir.join(NAME))?;
    let setup = Setup::new(bench, Kind::Thalweg, 1);
    let store = Store::open(&setup.config, setup.groups)?;
    store.fill(entries)?;
    let before = used_bytes(&setup.config.data_dir);
    store.compact()?;
    let after = settled_bytes(&setup.config.data_dir, bench.if_quick(CONSTANT_QUICK, CONSTANT));
    store.close()?;
    let mut seconds = Vec::new();
    for _ in bench.rounds("Raft: reopening after a compaction") {
        seconds.push(reopen::measure(&setup, entries)?.seconds);
    }
    let mut report = bench.report.borrow_mut();
    let label = format!("{what}, snapshot and compaction: time to reopen");
    report.row("raft.compacted.reopen", &label, Unit::S, Target::AtMost(1.0), &seconds);
    for (when, bytes) in [("before", before), ("after", after)] {
        let label = format!("{what}: MiB on disk {when} the compaction");
        report.figure(&format!("raft.compacted.disk.{when}"), &label, Unit::Count, &[bytes as f64 / MIB]);
    }
    bench.clear(NAME)
}

/// The disk use of `dir` once it has not changed for `constant`, or when the wait reaches its bound.
fn settled_bytes(dir: &Path, constant: Duration) -> u64 {
    let start = Instant::now();
    let (mut bytes, mut changed) = (used_bytes(dir), start);
    while changed.elapsed() < constant && start.elapsed() < constant * WAITS_MAX {
        thread::sleep(SAMPLE);
        let now = used_bytes(dir);
        if now != bytes {
            (bytes, changed) = (now, Instant::now());
        }
    }
    bytes
}
