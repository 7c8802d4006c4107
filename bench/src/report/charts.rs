//! The charts of a report: latency by percentile, sweeps, and the comparison with peers.

use super::axis::Axis;
use super::plot::{Chart, Series};
use super::ratios::ratios_image;
use super::units;
use crate::result::{Curve, Report, Sweep};

/// The suffix of a baseline's id or name.
const FLOOR: &str = "floor";

/// Each chart's file name and SVG text.
pub(super) fn charts(report: &Report) -> Vec<(String, String)> {
    let mut groups: Vec<&str> = Vec::new();
    for curve in &report.curves {
        if !groups.contains(&curve.group.as_str()) {
            groups.push(&curve.group);
        }
    }
    let latencies = groups.iter().filter_map(|group| latency_chart(group, &report.curves));
    let sweeps = report.sweeps.iter().filter_map(sweep_chart);
    let numbered =
        |kind: &str, index: usize, chart: Chart| (format!("{kind}-{}.svg", index + 1), chart.draw());
    let latencies = latencies.enumerate().map(|(index, chart)| numbered("latency", index, chart));
    let sweeps = sweeps.enumerate().map(|(index, chart)| numbered("throughput", index, chart));
    let peers = ratios_image(&report.figures).map(|image| ("peers.svg".to_owned(), image));
    latencies.chain(sweeps).chain(peers).collect()
}

/// The curves of one group. `None` if they have no points.
fn latency_chart(group: &str, curves: &[Curve]) -> Option<Chart> {
    let lines: Vec<Series> = curves.iter().filter(|curve| curve.group == group).map(percentiles).collect();
    let ((_, most_x), (least, most)) = (range(&lines, |point| point.0)?, range(&lines, |point| point.1)?);
    let tick = |us: f64| match us {
        ..1e3 => format!("{} µs", units::short(us)),
        1e3..1e6 => format!("{} ms", units::short(us / 1e3)),
        _ => format!("{} s", units::short(us / 1e6)),
    };
    let (x, y) = (Axis::percentiles(most_x), Axis::log_around("latency", least, most, tick));
    Some(Chart { title: group.to_owned(), x, y, lines, has_markers: false })
}

/// A curve in µs over `1/(1 - quantile)`. The maximum is drawn at the quantile of the last sample.
fn percentiles(curve: &Curve) -> Series {
    let end = (curve.count as f64).max(2.0);
    let valid = curve.points.iter().copied().filter(|(quantile, _)| (0.0..=1.0).contains(quantile));
    let points = valid.map(|(quantile, ns)| ((1.0 / (1.0 - quantile)).min(end), ns.max(1) as f64 / 1e3));
    Series { name: curve.what.clone(), is_floor: curve.id.ends_with(FLOOR), points: points.collect() }
}

/// `None` if no point of the sweep can be drawn.
fn sweep_chart(sweep: &Sweep) -> Option<Chart> {
    let lines = sweep.lines.iter().map(|line| {
        let valid = line.points.iter().copied().filter(|(x, y)| x.is_finite() && *x > 0.0 && y.is_finite());
        let is_floor = line.name.to_lowercase().ends_with(FLOOR);
        Series { name: line.name.clone(), is_floor, points: valid.collect() }
    });
    let lines: Vec<Series> = lines.collect();
    let ((least, most), (_, most_y)) = (range(&lines, |point| point.0)?, range(&lines, |point| point.1)?);
    let (x, y) = (Axis::powers_of_two(&sweep.x, least, most), Axis::from_zero(&sweep.y, most_y));
    Some(Chart { title: sweep.what.clone(), x, y, lines, has_markers: true })
}

/// The least and the greatest value of one coordinate.
fn range(lines: &[Series], coordinate: fn(&(f64, f64)) -> f64) -> Option<(f64, f64)> {
    let values = || lines.iter().flat_map(|line| &line.points).map(coordinate);
    values().reduce(f64::min).zip(values().reduce(f64::max))
}
