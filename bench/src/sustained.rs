//! Appends at full speed for many seconds, so that sealing, merging, compaction and retention must keep up.
//!
//! It appends for `--duration`, or until the log has 16 GiB or half of the free space. Its bytes come from
//! `/proc/self/io`, with up to 2 s of background work after the load. It runs one trial, unless you name it
//! and give `--rounds`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{PartitionConfig, Record};

use crate::bench::{Bench, quiet};
use crate::load::{RECORD_BYTES, Waiting, pipeline};
use crate::meter::{Traffic, space_limit, used_bytes};
use crate::result::{Report, Target, Unit, median, over};
use crate::{Result, partitions};

const NAME: &str = "sustained";
/// Appends in flight, of one record each.
pub(crate) const IN_FLIGHT: usize = 1024;
/// Throughput is counted per second, but in at least so many intervals.
const INTERVALS_MIN: u32 = 4;
/// How often disk use is sampled.
const SAMPLE: Duration = Duration::from_millis(100);
const MIB: f64 = (1 << 20) as f64;

/// What a load is judged by.
#[derive(Clone, Copy)]
enum Goal {
    /// No long stall, even throughput, little data read back, and each byte written once.
    Steady,
    /// At most so many bytes written per byte of payload.
    Written(f64),
    /// At most so many MiB on disk at the end.
    DiskMib(f64),
}

struct Case {
    id: &'static str,
    what: &'static str,
    partitions: usize,
    config: PartitionConfig,
    /// Sent in turn.
    records: Vec<Record>,
    value_bytes: usize,
    goal: Goal,
}

fn cases() -> [Case; 6] {
    let case = |id, what, partitions, value_bytes, goal| {
        let records = vec![Record::new(vec![b'x'; value_bytes])];
        Case { id, what, partitions, config: PartitionConfig::default(), records, value_bytes, goal }
    };
    let mut compacted = case("compacted", "10,000 compacted keys", 1, RECORD_BYTES, Goal::DiskMib(1024.0));
    compacted.config = compacted.config.with_compact(true);
    let record = compacted.records.remove(0);
    compacted.records.extend((0..10_000).map(|key| record.clone().with_key(format!("{key:04}"))));
    let mut retained =
        case("retained", "100 partitions that retain 1 GiB", 100, RECORD_BYTES, Goal::DiskMib(2048.0));
    retained.config = retained.config.with_retention_bytes_max(Some((1 << 30) / 100));
    [
        case("100", "100 partitions", 100, RECORD_BYTES, Goal::Steady),
        case("10000", "10,000 partitions", 10_000, RECORD_BYTES, Goal::Steady),
        case("one", "1 growing partition", 1, RECORD_BYTES, Goal::Written(1.15)),
        case("small", "1 growing partition, 100 B records", 1, 100, Goal::Written(1.5)),
        compacted,
        retained,
    ]
}

/// One trial of a load.
struct Outcome {
    /// Shorter than asked for if the log reached its space limit.
    time: Duration,
    records: u64,
    longest: Duration,
    /// The longest that a commit group waited for maintenance.
    stall: Duration,
    /// Records acknowledged in each whole interval.
    counts: Vec<u64>,
    /// Including the background work just after the last append.
    traffic: Option<Traffic>,
    /// Samples of the bytes on disk, from the first append to the last.
    disk: Vec<u64>,
}

impl Outcome {
    fn per_s(&self) -> f64 {
        self.records as f64 / self.time.as_secs_f64()
    }
}

/// Runs each load `trials` times for `duration`, each time on a new engine.
pub(crate) fn run(bench: &Bench<'_>, duration: Duration, trials: usize) -> Result<()> {
    let mut rates = BTreeMap::new();
    for case in cases() {
        let mut outcomes = Vec::new();
        for trial in 1..=trials {
            (bench.progress)(&format!("sustained appends, {}: trial {trial} of {trials}", case.what));
            outcomes.push(measure(bench, &case, duration)?);
            bench.clear(NAME)?;
        }
        report(&mut bench.report.borrow_mut(), &case, interval(duration), &outcomes);
        rates.insert(case.id, Vec::from_iter(outcomes.iter().map(Outcome::per_s)));
    }
    let (what, ratios) = ("throughput of 100 partitions / 1 partition", over(&rates["100"], &rates["one"]));
    let mut report = bench.report.borrow_mut();
    report.row("sustained.100.of_one", what, Unit::RateRatio, Target::AtLeast(0.85), &ratios);
    Ok(())
}

fn interval(duration: Duration) -> Duration {
    (duration / INTERVALS_MIN).min(Duration::from_secs(1))
}

fn measure(bench: &Bench<'_>, case: &Case, duration: Duration) -> Result<Outcome> {
    let (dir, limit) = (bench.dir.join(NAME), space_limit(&bench.dir)?);
    let engine = bench.engine(NAME, |_| {})?;
    let partitions = partitions::create(&engine, case.partitions, case.config)?;
    quiet(&engine)?;
    let interval = interval(duration);
    let intervals = |time: Duration| time.div_duration_f64(interval) as usize;
    let (mut counts, mut longest) = (vec![0; intervals(duration)], Duration::ZERO);
    let (stop, before, begin) = (AtomicBool::new(false), Traffic::total(), Instant::now());
    let end = begin + duration;
    let (records, time, disk) = thread::scope(|scope| {
        let sampler = scope.spawn(|| sample_disk(&dir, limit, &stop));
        let record = |nth: usize| case.records[nth % case.records.len()].clone();
        let append = |nth: usize| partitions[nth % partitions.len()].append(record(nth));
        let next = |nth, now| (now < end && !stop.load(Ordering::Relaxed)).then(|| append(nth));
        let records = pipeline(IN_FLIGHT, Waiting::Park, next, |sent_at, now| {
            longest = longest.max(now - sent_at);
            if let Some(count) = counts.get_mut(intervals(now - begin)) {
                *count += 1;
            }
        });
        stop.store(true, Ordering::Relaxed);
        (records, begin.elapsed(), sampler.join())
    });
    let (records, disk) = (records?, disk.map_err(|_| "the disk sampler panicked")?);
    counts.truncate(intervals(time));
    quiet(&engine)?;
    let traffic = before.and_then(Traffic::since);
    let stats = (0..engine.shards()).filter_map(|shard| engine.stats(shard).wait());
    let stall = Duration::from_nanos(stats.map(|stats| stats.append_stall_ns_max).max().unwrap_or(0));
    engine.close()?;
    Ok(Outcome { time, records, longest, stall, counts, traffic, disk })
}

/// Samples the size of `dir` until `stop` is set, and sets it when the size reaches `limit`.
fn sample_disk(dir: &Path, limit: u64, stop: &AtomicBool) -> Vec<u64> {
    let mut samples = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(SAMPLE);
        let used = used_bytes(dir);
        samples.push(used);
        if used >= limit {
            stop.store(true, Ordering::Relaxed);
        }
    }
    samples
}

/// The peak of the last third of `samples` over the peak of the middle third: 1 if they have levelled off,
/// and 1.5 if they grow linearly.
fn growth(samples: &[u64]) -> f64 {
    let third = samples.len() / 3;
    let peak = |part: &[u64]| part.iter().max().map_or(f64::NAN, |peak| *peak as f64);
    let (earlier, last) = samples.split_at(samples.len() - third);
    peak(last) / peak(&earlier[earlier.len() - third..])
}

fn report(report: &mut Report, case: &Case, interval: Duration, outcomes: &[Outcome]) {
    let seconds = median(&Vec::from_iter(outcomes.iter().map(|it| it.time.as_secs_f64())));
    let mut add = |id: &str, what: &str, unit, target, value: &dyn Fn(&Outcome) -> Option<f64>| {
        let id = format!("sustained.{}.{id}", case.id);
        let what = format!("{}, {seconds:.0} s: {what}", case.what);
        let values = Vec::from_iter(outcomes.iter().filter_map(value));
        match target {
            Some(target) => report.row(&id, &what, unit, target, &values),
            None => report.figure(&id, &what, unit, &values),
        }
    };
    let payload = |it: &Outcome| it.records as f64 * case.value_bytes as f64;
    let steady = |target| matches!(case.goal, Goal::Steady).then_some(target);
    add("rate", "throughput", Unit::RecordsPerS, None, &|it| Some(it.per_s()));
    add("longest", "longest append", Unit::S, None, &|it| Some(it.longest.as_secs_f64()));
    let what = "longest wait for maintenance";
    add("stall", what, Unit::S, steady(Target::AtMost(0.05)), &|it| Some(it.stall.as_secs_f64()));
    let worst = |it: &Outcome| Some(*it.counts.iter().min()? as f64 / interval.as_secs_f64() / it.per_s());
    let what = format!("throughput in the worst {} s / mean", interval.as_secs_f64());
    add("worst", &what, Unit::RateRatio, steady(Target::AtLeast(0.7)), &worst);
    let read = |it: &Outcome| Some(it.traffic?.read_bytes as f64 / payload(it));
    add("read", "bytes read back / payload", Unit::Ratio, steady(Target::AtMost(0.2)), &read);
    let written = |it: &Outcome| Some(it.traffic?.written_bytes as f64 / payload(it));
    let target = match case.goal {
        Goal::Written(bound) => Some(Target::AtMost(bound)),
        _ => steady(Target::AtMost(1.2)),
    };
    add("written", "bytes written / payload", Unit::Ratio, target, &written);
    if let Goal::DiskMib(bound) = case.goal {
        let mib = |bytes: Option<&u64>| bytes.map(|bytes| *bytes as f64 / MIB);
        let target = Some(Target::AtMost(bound));
        add("disk", "MiB on disk at the end", Unit::Count, target, &|it| mib(it.disk.last()));
        add("disk.peak", "MiB on disk at the peak", Unit::Count, None, &|it| mib(it.disk.iter().max()));
        let what = "peak disk use, last third / middle third";
        add("disk.growth", what, Unit::Ratio, None, &|it| Some(growth(&it.disk)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_tells_a_level_sawtooth_from_a_rising_line() {
        assert_eq!(growth(&[1, 2, 9, 4, 5, 9]), 1.0);
        assert_eq!(growth(&[1, 2, 3, 4, 5, 6]), 1.5);
        assert!(growth(&[1, 2]).is_nan());
    }

    #[test]
    fn the_load_is_stopped_at_the_space_limit() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("shard")).unwrap();
        std::fs::write(dir.path().join("shard/file"), [1; 8192]).unwrap();
        let stop = AtomicBool::new(false);
        assert_eq!(sample_disk(dir.path(), 1, &stop).len(), 1);
        assert!(stop.into_inner());
    }
}
