//! Records of 40 bytes from one thread: the appender and ordinary appends, beside a bare log.
//!
//! Each trial has a new, unprepared log with one partition, whose retention keeps it from filling the disk.
//!
//! The log retains 512 MiB, and the thread sends flat out and at 500,000 records a second. Times include a
//! reading of the clock. Flat out, one call in 61 is timed, and every call in a load of its own. The *bare
//! log* copies each record into a buffer under a lock, and a second thread writes as many bytes to a
//! prewritten file, without a checksum or an index.

mod drive;
mod writers;

use std::time::Duration;

use thalweg::{PartitionConfig, Retention};
use thalweg_c::round_trip::CAppender;

use crate::Result;
use crate::bench::{Bench, Place, quiet, run_at};
use crate::floor::Floor;
use crate::meter::{Cpu, Traffic};
use crate::result::{Target, Unit, over};
use drive::{Pace, RECORD_BYTES, Trial, drive};
use writers::{BareLog, Tickets};

const NAME: &str = "small";
const RETAINED_BYTES: u64 = 512 << 20;
const FLAT_OUT: Pace = Pace::FlatOut { timed_one_in: 61 };

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Bare,
    Appender,
    CAppender,
    Append,
    Batches,
}

impl Way {
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Way::Bare => ("bare", "bare log"),
            Way::Appender => ("appender", "appender"),
            Way::CAppender => ("c", "appender from C"),
            Way::Append => ("append", "append"),
            Way::Batches => ("batches", "append of 256 records"),
        }
    }
}

/// A trial with its costs.
struct Measured {
    trial: Trial,
    cpu_ns: u64,
    traffic: Option<Traffic>,
}

impl Measured {
    fn per_s(&self) -> f64 {
        self.trial.records as f64 / self.trial.time.as_secs_f64()
    }
}

/// A figure's id, label, unit and value.
type Metric = (&'static str, &'static str, Unit, fn(&Measured) -> Option<f64>);

const RATE: Metric = ("rate", "throughput", Unit::RecordsPerS, |it| Some(it.per_s()));
const CPU: Metric =
    ("cpu", "CPU per record", Unit::Ns, |it| Some(it.cpu_ns as f64 / it.trial.records as f64));
const WRITTEN: Metric = ("written", "bytes written / payload", Unit::Ratio, |it| {
    Some(it.traffic?.written_bytes as f64 / (it.trial.records as usize * RECORD_BYTES) as f64)
});
const P50: Metric = ("p50", "a call's p50", Unit::Ns, |it| call_ns(it, 0.5));
const P99: Metric = ("p99", "a call's p99", Unit::Ns, |it| call_ns(it, 0.99));
const P999: Metric = ("p999", "a call's p99.9", Unit::Ns, |it| call_ns(it, 0.999));
const P9999: Metric = ("p9999", "a call's p99.99", Unit::Ns, |it| call_ns(it, 0.9999));
const DURABLE: Metric = ("durable", "p99 until durable", Unit::Us, |it| {
    Some(it.trial.until_durable.value_at_quantile(0.99) as f64 / 1000.0)
});

fn call_ns(measured: &Measured, quantile: f64) -> Option<f64> {
    Some(measured.trial.calls.value_at_quantile(quantile) as f64)
}

struct Load {
    id: &'static str,
    what: &'static str,
    pace: Pace,
    /// The bare log is first.
    ways: &'static [Way],
    metrics: &'static [Metric],
}

const LOADS: [Load; 3] = [
    Load {
        id: "flat",
        what: "flat out",
        pace: FLAT_OUT,
        ways: &[Way::Bare, Way::Appender, Way::CAppender, Way::Append, Way::Batches],
        metrics: &[RATE, CPU, WRITTEN, P50, P99, P999],
    },
    Load {
        id: "timed",
        what: "flat out, every call timed",
        pace: Pace::FlatOut { timed_one_in: 1 },
        ways: &[Way::Bare, Way::Appender],
        metrics: &[P99, P999, P9999],
    },
    Load {
        id: "paced",
        what: "500,000 records/s",
        pace: Pace::PerS(500_000),
        ways: &[Way::Bare, Way::Appender, Way::Append],
        metrics: &[P99, P999, P9999, DURABLE],
    },
];

fn target(load: &str, way: Way, metric: &str) -> Option<Target> {
    match (load, way, metric) {
        ("flat", Way::Appender, "written") => Some(Target::AtMost(1.3)),
        ("flat" | "paced", Way::Appender, "p99") => Some(Target::AtMost(150.0)),
        ("flat", Way::Appender, "p999") => Some(Target::AtMost(500.0)),
        _ => None,
    }
}

pub(crate) fn run(bench: &Bench<'_>, duration: Duration) -> Result<()> {
    for load in &LOADS {
        let mut trials = Vec::from_iter(load.ways.iter().map(|_| Vec::new()));
        for _ in bench.rounds(&format!("small records, {}", load.what)) {
            for (way, trials) in load.ways.iter().zip(&mut trials) {
                trials.push(measure(bench, *way, load.pace, duration)?);
            }
        }
        report(bench, load, &trials);
    }
    Ok(())
}

fn measure(bench: &Bench<'_>, way: Way, pace: Pace, time: Duration) -> Result<Measured> {
    let with_costs = |run: &mut dyn FnMut() -> Result<Trial>| {
        run_at(Place::Caller);
        let (before, cpu) = (Traffic::total(), Cpu::start());
        let trial = run()?;
        Result::Ok(Measured { trial, cpu_ns: cpu.own_ns(), traffic: before.and_then(Traffic::since) })
    };
    if way == Way::Bare {
        let (mut floor, log) = (Floor::open(&bench.dir)?, BareLog::default());
        return std::thread::scope(|scope| {
            let writing = scope.spawn(|| {
                run_at(Place::Shard);
                log.commit_all(&mut floor)
            });
            let measured = with_costs(&mut || drive(&mut &log, pace, time));
            log.end();
            writing.join().map_err(|_| "the bare log panicked")?.and(measured)
        });
    }
    let engine = bench.engine(NAME, |_| {})?;
    let retention = Retention { bytes_max: Some(RETAINED_BYTES), ..Retention::default() };
    let partition = engine.create(NAME, PartitionConfig::default().with_retention(retention))?;
    quiet(&engine)?;
    let measured = with_costs(&mut || match way {
        Way::Append => drive(&mut Tickets::new(partition.clone(), 1, 4096), pace, time),
        Way::Batches => drive(&mut Tickets::new(partition.clone(), 256, 256), pace, time),
        Way::CAppender => drive(&mut CAppender::open(&partition, 0)?, pace, time),
        _ => drive(&mut partition.appender()?, pace, time),
    })?;
    engine.close()?;
    bench.clear(NAME).map(|()| measured)
}

fn report(bench: &Bench<'_>, load: &Load, trials: &[Vec<Measured>]) {
    let mut report = bench.report.borrow_mut();
    let rates = |trials: &[Measured]| Vec::from_iter(trials.iter().map(Measured::per_s));
    for (way, of_way) in load.ways.iter().zip(trials) {
        let id = format!("{NAME}.{}.{}", load.id, way.words().0);
        let what = format!("{}, {}", load.what, way.words().1);
        for (metric, label, unit, value) in load.metrics {
            let (id, what) = (format!("{id}.{metric}"), format!("{what}: {label}"));
            let values = Vec::from_iter(of_way.iter().filter_map(value));
            match target(load.id, *way, metric) {
                Some(target) => report.row(&id, &what, *unit, target, &values),
                None => report.figure(&id, &what, *unit, &values),
            }
        }
        if load.id == "flat" && *way == Way::Appender {
            let (what, ratios) =
                (format!("{what}: throughput / bare log"), over(&rates(of_way), &rates(&trials[0])));
            report.row(&format!("{id}.of_bare"), &what, Unit::RateRatio, Target::AtLeast(0.6), &ratios);
        }
    }
}
