//! The table of `features`: each cost on two inputs, beside its peer.

use super::grid::{Column, WIDTH_MAX, grid};
use super::text::wrap;
use super::units::{spread, text};
use crate::columns::Align::{Left, Right};
use crate::result::{Cost, Report, Unit, median, over};

/// A cost is flagged if it is this many times as high on the large input as on the small one.
const GROWTH_MAX: f64 = 2.0;

pub(super) const COST_COLUMNS: [Column; 8] = [
    ("feature", Left),
    ("per", Left),
    ("small", Right),
    ("large", Right),
    ("range", Right),
    ("beside", Left),
    ("large", Right),
    ("ratio", Right),
];

/// Ranges that overlap are noise.
fn grows(cost: &Cost) -> bool {
    let (small, large) = (&cost.thalweg.small, &cost.thalweg.large);
    let is_apart = large.iter().all(|large| small.iter().all(|small| large > small));
    is_apart && median(large) > GROWTH_MAX * median(small)
}

pub(super) fn cost_cells(cost: &Cost) -> Vec<String> {
    let Cost { id, per, unit, thalweg, peer } = cost;
    let [small, large] = [&thalweg.small, &thalweg.large].map(|figures| text(*unit, median(figures)));
    let name = format!("{id} {}{}", thalweg.name, if grows(cost) { " !" } else { "" });
    let mut cells = vec![name, per.clone(), small, large, spread(*unit, &thalweg.large)];
    if let Some(peer) = peer {
        let ratio = text(Unit::Ratio, median(&over(&thalweg.large, &peer.large)));
        cells.extend([peer.name.clone(), text(*unit, median(&peer.large)), ratio]);
    }
    cells
}

/// The inputs, the costs that grow, and what was skipped.
pub(super) fn cost_notes(report: &Report) -> Vec<String> {
    let growth = |Cost { id, thalweg, .. }: &Cost| {
        format!(
            "{id} {} {}",
            thalweg.name,
            text(Unit::Ratio, median(&thalweg.large) / median(&thalweg.small))
        )
    };
    let growing = Vec::from_iter(report.costs.iter().filter(|cost| grows(cost)).map(growth));
    let mut notes = Vec::new();
    if !report.inputs.is_empty() {
        notes.push(format!(
            "The inputs have {}. A ratio below 1 means that Thalweg costs less.",
            report.inputs
        ));
    }
    if !growing.is_empty() {
        notes.push(format!("! These costs grow with the input: {}.", growing.join(", ")));
    }
    notes.extend(report.skipped.iter().map(|(what, rows)| format!("Skipped {what}: {}.", rows.join(", "))));
    notes
}

/// Empty if the run has no such results.
pub(super) fn costs(report: &Report) -> String {
    let notes =
        cost_notes(report).into_iter().flat_map(|note| wrap(&note, WIDTH_MAX)).map(|line| line + "\n");
    grid(&COST_COLUMNS, &Vec::from_iter(report.costs.iter().map(cost_cells))) + &notes.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;
    use crate::result::Series;

    #[test]
    fn a_cost_is_flagged_only_if_it_grows_beyond_the_noise() {
        let series = |name: &str, large: [f64; 3]| Series {
            name: name.into(),
            small: vec![1.0, 2.0, 3.0],
            large: large.into(),
        };
        let cost = |name, large| Cost {
            id: "get".into(),
            per: "call".into(),
            unit: Unit::Ns,
            thalweg: series(name, large),
            peer: Some(series("SQLite", [2.0; 3])),
        };
        let mut report = sample::report();
        report.costs = vec![cost("rust", [9.0; 3]), cost("c", [2.0, 9.0, 9.0]), cost("python", [4.0; 3])];
        assert_eq!(cost_notes(&report), ["! These costs grow with the input: get rust 4.50x."]);
        assert_eq!(cost_cells(&report.costs[2])[5..], ["SQLite", "2.00 ns", "2.00x"]);
    }
}
