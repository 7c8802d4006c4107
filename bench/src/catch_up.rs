//! Readers that catch up from disk during appends, and what they cost those appends.
//!
//! It writes a backlog of 1 GiB, restarts, and rereads the backlog during appends. At most five trials share
//! `--duration`.

use std::slice;
use std::time::Duration;

use thalweg::{Engine, PartitionConfig, Retention};

use crate::bench::{Bench, quiet};
use crate::load::RECORD_BYTES;
use crate::meter::space_limit;
use crate::mixed::COMMIT_P99;
use crate::result::{Target, Unit, over};
use crate::scan::{self, Trials};
use crate::{Result, clock, kafka};

const NAME: &str = "catch-up";
/// The bytes that a cold reader reads, in a full run and in a quick one.
const BACKLOG_BYTES: u64 = 1 << 30;
const BACKLOG_BYTES_QUICK: u64 = 64 << 20;
/// The two ingest rates, MB/s.
const INGEST_MB_PER_S: [u32; 2] = [20, 100];
/// A load's duration is divided among at most so many trials.
const TRIALS_MAX: usize = 5;

/// How much is measured.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) backlog_bytes: u64,
    pub(crate) trials: usize,
    /// How long a reader runs during appends, in each trial.
    pub(crate) together: Duration,
    /// How long a reader or a writer runs alone, in each trial.
    pub(crate) alone: Duration,
}

/// Runs each combination of a reader and a writer for `duration`.
pub(crate) fn run(bench: &Bench<'_>, duration: Duration) -> Result<()> {
    let trials = bench.effort.rounds.clamp(1, TRIALS_MAX);
    let together = duration / trials as u32;
    let backlog_bytes = bench.if_quick(BACKLOG_BYTES_QUICK, BACKLOG_BYTES);
    let plan = Plan { backlog_bytes, trials, together, alone: together / 3 };
    during_appends(bench, plan)?;
    kafka::catch_up(bench, plan)
}

/// Reopens the engine, after which its tail cache holds only the records that are not sealed.
fn reopen(bench: &Bench<'_>, engine: Engine) -> Result<Engine> {
    quiet(&engine)?;
    engine.close()?;
    let engine = bench.engine(NAME, |_| {})?;
    bench.settle(&engine)?;
    Ok(engine)
}

fn during_appends(bench: &Bench<'_>, plan: Plan) -> Result<()> {
    (bench.progress)("writing the backlog");
    let engine = bench.engine(NAME, |_| {})?;
    scan::backlog(&engine, "backlog", plan.backlog_bytes)?;
    let engine = reopen(bench, engine)?;
    let backlog = engine.partition("backlog")?;
    let bytes_max = Some(space_limit(&bench.dir)?.saturating_sub(plan.backlog_bytes));
    let retention = Retention { bytes_max, ..Retention::default() };
    let ingest = engine.create("ingest", PartitionConfig::default().with_retention(retention))?;
    let (mut read_alone, mut by_rate) = (Vec::new(), INGEST_MB_PER_S.map(|_| Trials::default()));
    for trial in 1..=plan.trials {
        (bench.progress)(&format!("a cold reader during appends: trial {trial} of {}", plan.trials));
        bench.settle(&engine)?;
        read_alone.push(scan::alone(&backlog, plan.alone)?);
        for (mb_per_s, trials) in INGEST_MB_PER_S.into_iter().zip(&mut by_rate) {
            let per_s = f64::from(mb_per_s) * 1e6 / RECORD_BYTES as f64;
            let append = |time| clock::open(slice::from_ref(&ingest), per_s, time);
            trials.alone.push(append(plan.alone)?);
            trials.add(scan::during(&backlog, || append(plan.together))?);
        }
    }
    engine.close()?;
    report_reader(bench, &read_alone, &by_rate);
    for (mb_per_s, trials) in INGEST_MB_PER_S.into_iter().zip(&by_rate) {
        report_writer(bench, mb_per_s, trials);
    }
    bench.clear(NAME)
}

fn report_reader(bench: &Bench<'_>, alone: &[f64], by_rate: &[Trials; 2]) {
    let mut report = bench.report.borrow_mut();
    let speeds = by_rate.each_ref().map(|trials| trials.speeds.as_slice());
    report.figure("catch_up.alone", "cold reader alone", Unit::BytesPerS, alone);
    for (mb_per_s, speeds) in INGEST_MB_PER_S.into_iter().zip(speeds) {
        let what = format!("cold reader during {mb_per_s} MB/s of appends");
        report.figure(&format!("catch_up.{mb_per_s}.speed"), &what, Unit::BytesPerS, speeds);
    }
    let [low, high] = INGEST_MB_PER_S;
    let (id, what) = (format!("catch_up.{low}"), format!("cold reader during {low} MB/s of appends / alone"));
    report.row(&id, &what, Unit::RateRatio, Target::AtLeast(0.25), &over(speeds[0], alone));
    // Divided by the offered rate, so that slowing the writer down does not improve the result.
    let gains: Vec<_> = speeds[1].iter().map(|speed| speed / (f64::from(high) * 1e6)).collect();
    let what = format!("cold reader during {high} MB/s of appends / that rate");
    report.row(&format!("catch_up.{high}"), &what, Unit::RateRatio, Target::AtLeast(2.0), &gains);
}

fn report_writer(bench: &Bench<'_>, mb_per_s: u32, trials: &Trials) {
    let mut report = bench.report.borrow_mut();
    let (id, appends) = (format!("catch_up.{mb_per_s}"), format!("{mb_per_s} MB/s of appends"));
    let achieved: Vec<_> = trials.together.iter().map(|it| it.per_s() * RECORD_BYTES as f64).collect();
    let what = format!("{appends}: rate achieved with a cold reader");
    report.figure(&format!("{id}.ingest"), &what, Unit::BytesPerS, &achieved);
    for (name, quantile, target) in [("p50", 0.5, Target::AtMost(1.5)), ("p99", 0.99, COMMIT_P99)] {
        let (id, what) = (format!("{id}.{name}"), format!("{appends}: {name}"));
        let [alone, together] = trials.latencies_us(quantile);
        report.figure(&format!("{id}.alone"), &format!("{what} alone"), Unit::Us, &alone);
        let what = format!("{what} with a cold reader");
        report.figure(&format!("{id}.reader"), &what, Unit::Us, &together);
        report.row(&id, &format!("{what} / alone"), Unit::Ratio, target, &over(&together, &alone));
    }
}
