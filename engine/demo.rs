//! Measures an appender, and durable appends beside bare synced writes, and reads every record back.
//!
//! `cargo run --release -p thalweg [DIR]` works in a new directory below DIR, and removes it afterwards.

#![forbid(unsafe_code)]

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use thalweg::{Config, Engine, Partition, PartitionConfig, ReadFrom};
use thalweg_io::{BLOCK, Device};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const THREADS: usize = 4;
const RECORD_BYTES: usize = 256;
/// A thread stops at this many writes, or on a slow disk after this time.
const WRITES_MAX: usize = 1000;
const TIME_MAX: Duration = Duration::from_secs(1);
/// The appender stops at this many records, which take 230 MiB, or after the same time.
const TICKS_MAX: u64 = 5_000_000;
const TICK_BYTES: usize = 40;
/// The clock costs more than a call, so only one call in so many is timed.
const TIMED_ONE_IN: u64 = 61;

fn main() -> Outcome<()> {
    let given = std::env::args_os().nth(1).map(PathBuf::from);
    let parent = given.unwrap_or_else(|| first_on_disk([".", "/var/tmp"]).into());
    run(&parent, &mut io::stdout())
}

/// Avoids a tmpfs if it can, because a sync does nothing there.
pub(crate) fn first_on_disk(places: [&str; 2]) -> &str {
    let is_on_disk =
        |place: &&str| Device::of(Path::new(place)).is_ok_and(|it| it.file_system_name() != "tmpfs");
    places.into_iter().find(is_on_disk).unwrap_or(places[0])
}

pub(crate) fn run(parent: &Path, out: &mut impl Write) -> Outcome<()> {
    let directory = parent.join(format!("thalweg-demo-{}", SystemTime::UNIX_EPOCH.elapsed()?.as_micros()));
    fs::create_dir(&directory).map_err(|error| format!("cannot create {directory:?}: {error}"))?;
    let compared = compare(&directory, out);
    let removed = fs::remove_dir_all(&directory);
    compared.and(removed.map_err(Into::into))
}

fn compare(directory: &Path, out: &mut impl Write) -> Outcome<()> {
    let engine = Engine::open(Config::new(directory.join("log")))?;
    let (file_system, backend) = (Device::of(directory)?.file_system_name(), engine.backend().kind);
    writeln!(out, "A log in {directory:?} ({file_system}, backend {backend})")?;
    if file_system == "tmpfs" {
        writeln!(out, "This is memory, so nothing is durable. Name a directory on a disk as the argument.")?;
    }

    // Both write to blocks that exist already, so that no sync has to update the file system's metadata.
    let bare = File::create_new(directory.join("bare"))?;
    for block in 0..THREADS * WRITES_MAX {
        bare.write_all_at(&[0; BLOCK], (block * BLOCK) as u64)?;
    }
    bare.sync_all()?;
    if let Err(error) = engine.prepare().wait() {
        writeln!(out, "The log is not prepared, which slows some appends: {error}")?;
    }

    let mut verified = stream(&engine.create("ticks", PartitionConfig::default())?, out)?;

    writeln!(out, "\nThreads that wait for each record of {RECORD_BYTES} bytes")?;
    writeln!(out, "{:<20}{:>8}{:>10}{:>10}{:>10}", "", "threads", "p50, µs", "p90, µs", "p99, µs")?;
    for threads in [1, THREADS] {
        let synced = measure(threads, |thread, number, record| {
            bare.write_all_at(&record, ((thread * WRITES_MAX + number) * BLOCK) as u64)?;
            Ok(bare.sync_data()?)
        })?;
        report(out, "pwrite + fdatasync", &synced)?;

        let partition = engine.create(&format!("threads-{threads}"), PartitionConfig::default())?;
        let appended = measure(threads, |_, _, record| {
            partition.append_blocking(record)?; // durable when it returns
            Ok(())
        })?;
        report(out, "Thalweg append", &appended)?;
        verified += verify(&partition, &appended)?;
    }
    engine.close()?;
    Ok(writeln!(out, "\nRead back all {verified} records, intact and in order.")?)
}

/// Appends small records from one thread as fast as they become durable. Returns how many it has read back.
fn stream(partition: &Partition, out: &mut impl Write) -> Outcome<usize> {
    let tick = |number: u64| {
        let mut bytes = [b'x'; TICK_BYTES];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        bytes
    };
    let (mut appender, mut calls, begin) = (partition.appender()?, Vec::new(), Instant::now());
    while appender.end().0 < TICKS_MAX && begin.elapsed() < TIME_MAX {
        for _ in 1..TIMED_ONE_IN {
            appender.append(&tick(appender.end().0))?;
        }
        let (bytes, start) = (tick(appender.end().0), Instant::now());
        appender.append(&bytes)?;
        calls.push(start.elapsed());
    }
    let count = appender.close()?.0; // all are durable when it returns
    let millions = count as f64 / begin.elapsed().as_secs_f64() / 1e6;
    calls.sort_unstable();
    let [p50, p99] = [50_usize, 99].map(|percent| calls[calls.len() * percent / 100].as_nanos());
    writeln!(out, "\nOne thread with an appender, and records of {TICK_BYTES} bytes")?;
    writeln!(out, "{millions:.1} million durable records/s; a call's p50 is {p50} ns, and its p99 {p99} ns")?;

    let mut read = 0;
    for batch in partition.read(ReadFrom::Earliest).to_end() {
        for stored in batch?.records() {
            if stored?.value() != Some(&tick(read)) {
                return Err(format!("the record at offset {read} is not what was appended").into());
            }
            read += 1;
        }
    }
    if read != count {
        return Err(format!("the appender stored {count} records, but {read} were read").into());
    }
    Ok(read as usize)
}

/// A record's first byte names its thread.
fn record(thread: usize, number: usize) -> Vec<u8> {
    let mut bytes = vec![thread as u8];
    bytes.extend(number.to_le_bytes().into_iter().cycle().take(RECORD_BYTES - 1));
    bytes
}

/// Each thread writes one record after another. Returns the latencies of each thread.
fn measure(
    threads: usize,
    write: impl Fn(usize, usize, Vec<u8>) -> Outcome<()> + Sync,
) -> Outcome<Vec<Vec<Duration>>> {
    let work = &|thread: usize| -> Outcome<Vec<Duration>> {
        let (deadline, mut latencies) = (Instant::now() + TIME_MAX, Vec::with_capacity(WRITES_MAX));
        for number in 0..WRITES_MAX {
            let (bytes, start) = (record(thread, number), Instant::now());
            write(thread, number, bytes)?;
            latencies.push(start.elapsed());
            if Instant::now() > deadline {
                break;
            }
        }
        Ok(latencies)
    };
    std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|thread| scope.spawn(move || work(thread))).collect();
        running.into_iter().map(|thread| thread.join().expect("a writer does not panic")).collect()
    })
}

fn report(out: &mut impl Write, name: &str, latencies: &[Vec<Duration>]) -> io::Result<()> {
    let mut all = latencies.concat();
    all.sort_unstable();
    let [p50, p90, p99] = [50_usize, 90, 99].map(|percent| all[all.len() * percent / 100].as_micros());
    writeln!(out, "{name:<20}{:>8}{p50:>10}{p90:>10}{p99:>10}", latencies.len())
}

/// Checks that the partition has exactly the acknowledged records, in each thread's order, and counts them.
fn verify(partition: &Partition, appended: &[Vec<Duration>]) -> Outcome<usize> {
    let mut counts = vec![0_usize; appended.len()];
    for stored in partition.read(ReadFrom::Earliest).to_end().records() {
        let (offset, stored) = stored?;
        let value = stored.value.unwrap_or_default();
        let thread = usize::from(value.first().copied().unwrap_or(u8::MAX));
        match counts.get_mut(thread) {
            Some(count) if value == record(thread, *count) => *count += 1,
            _ => return Err(format!("the record at offset {offset} is not what was appended").into()),
        }
    }
    let expected: Vec<usize> = appended.iter().map(Vec::len).collect();
    if counts != expected {
        return Err(format!("the threads appended {expected:?} records, but {counts:?} were read").into());
    }
    Ok(counts.iter().sum())
}
