//! The tables of a report, and their text for a terminal.

use super::conditions::{build, conditions};
use super::costs::costs;
use super::grid::{Column, WIDTH_MAX, grid};
use super::text::{pack, wrap};
use super::units;
use crate::columns::Align::{Left, Right};
use crate::result::{Curve, Figure, Loop, Report};

pub(super) const QUICK_NOTE: &str = "A quick run: good for an overview, too noisy to quote.";
pub(super) const RESULT_COLUMNS: [Column; 3] =
    [("results", Left), ("median", Right), ("range of trials", Right)];
pub(super) const LATENCY_COLUMNS: [Column; 7] = [
    ("latencies", Left),
    ("loop", Left),
    ("samples", Right),
    ("p50", Right),
    ("p99", Right),
    ("p99.9", Right),
    ("max", Right),
];

/// The conditions, results and latencies of a run. Only the HTML page has the sweeps.
#[must_use]
pub fn table(report: &Report) -> String {
    let results = Vec::from_iter(report.results().map(|figure| result_cells(&figure)));
    let latencies = Vec::from_iter(report.curves.iter().map(latency_cells));
    let mut parts = vec![
        head(report),
        costs(report),
        grid(&RESULT_COLUMNS, &results),
        grid(&LATENCY_COLUMNS, &latencies),
    ];
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

fn head(report: &Report) -> String {
    let all = conditions(report).map(|(name, text)| format!("{name} {text}"));
    let mut lines = wrap(&build(&report.machine), WIDTH_MAX);
    lines.extend(pack(&all, " · ", WIDTH_MAX - 2).into_iter().map(|line| format!("  {line}")));
    if report.effort.quick {
        lines.push(format!("  {QUICK_NOTE}"));
    }
    lines.join("\n") + "\n"
}

pub(super) fn result_cells(figure: &Figure) -> Vec<String> {
    let spread = units::spread(figure.unit, &figure.rounds);
    vec![figure.what.clone(), units::text(figure.unit, figure.value), spread]
}

pub(super) fn latency_cells(curve: &Curve) -> Vec<String> {
    let Curve { group, what, .. } = curve;
    let name = if group.is_empty() { what.clone() } else { format!("{group}: {what}") };
    let load = if curve.load == Loop::Open { "open" } else { "closed" };
    let times = [curve.p50_ns, curve.p99_ns, curve.p999_ns, curve.max_ns].map(|ns| units::time(ns as f64));
    [name, load.to_owned(), units::grouped(curve.count as f64)].into_iter().chain(times).collect()
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    #[test]
    fn the_table_fits_its_width_and_shows_results_without_a_grade() {
        let report = sample::report();
        let text = table(&report);
        for want in ["kernel 6.", "file system ext4", "write cache write back", "fua no", "scheduler none"] {
            assert!(text.contains(want), "{want}\n{text}");
        }
        assert!(!text.contains("target") && !text.contains("falls short"), "{text}");
        for want in ["1.60x", "an idle shard", "p99.9", "closed", "open"] {
            assert!(text.contains(want), "{want}\n{text}");
        }
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH_MAX), "{text}");
    }

    #[test]
    fn an_awkward_report_is_a_table_too() {
        let text = table(&sample::awkward());
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH_MAX), "{text}");
        assert!(text.contains(units::NO_VALUE) && text.contains("one trial"), "{text}");
    }
}
