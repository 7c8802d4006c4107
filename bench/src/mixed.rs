//! Producers during a cold scan, against the same producers alone, alternating in one run.
//!
//! The scan reads another partition of the same engine from disk, from its start, over and over.

use std::time::Duration;

use hdrhistogram::Histogram;
use thalweg::{Engine, Partition, PartitionConfig};

use crate::Result;
use crate::append::{kept, warm_up};
use crate::bench::{Bench, Place, run_at};
use crate::load::{self, Loaded, Waiting};
use crate::result::{Loop, Target, Unit};
use crate::{clock, scan};

/// Bytes that the scan reads before it begins anew: far more than the tail cache.
const COLD_BYTES: u64 = 512 << 20;
const COLD_BYTES_QUICK: u64 = 128 << 20;
/// Tail cache, bytes.
const CACHE_BYTES: u64 = 16 << 20;
/// Records of an append that fills it.
const FILL_RECORDS: usize = 64;
/// A p99 needs many samples, so its trials last this many times longer than others.
const LONGER: u32 = 4;

/// The p99 of commits during background reads or uploads, relative to commits alone.
pub(crate) const COMMIT_P99: Target = Target::AtMost(3.0);

/// How the producers send.
#[derive(Clone, Copy)]
enum Load {
    /// A fixed rate of appends per second.
    Open(f64),
    /// A fixed number of appends in flight.
    Closed(usize),
}

/// The loads: id and words.
const LOADS: [(&str, &str, Load); 2] = [
    ("mixed.open", "10,000 appends/s", Load::Open(10_000.0)),
    ("mixed.closed", "16 in flight", Load::Closed(16)),
];

/// Runs the benchmark.
///
/// # Errors
/// The engine's or the host's.
pub fn run(bench: &Bench<'_>) -> Result<()> {
    let little = bench.config_with_little_cache("mixed", CACHE_BYTES);
    let engine = bench.engine("mixed", |config| *config = little)?;
    let cold = engine.create("cold", PartitionConfig::default())?;
    let hot = engine.create("hot", kept())?;
    (bench.progress)("writing the data to scan");
    load::fill(&cold, bench.if_quick(COLD_BYTES_QUICK, COLD_BYTES), load::RECORD_BYTES, FILL_RECORDS)?;
    warm_up(bench, &hot)?;
    bench.settle(&engine)?;
    run_at(Place::Caller);
    let speed = scan::alone(&cold, bench.time())?;
    bench.report.borrow_mut().figure("mixed.scan.alone", "cold scan alone", Unit::BytesPerS, &[speed]);
    for (id, words, load) in LOADS {
        one_load(bench, (id, words), &engine, (&hot, &cold), load)?;
    }
    engine.close()?;
    bench.clear("mixed")
}

fn one_load(
    bench: &Bench<'_>,
    (id, words): (&str, &str),
    engine: &Engine,
    (hot, cold): (&Partition, &Partition),
    load: Load,
) -> Result<()> {
    let time = bench.time() * LONGER;
    let p99 = |loaded: &Loaded| loaded.latency.value_at_quantile(0.99) as f64;
    let (mut ratios, mut speeds) = (Vec::new(), Vec::new());
    let [mut alone_all, mut beside_all] = [load::histogram(), load::histogram()];
    for _ in bench.rounds(&format!("during a cold scan, {words}")) {
        bench.settle(engine)?;
        let alone = send(hot, load, time)?;
        bench.settle(engine)?;
        let (beside, speed) = scan::during(cold, || send(hot, load, time))?;
        ratios.push(p99(&beside) / p99(&alone));
        speeds.push(speed);
        alone_all.add(alone.latency)?;
        beside_all.add(beside.latency)?;
    }
    let group = format!("during a cold scan, {words}");
    let kind = if matches!(load, Load::Open(_)) { Loop::Open } else { Loop::Closed };
    let curve = |name: &str, what: &str, histogram: Histogram<u64>| {
        bench.curve(&format!("{id}.{name}"), &format!("{words}, {what}"), &group, kind, histogram);
    };
    curve("alone", "alone", alone_all);
    curve("beside", "during a cold scan", beside_all);
    let mut report = bench.report.borrow_mut();
    let what = format!("{words}: p99 during a cold scan / alone");
    report.row(&format!("{id}.p99"), &what, Unit::Ratio, COMMIT_P99, &ratios);
    let what = format!("cold scan during appends, {words}");
    report.figure(&format!("{id}.scan"), &what, Unit::BytesPerS, &speeds);
    Ok(())
}

fn send(hot: &Partition, load: Load, time: Duration) -> Result<Loaded> {
    match load {
        Load::Open(per_s) => clock::open(std::slice::from_ref(hot), per_s, time),
        Load::Closed(in_flight) => load::closed(std::slice::from_ref(hot), in_flight, Waiting::Park, time),
    }
}
