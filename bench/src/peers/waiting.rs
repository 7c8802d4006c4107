//! Callers that wait for each append: Thalweg, a plain write and `fdatasync`, and the fastest peers if the
//! build has them.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use super::device::Device;
use super::load::{Load, Workload};
use super::run::{Measured, Row, workload_on_all};
use super::{Result, Subject, footprint, paced, thalweg};
use crate::bench::Bench;
use crate::floor::FloorKind;
use crate::result::{Report, Target, Unit, median, over};

const NAME: &str = "waiting";
/// In a quick run a measurement takes this part of the usual time, because a trial has up to 20 of them.
const QUICK_ONE_IN: u32 = 3;
/// raft-engine fills over a GB of files when it opens. A virtual disk then stalls for seconds after the
/// flush, which would count against whichever engine is measured first.
pub(super) const SETTLE: Duration = Duration::from_secs(15);

pub(crate) fn run(bench: &Bench<'_>) -> Result<()> {
    (bench.progress)("opening the engines to compare");
    let dir = bench.dir.join(NAME);
    std::fs::create_dir(&dir)?;
    let mut subjects = thalweg::open_waiting(bench, NAME)?;
    subjects.extend(fastest_peers(&dir)?);
    if cfg!(feature = "peers") {
        rustix::fs::syncfs(File::open(&dir)?)?;
        std::thread::sleep(bench.if_quick(Duration::ZERO, SETTLE));
    }
    let time = bench.time_beside_peers() / bench.if_quick(QUICK_ONE_IN, 1);
    paced::run(bench, &mut subjects, time)?;
    subjects.push(Box::new(Device::open(&dir, FloorKind::WriteThenSync)?));
    for workload in Workload::ALL {
        let rows = workload_on_all(bench, &mut subjects, workload, &Load::new(time))?;
        let mut report = bench.report.borrow_mut();
        rows.iter().for_each(|row| figures(&mut report, workload, row));
        compare(&mut report, workload, &rows);
    }
    drop(subjects);
    bench.clear(NAME)?;
    footprint::run(bench)
}

/// The peers that lead `thalweg bench peers` in some workload.
#[cfg(feature = "peers")]
fn fastest_peers(dir: &Path) -> Result<Vec<Box<dyn Subject>>> {
    use super::Driven;
    use super::okaywal::OkayWal;
    use super::raft_engine::{Files, RaftEngine};
    Ok(vec![
        Box::new(Driven(OkayWal::open(dir)?)),
        Box::new(Driven(RaftEngine::open(dir, Files::Growing)?)),
        Box::new(Driven(RaftEngine::open(dir, Files::Prefilled)?)),
    ])
}

#[cfg(not(feature = "peers"))]
fn fastest_peers(_: &Path) -> Result<Vec<Box<dyn Subject>>> {
    Ok(Vec::new())
}

/// The id and the label of a row's results.
fn names(workload: Workload, row: &Row) -> (String, String) {
    let id = format!("waiting.{}.{}", workload.id(), row.about.name.replace(' ', "_"));
    let load = match workload {
        Workload::One => "1 thread",
        Workload::Many => "64 threads",
        Workload::Batch => "64 records at a time",
    };
    let subject = match (row.about.is_floor(), workload) {
        (true, Workload::Many) => "write + fdatasync of all 64",
        (true, _) => "write + fdatasync",
        (false, _) => row.about.name,
    };
    (id, format!("{load}, {subject}"))
}

pub(super) fn rate(of: &Measured) -> f64 {
    of.records_per_s
}

fn p99(of: &Measured) -> f64 {
    of.p99_us
}

fn p999(of: &Measured) -> f64 {
    of.p999_us
}

/// Over all trials together, because background work comes in bursts.
fn cpu_ns(row: &Row) -> f64 {
    row.total(|of| of.cpu_ns) / row.total(|of| of.records)
}

fn figures(report: &mut Report, workload: Workload, row: &Row) {
    let (id, what) = names(workload, row);
    report.figure(&format!("{id}.rate"), &format!("{what}: throughput"), Unit::RecordsPerS, &row.each(rate));
    report.figure(&format!("{id}.p99"), &format!("{what}: p99"), Unit::Us, &row.each(p99));
    report.figure(&format!("{id}.p999"), &format!("{what}: p99.9"), Unit::Us, &row.each(p999));
    let stolen = row.each(|of| of.stolen_percent);
    report.figure(&format!("{id}.steal"), &format!("{what}: steal time"), Unit::CorePercent, &stolen);
    report.figure(&format!("{id}.cpu"), &format!("{what}: CPU per record"), Unit::Ns, &[cpu_ns(row)]);
}

fn is_own(row: &Row) -> bool {
    row.about.package == thalweg::WAIT.package
}

/// The peer whose median throughput is highest.
pub(super) fn best_peer(rows: &[Row]) -> Option<&Row> {
    let peers = rows.iter().filter(|row| !is_own(row) && !row.about.is_floor());
    peers.max_by(|a, b| median(&a.each(rate)).total_cmp(&median(&b.each(rate))))
}

/// Compares Thalweg with the plain loop, and with the best peer.
fn compare(report: &mut Report, workload: Workload, rows: &[Row]) {
    let best = best_peer(rows);
    for own in rows.iter().filter(|row| is_own(row)) {
        let (id, what) = names(workload, own);
        if let Some(plain) = rows.iter().find(|row| row.about.is_floor()) {
            let (id, what) =
                (format!("{id}.rate.of_plain"), format!("{what}: throughput / write + fdatasync"));
            let rates = over(&own.each(rate), &plain.each(rate));
            match workload {
                Workload::One => report.goal(&id, &what, Unit::RateRatio, Target::AtLeast(0.9), &rates),
                _ => report.figure(&id, &what, Unit::RateRatio, &rates),
            }
        }
        let Some(best) = best else { continue };
        let mut goal = |name: &str, figure: &str, unit, target, ratios: &[f64]| {
            let what = format!("{what}: {figure} / best peer ({})", best.about.name);
            report.goal(&format!("{id}.{name}.of_peer"), &what, unit, target, ratios);
        };
        let least = match workload {
            Workload::One => 1.0,
            Workload::Many => 3.0,
            Workload::Batch => 1.2,
        };
        let rates = over(&own.each(rate), &best.each(rate));
        goal("rate", "throughput", Unit::RateRatio, Target::AtLeast(least), &rates);
        let mut at_most = |name, figure, most, ratios: &[f64]| {
            goal(name, figure, Unit::Ratio, Target::AtMost(most), ratios)
        };
        let of_best = |figure: fn(&Measured) -> f64| over(&own.each(figure), &best.each(figure));
        match workload {
            Workload::One => {
                at_most("p99", "p99", 1.3, &of_best(p99));
                at_most("p999", "p99.9", 2.0, &of_best(p999));
                at_most("cpu", "CPU per record", 1.3, &[cpu_ns(own) / cpu_ns(best)]);
            }
            Workload::Batch => at_most("p99", "p99", 2.0, &of_best(p99)),
            Workload::Many => {}
        }
    }
}
