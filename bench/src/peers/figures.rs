//! Turns the trials of a load into figures, curves and points of the plots.

use super::About;
use super::load::Shape;
use super::presets::{Case, Preset};
use super::trials::{Measured, Row};
use crate::bench::Bench;
use crate::result::{Line, Loop, Report, Sweep, Unit, median, over};

/// For the versions the peers were built with.
const LOCKED: &str = include_str!(concat!(env!("OUT_DIR"), "/Cargo.lock"));

impl About {
    pub(super) fn is_floor(self) -> bool {
        self.package.is_none()
    }

    fn is_own(self) -> bool {
        self.package == About::THALWEG.package
    }

    /// With the version it was built with.
    pub(super) fn versioned(self) -> String {
        let version = self.package.filter(|package| *package != "thalweg").and_then(locked_version);
        version.map_or_else(|| self.label(), |version| format!("{} {version}", self.name))
    }

    /// The name in reports. Figure ids keep the word `floor`.
    fn label(self) -> String {
        self.name.replace("floor", "baseline")
    }
}

impl Row {
    pub(super) fn each(&self, figure: impl Fn(&Measured) -> f64) -> Vec<f64> {
        self.rounds.iter().map(figure).collect()
    }

    pub(super) fn total(&self, figure: impl Fn(&Measured) -> u64) -> f64 {
        self.rounds.iter().map(figure).sum::<u64>() as f64
    }
}

/// A figure of one subject under one load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Metric {
    Rate,
    P50,
    P99,
    P999,
    P9999,
    Longest,
    Steal,
    Cpu,
    Cores,
    Written,
    Flushes,
    TimeOfFloor,
    TimeOfThalweg,
    P99OfThalweg,
    RateOfPlain,
    RateOfPeer,
    P99OfPeer,
    P999OfPeer,
    CpuOfPeer,
}

impl Metric {
    /// The end of the figure's id, its label and its unit.
    fn names(self) -> (&'static str, &'static str, Unit) {
        match self {
            Metric::Rate => ("rate", "throughput", Unit::RecordsPerS),
            Metric::P50 => ("p50", "p50", Unit::Us),
            Metric::P99 => ("p99", "p99", Unit::Us),
            Metric::P999 => ("p999", "p99.9", Unit::Us),
            Metric::P9999 => ("p9999", "p99.99 of all trials", Unit::Us),
            Metric::Longest => ("longest", "longest append", Unit::Us),
            Metric::Steal => ("steal", "steal time", Unit::CorePercent),
            Metric::Cpu => ("cpu", "CPU per record", Unit::Ns),
            Metric::Cores => ("cores", "CPU", Unit::CorePercent),
            Metric::Written => ("device", "bytes written / payload", Unit::Ratio),
            Metric::Flushes => ("flushes", "device flushes per append", Unit::Count),
            Metric::TimeOfFloor => ("of_floor", "time per record / device baseline", Unit::Ratio),
            Metric::TimeOfThalweg => ("of_thalweg", "time per record / thalweg", Unit::Ratio),
            Metric::P99OfThalweg => ("p99_of_thalweg", "p99 / thalweg", Unit::Ratio),
            Metric::RateOfPlain => ("rate.of_plain", "throughput / write + fdatasync", Unit::RateRatio),
            Metric::RateOfPeer => ("rate.of_peer", "throughput / best peer", Unit::RateRatio),
            Metric::P99OfPeer => ("p99.of_peer", "p99 / best peer", Unit::Ratio),
            Metric::P999OfPeer => ("p999.of_peer", "p99.9 / best peer", Unit::Ratio),
            Metric::CpuOfPeer => ("cpu.of_peer", "CPU per record / best peer", Unit::Ratio),
        }
    }

    /// A value for each trial, or none if the figure does not apply. Costs are of all trials together,
    /// because background work comes in bursts.
    fn of(self, row: &Row, rows: &[Row], shape: Shape) -> Option<Vec<f64>> {
        let records = row.total(|trial| trial.records);
        let ratio = |it: Metric, base| Some(over(&it.of(row, rows, shape)?, &it.of(base, rows, shape)?));
        let other = |about| rows.iter().find(|it| it.about == about && about != row.about);
        let peer = best_peer(rows).filter(|_| row.about.is_own());
        let is_lone = shape.callers * shape.records == 1;
        let time_us = |trial: &Measured| if is_lone { trial.p50_us } else { 1e6 / trial.records_per_s };
        Some(match self {
            Metric::Rate => row.each(rate),
            Metric::P50 => row.each(|trial| trial.p50_us),
            Metric::P99 => row.each(|trial| trial.p99_us),
            Metric::P999 => row.each(|trial| trial.p999_us),
            Metric::P9999 => vec![row.latency.value_at_quantile(0.9999) as f64 / 1000.0],
            Metric::Longest => row.each(|trial| trial.longest_us),
            Metric::Steal => row.each(|trial| trial.stolen_percent),
            Metric::Cpu => vec![row.total(|trial| trial.cpu_ns) / records],
            Metric::Cores => row.each(|it| it.cpu_ns as f64 / it.records as f64 * it.records_per_s / 1e7),
            Metric::Written => vec![device_total(row, |it| it.0)? / records / shape.record_bytes as f64],
            Metric::Flushes => vec![device_total(row, |it| it.1)? / records * shape.records as f64],
            Metric::TimeOfFloor if row.about.is_floor() => return None,
            Metric::TimeOfFloor => over(&row.each(time_us), &best_floor(rows, time_us)),
            Metric::TimeOfThalweg => over(&row.each(time_us), &other(About::THALWEG)?.each(time_us)),
            Metric::P99OfThalweg => ratio(Metric::P99, other(About::THALWEG)?)?,
            Metric::RateOfPlain => ratio(Metric::Rate, other(About::PLAIN).filter(|_| row.about.is_own())?)?,
            Metric::RateOfPeer => ratio(Metric::Rate, peer?)?,
            Metric::P99OfPeer => ratio(Metric::P99, peer?)?,
            Metric::P999OfPeer => ratio(Metric::P999, peer?)?,
            Metric::CpuOfPeer => ratio(Metric::Cpu, peer?)?,
        })
    }
}

/// Adds the results of one load. Thalweg's row is the first.
pub(super) fn report(bench: &Bench<'_>, preset: &Preset, case: &Case, rows: Vec<Row>) {
    let id = format!("{}.{}", preset.name, case.id);
    let id_of = |row: &Row| format!("{id}.{}", row.about.name.replace(' ', "_"));
    let mut report = bench.report.borrow_mut();
    if let Some(best) = best_peer(&rows).filter(|_| case.shape.per_s.is_none()) {
        let what = format!("{}: throughput / {}", case.what, best.about.name);
        let ratios = over(&rows[0].each(rate), &best.each(rate));
        report.figure(&format!("{id}.of_peer"), &what, Unit::RateRatio, &ratios);
    }
    let plain = preset.metrics.iter().filter(|metric| case.targets.iter().all(|(it, _)| it != *metric));
    let metrics = plain.map(|it| (*it, None)).chain(case.targets.iter().map(|(it, goal)| (*it, Some(*goal))));
    for (metric, target) in metrics {
        let (key, label, unit) = metric.names();
        for row in &rows {
            let Some(values) = metric.of(row, &rows, case.shape) else { continue };
            let id = format!("{}.{key}", id_of(row));
            let what = format!("{}, {}: {label}", case.what, row.about.versioned());
            match target {
                Some(target) => report.row(&id, &what, unit, target, &values),
                None => report.figure(&id, &what, unit, &values),
            }
        }
    }
    if case.is_plotted {
        plot(&mut report, preset.name, case.shape, &rows);
    }
    drop(report);
    let group = format!("{}: {}, records of {} B", preset.name, case.what, case.shape.record_bytes);
    let kind = if case.shape.per_s.is_some() { Loop::Open } else { Loop::Closed };
    for row in rows {
        bench.curve(&id_of(&row), &row.about.versioned(), &group, kind, row.latency);
    }
}

/// Adds a load to the plots of the preset `name`, whose plotted loads all have the same subjects.
fn plot(report: &mut Report, name: &str, shape: Shape, rows: &[Row]) {
    let bytes = shape.record_bytes;
    let sweep = |id, what, x: &str, y: &str| Sweep { id, what, x: x.into(), y: y.into(), lines: Vec::new() };
    let Some(per_s) = shape.per_s else {
        let what = format!("Callers that wait for each synced record of {bytes} B");
        let sweep = sweep(name.into(), what, "threads or tasks", "records/s");
        return add_points(report, sweep, shape.callers as f64, rows, rate);
    };
    for (quantile, is_median) in [("p50", true), ("p99", false)] {
        let what = format!("Latency of synced records of {bytes} B that arrive at random: {quantile}");
        let sweep = sweep(format!("{name}.{quantile}"), what, "thousands of records/s offered", "ms");
        let ms = |trial: &Measured| if is_median { trial.p50_us } else { trial.p99_us } / 1000.0;
        add_points(report, sweep, f64::from(per_s) / 1000.0, rows, ms);
    }
}

/// Adds each subject's median at `x` to a sweep, and the sweep to the report if it is new.
fn add_points(report: &mut Report, mut sweep: Sweep, x: f64, rows: &[Row], y: impl Fn(&Measured) -> f64) {
    let at = report.sweeps.iter().position(|known| known.id == sweep.id).unwrap_or_else(|| {
        sweep.lines.extend(rows.iter().map(|row| Line { name: row.about.versioned(), points: Vec::new() }));
        report.sweeps.push(sweep);
        report.sweeps.len() - 1
    });
    for (line, row) in report.sweeps[at].lines.iter_mut().zip(rows) {
        line.points.push((x, median(&row.each(&y))));
    }
}

pub(super) fn rate(trial: &Measured) -> f64 {
    trial.records_per_s
}

/// The peer whose median throughput is highest.
pub(super) fn best_peer(rows: &[Row]) -> Option<&Row> {
    let peers = rows.iter().filter(|row| !row.about.is_own() && !row.about.is_floor());
    peers.max_by(|a, b| median(&a.each(rate)).total_cmp(&median(&b.each(rate))))
}

/// The better of the two floors, round by round.
fn best_floor(rows: &[Row], time_us: impl Fn(&Measured) -> f64) -> Vec<f64> {
    let floors = rows.iter().filter(|row| row.about.is_floor()).map(|row| row.each(&time_us));
    let least = |least: Vec<f64>, floor: Vec<f64>| {
        least.iter().zip(floor).map(|(least, floor)| least.min(floor)).collect()
    };
    floors.reduce(least).unwrap_or_default()
}

/// `None` where the device does not count.
pub(super) fn device_total(row: &Row, figure: impl Fn((u64, u64)) -> u64) -> Option<f64> {
    let all: Option<Vec<u64>> = row.rounds.iter().map(|of| of.device.map(&figure)).collect();
    all.map(|all| all.iter().sum::<u64>() as f64)
}

/// The version of `package` in the lock file.
fn locked_version(package: &str) -> Option<&'static str> {
    let entry =
        LOCKED.split("[[package]]").find(|entry| entry.contains(&format!("\nname = \"{package}\"\n")))?;
    entry.lines().find_map(|line| line.strip_prefix("version = "))?.split('"').nth(1)
}
