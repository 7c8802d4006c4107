//! Runs the selected rows. Within a trial, the sizes, the interfaces and their peer take turns.

use std::fs;

use super::case::{Case, Missing, TAG_BYTES};
use super::table::{Row, Way, rows};
use crate::Result;
use crate::bench::Bench;
use crate::peers::Selection;
use crate::result::{Cost, Series};

/// The large input has this many times the records of the small one.
const GROWTH: u64 = 10;
const RECORDS: u64 = 250_000;
const RECORDS_QUICK: u64 = 20_000;
const RECORDS_MIN: u64 = 100;
/// A quick run divides a row's own number of records by this.
const QUICK_DIVISOR: u64 = 50;
const VALUE_BYTES: usize = 100;
/// An input's values are held in memory.
const INPUT_BYTES_MAX: u64 = 4 << 30;

pub(crate) fn run(bench: &Bench<'_>, selection: &Selection) -> Result<()> {
    let records = selection.records.unwrap_or(bench.if_quick(RECORDS_QUICK, RECORDS));
    let value_bytes = selection.record_bytes.unwrap_or(VALUE_BYTES);
    if value_bytes < TAG_BYTES {
        return Err(format!("--record-bytes={value_bytes}: must be at least {TAG_BYTES}").into());
    }
    let records_max = INPUT_BYTES_MAX / value_bytes as u64;
    if !(RECORDS_MIN..=records_max).contains(&records) {
        return Err(format!("--records={records}: must be {RECORDS_MIN} to {records_max}").into());
    }
    let sizes = [records / GROWTH, records];
    bench.report.borrow_mut().inputs = format!("{} and {records} records of {value_bytes} bytes", sizes[0]);
    for row in selection.choose(&rows(), |row| row.id)? {
        let own = row.records.map(|records| vec![records.div_ceil(bench.if_quick(QUICK_DIVISOR, 1))]);
        let case = |records| Case::new(bench, row.layout, records, value_bytes);
        let cases = Vec::from_iter(own.unwrap_or(sizes.into()).into_iter().map(case));
        for (ours, peer) in &row.groups {
            let ours = Vec::from_iter(ours.iter().filter(|way| is_wanted(selection, way.name)));
            compare(row, &cases, &ours, peer.as_ref())?;
        }
    }
    Ok(())
}

fn compare(row: &Row, cases: &[Case<'_>], ours: &[&Way], peer: Option<&Way>) -> Result<()> {
    let bench = cases[0].bench;
    // None once the way is skipped.
    let new = |way: &Way| Some(Series { name: way.name.into(), ..Series::default() });
    let (mut all, mut beside) = (Vec::from_iter(ours.iter().map(|way| new(way))), peer.and_then(new));
    for _ in bench.rounds(row.id) {
        for (way, series) in ours.iter().zip(&mut all) {
            trial(row, cases, way, series)?;
        }
        if let Some(peer) = peer.filter(|_| all.iter().any(Option::is_some)) {
            trial(row, cases, peer, &mut beside)?;
        }
    }
    let per = row.records.map_or_else(|| row.per.into(), |_| format!("log of {}", cases[0].records));
    let (id, unit) = (row.id, row.unit);
    let cost = |thalweg| Cost { id: id.into(), per: per.clone(), unit, thalweg, peer: beside.clone() };
    bench.report.borrow_mut().costs.extend(all.into_iter().flatten().map(cost));
    Ok(())
}

/// Adds one figure for each size to `series`, or empties it if the way has to be skipped.
fn trial(row: &Row, cases: &[Case<'_>], way: &Way, series: &mut Option<Series>) -> Result<()> {
    let Some(mut grown) = series.take() else { return Ok(()) };
    // A single size counts as the large one.
    for (case, figures) in cases.iter().rev().zip([&mut grown.large, &mut grown.small]).rev() {
        let Some(figure) = attempt(case, row.id, way.name, || (way.trial)(case))? else { return Ok(()) };
        figures.push(figure);
    }
    *series = Some(grown);
    Ok(())
}

pub(super) fn is_wanted(selection: &Selection, interface: &str) -> bool {
    selection.interfaces.is_empty() || selection.interfaces.iter().any(|it| it == interface)
}

/// Measures with an empty scratch folder. Returns none, and tells the report, if something is [`Missing`].
pub(super) fn attempt<T>(
    case: &Case<'_>,
    id: &str,
    way: &str,
    measure: impl FnOnce() -> Result<T>,
) -> Result<Option<T>> {
    fs::create_dir(case.scratch(""))?;
    let measured = measure();
    fs::remove_dir_all(case.scratch(""))?;
    match measured.map_err(|error| error.downcast::<Missing>()) {
        Ok(found) => Ok(Some(found)),
        Err(Ok(missing)) => {
            let skipped = &mut case.bench.report.borrow_mut().skipped;
            let rows = skipped.entry(format!("{way}, because {missing}")).or_default();
            rows.push(id.into());
            rows.dedup();
            Ok(None)
        }
        Err(Err(error)) => Err(format!("{id}, {way}: {error}").into()),
    }
}
