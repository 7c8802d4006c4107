//! The rows that Rust, C and SQLite share. Each returns the nanoseconds of one call or one record.

use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use super::case::{Case, Expected, Missing, timed};
use super::store::{Api, Append, Read, Store};
use crate::Result;
use crate::meter::Traffic;

/// A trial makes this many lookups, unless its time is up sooner.
const LOOKUPS_MAX: usize = 2000;

/// The first records of each lookup, spread evenly over the input in no order.
pub(super) fn starts(kind: Read, case: &Case<'_>) -> impl Iterator<Item = u64> + use<> {
    const PRIME: u64 = 2_654_435_761;
    let last = case.records - kind.count(case);
    (1..=LOOKUPS_MAX as u64).map(move |nth| if kind == Read::Last { last } else { nth * PRIME % (last + 1) })
}

/// Calls `lookup` with each of the [`starts`]. Returns the number of calls and the time of each.
pub(super) fn repeat(
    kind: Read,
    case: &Case<'_>,
    mut lookup: impl FnMut(u64) -> Result<()>,
) -> Result<(f64, f64)> {
    let (begin, mut calls) = (Instant::now(), 0.0);
    for start in starts(kind, case) {
        lookup(start)?;
        calls += 1.0;
        if begin.elapsed() > case.bench.time() {
            break;
        }
    }
    Ok((calls, begin.elapsed().as_nanos() as f64 / calls))
}

fn look_up(store: &dyn Store, kind: Read, case: &Case<'_>, start: u64) -> Result<()> {
    let mut expected = Expected::new(start..start + kind.count(case), case.value_bytes);
    expected.is_backward = kind == Read::Backward;
    store.read(kind, &mut expected)?;
    expected.finish()
}

/// Reads each partition in turn. Together they must have the records with these numbers.
fn read_all(store: &dyn Store, kind: Read, case: &Case<'_>, records: Range<u64>) -> Result<()> {
    let partitions = store.partitions();
    (0..partitions).try_for_each(|partition| {
        let offset = |nth: u64| nth.saturating_sub(partition).div_ceil(partitions);
        let offsets = offset(records.start)..offset(records.end);
        let mut expected = Expected { partition, partitions, ..Expected::new(offsets, case.value_bytes) };
        store.read(kind, &mut expected)?;
        expected.finish()
    })
}

/// Checks that what is stored at `path` has exactly these records.
pub(super) fn check(api: Api, case: &Case<'_>, path: &Path, records: Range<u64>) -> Result<()> {
    with(api, case, path, |store| read_all(store, Read::Scan, case, records))
}

fn with<T>(
    api: Api,
    case: &Case<'_>,
    path: &Path,
    work: impl FnOnce(&mut dyn Store) -> Result<T>,
) -> Result<T> {
    let mut store = (api.open)(case, path)?;
    let result = work(store.as_mut())?;
    store.close().map(|()| result)
}

fn with_input<T>(api: Api, case: &Case<'_>, work: impl FnOnce(&mut dyn Store) -> Result<T>) -> Result<T> {
    with(api, case, &(api.input)(case)?, work)
}

pub(super) fn append(api: Api, case: &Case<'_>, kind: Append) -> Result<f64> {
    let (step, records) = kind.counts(case);
    with(api, case, &case.scratch("out"), |store| {
        let append = |first: u64| store.append(kind, case, first..records.min(first + step));
        let ((), ns) = timed(|| (0..records).step_by(step as usize).try_for_each(append))?;
        read_all(store, Read::Scan, case, 0..records).map(|()| ns / records as f64)
    })
}

/// Appends the input again and again, until the trial's time is up.
pub(super) fn repeat_append(api: Api, case: &Case<'_>, kind: Append) -> Result<f64> {
    let (step, records) = kind.counts(case);
    with(api, case, &case.empty_log()?, |store| {
        let (begin, mut total) = (Instant::now(), 0);
        while total == 0 || begin.elapsed() < case.bench.time() {
            let append = |first: u64| store.append(kind, case, first..records.min(first + step));
            (0..records).step_by(step as usize).try_for_each(append)?;
            total += records;
        }
        let ns = begin.elapsed().as_nanos() as f64 / total as f64;
        look_up(store, Read::Get, case, records - 1).map(|()| ns)
    })
}

pub(super) fn lookup(api: Api, case: &Case<'_>, kind: Read) -> Result<f64> {
    with_input(api, case, |store| Ok(repeat(kind, case, |start| look_up(store, kind, case, start))?.1))
}

/// Returns the bytes that a `get` reads from the device.
pub(super) fn bytes_read(api: Api, case: &Case<'_>) -> Result<f64> {
    let total = || Traffic::total().ok_or_else(|| Missing("this kernel does not count reads".into()));
    with_input(api, case, |store| {
        let before = total()?.read_bytes;
        let (calls, _) = repeat(Read::Get, case, |start| look_up(store, Read::Get, case, start))?;
        Ok((total()?.read_bytes - before) as f64 / calls)
    })
}

pub(super) fn scan(api: Api, case: &Case<'_>, kind: Read) -> Result<f64> {
    let ((), ns) = with_input(api, case, |store| timed(|| read_all(store, kind, case, 0..case.records)))?;
    Ok(ns / case.records as f64)
}

/// Until the last records are read.
pub(super) fn open(api: Api, case: &Case<'_>, is_view: bool) -> Result<f64> {
    let (path, open) = ((api.input)(case)?, if is_view { api.view } else { api.open });
    let writer = is_view.then(|| (api.open)(case, &path)).transpose()?;
    let (store, ns) = timed(|| {
        let store = open(case, &path)?;
        look_up(store.as_ref(), Read::Last, case, case.records - Read::Last.count(case)).map(|()| store)
    })?;
    store.close()?;
    writer.map_or(Ok(()), Store::close).map(|()| ns)
}

/// Removes the older half.
pub(super) fn trim(api: Api, case: &Case<'_>) -> Result<f64> {
    with_input(api, case, |store| {
        let ((), ns) = timed(|| store.trim(case.records / 2))?;
        read_all(store, Read::Scan, case, case.records / 2..case.records).map(|()| ns)
    })
}

/// Returns the time of a backup, and that of its restore.
pub(super) fn backup(api: Api, case: &Case<'_>) -> Result<[f64; 2]> {
    let (backup, restored) = (case.scratch("backup"), case.scratch("out"));
    let ((), backup_ns) = with_input(api, case, |store| timed(|| store.backup(&backup)))?;
    let ((), restore_ns) = timed(|| (api.restore)(&backup, &restored))?;
    check(api, case, &restored, 0..case.records)?;
    Ok([backup_ns, restore_ns].map(|ns| ns / case.records as f64))
}
