//! Sample reports for tests: a typical one, and one with awkward contents.

use super::Recorded;
use crate::load::histogram;
use crate::machine::Machine;
use crate::result::{Effort, Line, Loop, Report, Sweep, Target, Unit};

pub(crate) const EFFORT: Effort = Effort { rounds: 7, seconds: 2.0, quick: false };

/// A typical report.
pub(crate) fn report() -> Report {
    let mut report = Report::new(machine(), EFFORT);
    let around = |value: f64| [0.98, 1.0, 1.02].map(|factor| value * factor);
    report.row("append.wait.p50", "wait: p50 / baseline", Unit::Ratio, Target::AtMost(1.5), &around(1.6));
    report.row("group.records", "throughput", Unit::RecordsPerS, Target::AtLeast(750e3), &around(912e3));
    report.figure("floor.p50", "device baseline: p50", Unit::Us, &around(100.4));
    report.figure("idle.cpu", "an idle shard", Unit::CorePercent, &around(0.42));
    report.curves = recorded().into_iter().map(|recorded| recorded.curve).collect();
    let line = |name: &str, most: f64| {
        let points = [1.0, 8.0, 64.0, 512.0].map(|x: f64| (x, most * x / (x + 90.0)));
        Line { name: name.into(), points: points.to_vec() }
    };
    let lines = vec![line("1 shard", 930e3), line("2 shards", 1.42e6), line("the floor", 9960.0)];
    let [id, what, x, y] = ["in_flight", "Closed loop", "appends in flight", "records/s"].map(String::from);
    report.sweeps = vec![Sweep { id, what, x, y, lines }];
    report
}

/// The curves of [`report`] with their histograms.
pub(crate) fn recorded() -> Vec<Recorded> {
    let curve = |id: &str, what: &str, group: &str, load: Loop, least_ns: u64| {
        let mut latencies = histogram();
        for rank in 1..=20_000_u64 {
            latencies.record(least_ns + 20 * least_ns / rank).unwrap();
        }
        Recorded::new(id, what, group, load, latencies)
    };
    vec![
        curve("device.floor", "device baseline", "One append at a time", Loop::Closed, 98_000),
        curve("append.turn", "turn", "One append at a time", Loop::Closed, 110_000),
        curve("open.many", "64 partitions", "40,000 appends/s", Loop::Open, 191_000),
    ]
}

/// A report of awkward text and of values that are missing, none, or alone.
pub(crate) fn awkward() -> Report {
    let text = "<script>alert(\"1\" & '2')</script> &amp; \u{0} \u{1b}[31m";
    let long = "aVeryLongWordWithoutAnyBlankInIt".repeat(5);
    let effort = Effort { rounds: 1, seconds: 0.1, quick: true };
    let mut report = Report::new(Machine { cpu: text.into(), kernel: long.clone(), ..machine() }, effort);
    report.row("none", text, Unit::Us, Target::AtMost(1.0), &[]);
    report.row("one", &long, Unit::Ratio, Target::AtLeast(1.0), &[1.0]);
    report.row("nan", "not a number", Unit::Count, Target::AtMost(0.0), &[f64::NAN, f64::INFINITY]);
    report.row("zero", "none wanted, some there", Unit::Count, Target::AtMost(0.0), &[3.0, 4.0, 5.0]);
    report.figure("none", text, Unit::S, &[]);
    report.figure("huge", &long, Unit::RecordsPerS, &[f64::MAX, -1.0]);
    let mut one = histogram();
    one.record(5).unwrap();
    let curve = |id: &str, histogram| Recorded::new(id, text, text, Loop::Open, histogram).curve;
    report.curves = vec![curve("a", histogram()), curve("b.floor", one)];
    let mut outside = report.curves[1].clone();
    outside.points = vec![(f64::MIN, 0), (2.0, u64::MAX), (1.0, u64::MAX), (0.5, 0)];
    report.curves.push(outside);
    let line = |points: &[(f64, f64)]| Line { name: text.into(), points: points.to_vec() };
    let lines = vec![line(&[]), line(&[(1.0, 1.0)]), line(&[(f64::NAN, 1.0), (0.0, 2.0), (4.0, f64::NAN)])];
    let axis = |lines| Sweep { id: "s".into(), what: text.into(), x: text.into(), y: text.into(), lines };
    report.sweeps = vec![axis(lines), axis(Vec::new())];
    report
}

fn machine() -> Machine {
    Machine {
        cpu: "AMD EPYC 9R14".into(),
        cores: 8,
        memory_bytes: 16 << 30,
        kernel: "6.12.9".into(),
        file_system: "ext4".into(),
        device: "nvme0n1".into(),
        write_cache: "write back".into(),
        fua: false,
        scheduler: "none".into(),
        backend: "io_uring".into(),
        strategy: "write, then fdatasync".into(),
        ack: "flushed".into(),
        version: "0.1.0".into(),
        commit: "1a2b3c4".into(),
        began_unix_s: 1_763_746_200,
    }
}

/// Saves both reports where `THALWEG_SAMPLE_DIR` says, to be looked at; into a folder of its own otherwise.
#[test]
fn both_samples_can_be_saved() {
    let own = tempfile::tempdir().unwrap();
    let dir = std::env::var_os("THALWEG_SAMPLE_DIR").map_or(own.path().to_owned(), Into::into);
    for (name, report, recorded) in [("usual", report(), recorded()), ("awkward", awkward(), Vec::new())] {
        let written = super::save(&report, &recorded, &dir.join(name)).unwrap();
        assert!(written.iter().all(|path| path.metadata().unwrap().len() > 0));
        println!("{}", super::table(&report));
    }
}
