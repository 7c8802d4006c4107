//! What a backup that copies costs the appends.

use std::path::Path;
use std::slice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::{BackupError, Log, PartitionConfig, Retention};

use crate::append::us;
use crate::bench::Bench;
use crate::catch_up::INGEST_MB_PER_S;
use crate::load::RECORD_BYTES;
use crate::meter::space_limit;
use crate::result::{Target, Unit, over};
use crate::scan::{self, BACKLOG_BYTES, BACKLOG_BYTES_QUICK, Trials};
use crate::suite::Folder;
use crate::{Result, clock};

const NAME: &str = "backup";
/// Another file system, so that nothing is linked. It is fast, so only the scheduler slows the backup.
const TARGET: &str = "/dev/shm";

pub(crate) fn run(bench: &Bench<'_>) -> Result<()> {
    let target = Folder::below(Path::new(TARGET))?;
    let bytes = bench.if_quick(BACKLOG_BYTES_QUICK, BACKLOG_BYTES / 4).min(space_limit(target.path())? / 2);
    (bench.progress)("writing the log");
    let engine = bench.engine(NAME, |_| {})?;
    scan::backlog(&engine, "backlog", bytes)?;
    let retention = Retention { bytes_max: Some(bytes), ..Retention::default() };
    let ingest = engine.create("ingest", PartitionConfig { retention, ..PartitionConfig::default() })?;
    let (log, path) = (&*engine, target.path().join(NAME));
    for mb_per_s in INGEST_MB_PER_S {
        let per_s = f64::from(mb_per_s) * 1e6 / RECORD_BYTES as f64;
        let append = || clock::open(slice::from_ref(&ingest), per_s, bench.time());
        let (id, what) = (format!("backup.{mb_per_s}"), format!("{mb_per_s} MB/s of appends"));
        let (mut trials, mut after) = (Trials::default(), Vec::new());
        for _ in bench.rounds(&what) {
            bench.settle(&engine)?;
            trials.alone.push(append()?);
            trials.add(scan::repeat_during(|is_done| back_up(log, &path, is_done), append)?);
            // The log now removes the files that it has kept for the backup.
            after.push(us(&append()?.latency, 0.99));
        }
        let ([alone, together], speeds) = (trials.latencies_us(0.99), trials.speeds);
        let mut report = bench.report.borrow_mut();
        report.figure(&format!("{id}.speed"), &format!("backup during {what}"), Unit::BytesPerS, &speeds);
        report.figure(&format!("{id}.p99.alone"), &format!("{what}: p99 alone"), Unit::Us, &alone);
        report.figure(&format!("{id}.p99.after"), &format!("{what}: p99 after a backup"), Unit::Us, &after);
        let (id, what) = (format!("{id}.p99"), format!("{what}: p99 with a backup"));
        report.figure(&format!("{id}.backup"), &what, Unit::Us, &together);
        let ratios = over(&together, &alone);
        report.row(&id, &format!("{what} / alone"), Unit::Ratio, Target::AtMost(2.0), &ratios);
    }
    engine.close()?;
    bench.clear(NAME)
}

/// Takes a full backup, unless `is_done` is set first, and removes it. Returns the bytes copied.
fn back_up(log: &Log, path: &Path, is_done: &AtomicBool) -> Result<u64> {
    log.yield_to_shards();
    let backup = log.backup(path);
    while !backup.is_ready() && !is_done.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(5));
    }
    let progress = backup.progress();
    backup.cancel();
    match backup.wait() {
        Ok(_) => std::fs::remove_dir_all(path)?,
        Err(BackupError::Cancelled) => {}
        Err(error) => return Err(error.into()),
    }
    if progress.linked_bytes > 0 {
        return Err(format!("the log must be on another file system than {TARGET}").into());
    }
    Ok(progress.copied_bytes)
}
