//! Two runs side by side: what became better, what worse, and whether they may be compared at all.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Serialize;

use super::change::{Better, Change, Outcome, Rounds, is_worse, judge, ratio};
use super::conditions::{build, conditions};
use super::grid::{Column, WIDTH_MAX, grid};
use super::json::read;
use super::text::wrap;
use super::units;
use crate::Result;
use crate::columns::Align::{Left, Right};
use crate::result::{Cost, Figure, Report, Target, Unit};

/// How the later of two runs differs from the earlier.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// What was run the first time, for people.
    pub before: String,
    /// What was run the second time, for people.
    pub after: String,
    /// Every figure that both have, in the later one's order. Sweeps are not compared.
    pub changes: Vec<Change>,
    /// Ids of the changes that are [`Outcome::Regressed`].
    pub regressions: Vec<String>,
    /// Why the two may not be comparable.
    pub warnings: Vec<String>,
    /// Ids of figures that only the earlier run has.
    pub only_before: Vec<String>,
    /// Ids of figures that only the later run has.
    pub only_after: Vec<String>,
}

/// A result, and its target if it has one.
type Entry = (Figure, Option<Target>);

/// Compares the reports in two files, or in two folders of saved reports.
///
/// # Errors
/// Those of reading either: the file and what is wrong with it.
pub fn compare(before: &Path, after: &Path) -> Result<Comparison> {
    Ok(Comparison::of(&read(before)?, &read(after)?))
}

impl Comparison {
    /// Compares two reports.
    #[must_use]
    pub(crate) fn of(before: &Report, after: &Report) -> Comparison {
        let (old, new) = (entries(before), entries(after));
        let mut warnings = differing_conditions(before, after);
        let mut changes = Vec::new();
        for (later, target) in &new {
            let Some((earlier, old_target)) = old.iter().find(|it| it.0.id == later.id) else { continue };
            if earlier.unit != later.unit {
                warnings.push(format!("{}: not compared, because its unit has changed", later.id));
                continue;
            }
            if old_target != target {
                warnings.push(format!("{}: its target has changed", later.id));
            }
            changes.push(change(earlier, later, *target));
        }
        let regressed = changes.iter().filter(|change| change.outcome == Outcome::Regressed);
        Comparison {
            before: build(&before.machine),
            after: build(&after.machine),
            regressions: regressed.map(|change| change.id.clone()).collect(),
            changes,
            warnings,
            only_before: only(&old, &new),
            only_after: only(&new, &old),
        }
    }

    /// Whether anything regressed: what the exit code of a comparison says.
    #[must_use]
    pub fn regressed(&self) -> bool {
        !self.regressions.is_empty()
    }

    /// Everything as text for a terminal, warnings first.
    #[must_use]
    pub fn table(&self) -> String {
        let wrapped = |text: String| wrap(&text, WIDTH_MAX).join("\n") + "\n";
        let mut out = format!("before: {}\nafter:  {}\n", self.before, self.after);
        out.extend(self.warnings.iter().map(|warning| wrapped(format!("WARNING: {warning}"))));
        if self.warnings.iter().any(|warning| warning.contains(CONDITION_DIFFERS)) {
            out += "WARNING: the conditions differ, so they may explain a change rather than the code\n";
        }
        out.push('\n');
        out += &grid(&COLUMNS, &self.changes.iter().map(cells).collect::<Vec<_>>());
        for (name, ids) in [("before", &self.only_before), ("after", &self.only_after)] {
            if !ids.is_empty() {
                out += &wrapped(format!("only {name}: {}", ids.join(", ")));
            }
        }
        let found = match self.regressions.len() {
            0 => "no regression".to_owned(),
            1 => "1 REGRESSION".to_owned(),
            count => format!("{count} REGRESSIONS"),
        };
        format!("{out}{found} among {} results\n", self.changes.len())
    }
}

const COLUMNS: [Column; 6] =
    [("result", Left), ("before", Right), ("after", Right), ("after/before", Right), ("", Left), ("", Left)];
/// Between a condition's name and its two values.
const CONDITION_DIFFERS: &str = " differs: ";

fn differing_conditions(before: &Report, after: &Report) -> Vec<String> {
    let both = conditions(before).into_iter().zip(conditions(after));
    let differing = both.filter(|(old, new)| old != new);
    differing.map(|((name, old), (_, new))| format!("{name}{CONDITION_DIFFERS}{old}, then {new}")).collect()
}

/// The rows, the figures, and the percentiles of each curve, which have no values for single trials.
fn entries(report: &Report) -> Vec<Entry> {
    let percentiles = report.curves.iter().filter(|curve| curve.count > 0).flat_map(|curve| {
        let times =
            [("p50", curve.p50_ns), ("p99", curve.p99_ns), ("p99.9", curve.p999_ns), ("max", curve.max_ns)];
        times.map(|(name, ns)| {
            let (id, what) = (format!("{} {name}", curve.id), format!("{}, {name}", curve.what));
            Figure { id, what, unit: Unit::Ns, value: ns as f64, rounds: Vec::new() }
        })
    });
    let targets = report.rows.iter().map(|row| Some(row.target)).chain(std::iter::repeat(None));
    report.results().chain(percentiles).chain(report.costs.iter().map(Cost::figure)).zip(targets).collect()
}

fn change(before: &Figure, after: &Figure, target: Option<Target>) -> Change {
    let better = target.map_or(Better::of_unit(after.unit), Better::of_target);
    let rounds = |figure: &Figure| Rounds::new(figure.value, &figure.rounds);
    Change {
        id: after.id.clone(),
        what: after.what.clone(),
        unit: after.unit,
        better,
        before: before.value,
        after: after.value,
        ratio: ratio(before.value, after.value),
        outcome: judge(better, rounds(before), rounds(after)),
    }
}

/// The ids in `of` that `other` lacks.
fn only(of: &[Entry], other: &[Entry]) -> Vec<String> {
    let known: BTreeSet<&str> = other.iter().map(|it| it.0.id.as_str()).collect();
    of.iter().map(|it| it.0.id.clone()).filter(|id| !known.contains(id.as_str())).collect()
}

fn cells(change: &Change) -> Vec<String> {
    let way = match change.ratio {
        unknown if !unknown.is_finite() && change.outcome == Outcome::Unknown => "",
        1.0 => "same",
        _ if is_worse(change.better, change.before, change.after) => "worse",
        _ => "better",
    };
    let outcome = match change.outcome {
        Outcome::Improved => "improved",
        Outcome::Within => "",
        Outcome::Unproven => "too few trials to tell",
        Outcome::Regressed => "REGRESSION",
        Outcome::Unknown => "no value",
    };
    vec![
        change.what.clone(),
        units::text(change.unit, change.before),
        units::text(change.unit, change.after),
        units::text(Unit::Ratio, change.ratio),
        way.into(),
        outcome.into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    fn slower() -> Report {
        let mut report = sample::report();
        report.figures[0].rounds.iter_mut().for_each(|value| *value *= 2.0);
        report.figures[0].value *= 2.0;
        report
    }

    #[test]
    fn a_run_does_not_differ_from_itself() {
        let same = Comparison::of(&sample::report(), &sample::report());
        assert!(!same.regressed() && same.warnings.is_empty(), "{same:?}");
        assert!(same.changes.iter().all(|change| change.outcome == Outcome::Within && change.ratio == 1.0));
        assert!(same.only_before.is_empty() && same.only_after.is_empty());
        let expected = sample::report();
        let figures = expected.rows.len() + expected.figures.len() + 4 * expected.curves.len();
        assert_eq!(same.changes.len(), figures);
        assert!(same.table().ends_with(&format!("no regression among {figures} results\n")));
    }

    #[test]
    fn a_regression_is_named_and_the_other_way_it_is_an_improvement() {
        let worse = Comparison::of(&sample::report(), &slower());
        assert_eq!(worse.regressions, [sample::report().figures[0].id.as_str()]);
        assert!(worse.table().contains("REGRESSION") && worse.table().contains("2.00x"), "{}", worse.table());
        let better = Comparison::of(&slower(), &sample::report());
        assert!(!better.regressed() && better.table().contains("improved"));
    }

    #[test]
    fn what_only_one_run_has_is_listed_and_not_compared() {
        let (mut before, mut after) = (sample::report(), sample::report());
        let gone = after.rows.remove(0).id;
        let new = before.figures.remove(0).id;
        let comparison = Comparison::of(&before, &after);
        assert_eq!((comparison.only_before, comparison.only_after), (vec![gone], vec![new]));
        assert!(!comparison.regressions.iter().any(|id| id.is_empty()));
    }

    #[test]
    fn other_conditions_units_and_targets_are_warned_of() {
        let mut after = sample::report();
        after.machine.kernel = "7.0.0".into();
        after.machine.commit = "another".into();
        after.effort.quick = true;
        after.rows[0].target = Target::AtMost(9.0);
        after.figures[0].unit = Unit::Count;
        let comparison = Comparison::of(&sample::report(), &after);
        assert_eq!(comparison.warnings.len(), 4, "{:?}", comparison.warnings);
        let text = comparison.table();
        for want in
            ["kernel differs: 6.", "then 7.0.0", "effort differs", "target has changed", "may explain"]
        {
            assert!(text.contains(want), "{want}\n{text}");
        }
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH_MAX), "{text}");
    }

    #[test]
    fn two_saved_reports_are_compared_and_a_bad_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let (before, after) = (dir.path().join("a"), dir.path().join("b"));
        super::super::save(&sample::report(), &[], &before).unwrap();
        super::super::save(&slower(), &[], &after).unwrap();
        assert!(compare(&before, &after.join("report.json")).unwrap().regressed());
        let error = compare(&before, &dir.path().join("gone.json")).unwrap_err().to_string();
        assert!(error.contains("gone.json"), "{error}");
    }
}
