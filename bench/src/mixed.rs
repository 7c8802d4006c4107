//! Appends during a cold scan, compared with the same appends alone.
//!
//! The scan repeatedly reads another partition of the same engine from disk.

use std::slice;

use crate::append::{kept, warm_up};
use crate::bench::{Bench, Place, run_at};
use crate::load::{self, Waiting};
use crate::result::{Loop, Target, Unit, over};
use crate::scan::{self, Trials};
use crate::{Result, clock};

/// The size of the scanned partition, which is far larger than the tail cache.
const COLD_BYTES: u64 = 512 << 20;
const COLD_BYTES_QUICK: u64 = 128 << 20;
const CACHE_BYTES: u64 = 16 << 20;
/// A p99 needs many samples, so its trials last this many times longer than others.
const LONGER: u32 = 4;

/// The p99 of commits during background reads or uploads, relative to commits alone.
pub(crate) const COMMIT_P99: Target = Target::AtMost(3.0);

/// Runs the benchmark.
///
/// # Errors
/// If the engine or the operating system fails.
pub(crate) fn run(bench: &Bench<'_>) -> Result<()> {
    let little = bench.config_with_little_cache("mixed", CACHE_BYTES);
    let engine = bench.engine("mixed", |config| *config = little)?;
    (bench.progress)("writing the data to scan");
    let cold = scan::backlog(&engine, "cold", bench.if_quick(COLD_BYTES_QUICK, COLD_BYTES))?;
    let hot = engine.create("hot", kept())?;
    warm_up(bench, &hot)?;
    bench.settle(&engine)?;
    run_at(Place::Caller);
    let speed = scan::alone(&cold, bench.time())?;
    bench.report.borrow_mut().figure("mixed.scan.alone", "cold scan alone", Unit::BytesPerS, &[speed]);
    let loads =
        [("mixed.open", "10,000 appends/s", Loop::Open), ("mixed.closed", "16 in flight", Loop::Closed)];
    for (id, words, kind) in loads {
        let send = || match kind {
            Loop::Open => clock::open(slice::from_ref(&hot), 10_000.0, bench.time() * LONGER),
            Loop::Closed => load::closed(slice::from_ref(&hot), 16, Waiting::Park, bench.time() * LONGER),
        };
        let (group, mut trials) = (format!("during a cold scan, {words}"), Trials::default());
        for _ in bench.rounds(&group) {
            bench.settle(&engine)?;
            trials.alone.push(send()?);
            bench.settle(&engine)?;
            trials.add(scan::during(&cold, send)?);
        }
        let curves = [("alone", "alone", &trials.alone), ("beside", "during a cold scan", &trials.together)];
        for (name, what, results) in curves {
            let mut all = load::histogram();
            results.iter().try_for_each(|loaded| all.add(&loaded.latency))?;
            bench.curve(&format!("{id}.{name}"), &format!("{words}, {what}"), &group, kind, all);
        }
        let (mut report, [alone, together]) = (bench.report.borrow_mut(), trials.latencies_us(0.99));
        let what = format!("{words}: p99 during a cold scan / alone");
        report.row(&format!("{id}.p99"), &what, Unit::Ratio, COMMIT_P99, &over(&together, &alone));
        let what = format!("cold scan during appends, {words}");
        report.figure(&format!("{id}.scan"), &what, Unit::BytesPerS, &trials.speeds);
    }
    engine.close()?;
    bench.clear("mixed")
}
