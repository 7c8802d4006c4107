//! Pure functions that decide what retention drops and which objects are merged.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::{FileNumber, Offset, PartitionId, Retention};

use crate::tier::manifest::catalog::{Catalog, Object, PartitionEntry, Placed};

/// The first offset that retention keeps. It drops entire runs, oldest first. `behind` is the number of bytes
/// not uploaded yet, and `newest_ms` gives the time of a run's newest record.
pub(crate) fn retained_start(
    kept: &PartitionEntry,
    behind: u64,
    now_ms: i64,
    newest_ms: impl Fn(&Placed) -> i64,
) -> Offset {
    let Retention { bytes_max, age_max_ms } = kept.meta.retention;
    let mut bytes = kept.bytes() + behind;
    let mut start = kept.meta.start;
    for placed in &kept.runs {
        let left = bytes - placed.run.bytes;
        // A time ahead of the clock keeps its run no longer than one of now would.
        let age_ms = now_ms.saturating_sub(newest_ms(placed).min(now_ms)) as u64;
        let too_many = bytes_max.is_some_and(|bytes_max| left >= bytes_max);
        if !too_many && age_max_ms.is_none_or(|age_max_ms| age_ms <= age_max_ms) {
            break;
        }
        (bytes, start) = (left, start.max(placed.run.end_offset));
    }
    start
}

/// Picks consecutive small objects to merge, skipping `damaged`. None may be more than half of the result,
/// which bounds write amplification.
pub(crate) fn pick_merge(
    catalog: &Catalog,
    fan_in: usize,
    bytes_max: u64,
    damaged: &BTreeSet<FileNumber>,
) -> Option<Vec<FileNumber>> {
    let mut objects: Vec<_> = catalog.objects.values().filter(|object| object.live_runs > 0).collect();
    // A merged object takes the position of its first input.
    objects.sort_by_key(|object| (object.meta.created_ms, object.meta.file));
    pick_among(catalog, &objects, fan_in, bytes_max, damaged).or_else(|| {
        // The objects of a cluster's nodes alternate in time, and only those of one writer fit together.
        objects.sort_by_key(|object| object.meta.file.0 >> 32);
        let mut writers = objects.chunk_by(|a, b| a.meta.file.0 >> 32 == b.meta.file.0 >> 32);
        writers.find_map(|objects| pick_among(catalog, objects, fan_in, bytes_max, damaged))
    })
}

fn pick_among(
    catalog: &Catalog,
    objects: &[&Object],
    fan_in: usize,
    bytes_max: u64,
    damaged: &BTreeSet<FileNumber>,
) -> Option<Vec<FileNumber>> {
    let is_small =
        |object: &&Object| object.meta.bytes < bytes_max / 2 && !damaged.contains(&object.meta.file);
    let rows = objects.chunk_by(|a, b| is_small(a) && is_small(b));
    for row in rows.filter(|row| row.len() >= 2) {
        for from in 0..row.len() {
            let mut total = 0;
            let fits = |object: &&&Object| {
                total += object.meta.bytes;
                total <= bytes_max
            };
            let some: Vec<_> = row[from..].iter().take(fan_in).take_while(fits).collect();
            let bytes: u64 = some.iter().map(|object| object.meta.bytes).sum();
            let largest = some.iter().map(|object| object.meta.bytes).max().unwrap_or(0);
            let is_full = some.len() == fan_in || from + some.len() < row.len();
            let files: Vec<_> = some.iter().map(|object| object.meta.file).collect();
            if is_full && some.len() >= 2 && 2 * largest <= bytes && fits_together(catalog, &files) {
                return Some(files);
            }
        }
    }
    None
}

/// Whether each partition has one run without a gap in all of these objects, and one id.
pub(crate) fn fits_together(catalog: &Catalog, files: &[FileNumber]) -> bool {
    let mut ids: BTreeMap<PartitionId, u32> = BTreeMap::new();
    catalog.partitions.iter().all(|(number, kept)| {
        let mut within = kept.runs.iter().enumerate().filter(|(_, placed)| files.contains(&placed.file));
        let Some((mut last, first)) = within.next() else { return true };
        let id = first.run.partition;
        let follows = within.all(|(at, placed)| {
            let next = at == last + 1 && placed.run.partition == id;
            last = at;
            next
        });
        follows && ids.insert(id, *number).is_none()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tier::manifest::edit::tests::{object, partition, run};
    use crate::tier::manifest::edit::{Change, Edit, ObjectMeta, TieredRun};

    fn catalog(objects: &[(u64, u64, Vec<TieredRun>)]) -> Catalog {
        let mut changes = vec![Change::Partition(partition(0)), Change::Partition(partition(1))];
        changes.extend(objects.iter().map(|(file, bytes, runs)| Change::Added {
            object: ObjectMeta { bytes: *bytes, ..object(*file) },
            runs: runs.clone(),
            replaces: Vec::new(),
        }));
        let edit = Edit { number: 1, snapshot: 1, previous: 0, epoch: 1, owner: 1, attempt: 1, changes };
        let mut catalog = Catalog::default();
        catalog.apply(&edit, 0).unwrap();
        catalog
    }

    #[test]
    fn whole_runs_go_that_are_too_many_or_too_old() {
        let catalog = catalog(&[(1, 9, vec![run(0, 0, 10)]), (2, 9, vec![run(0, 10, 30)])]);
        let kept = |bytes_max, age_max_ms| {
            let mut kept = catalog.partitions[&0].clone();
            kept.meta.retention = Retention { bytes_max, age_max_ms };
            kept
        };
        let start = |kept: &PartitionEntry, behind, now_ms| {
            retained_start(kept, behind, now_ms, |placed| placed.run.max_timestamp_ms).0
        };
        assert_eq!(start(&kept(None, None), 0, 1 << 40), 0);
        assert_eq!(start(&kept(Some(201), None), 0, 0), 0, "300 bytes in runs of 100 and 200");
        assert_eq!(start(&kept(Some(200), None), 0, 0), 10);
        assert_eq!(start(&kept(Some(201), None), 1, 0), 10, "what is on disk only counts");
        assert_eq!(start(&kept(None, Some(5)), 0, 15), 0);
        assert_eq!(start(&kept(None, Some(5)), 0, 16), 10);
        assert_eq!(start(&kept(None, Some(5)), 0, 99), 30);
        assert_eq!(start(&kept(None, Some(5)), 0, -99), 0, "a clock that jumped back deletes nothing");
    }

    #[track_caller]
    fn check(sizes: &[u64], want: Option<&[u64]>) {
        let objects: Vec<_> =
            (0..).zip(sizes).map(|(at, bytes)| (at, *bytes, vec![run(0, at * 10, at * 10 + 10)])).collect();
        let found = pick_merge(&catalog(&objects), 3, 1000, &BTreeSet::new());
        assert_eq!(
            found,
            want.map(|files| files.iter().map(|file| FileNumber(*file)).collect()),
            "{sizes:?}"
        );
    }

    #[test]
    fn small_objects_in_a_row_are_merged() {
        check(&[10, 10], None);
        check(&[10, 10, 10], Some(&[0, 1, 2]));
        check(&[900, 10, 10, 10], Some(&[1, 2, 3]));
        check(&[10, 900, 10, 10], None);
        check(&[400, 10, 10], None); // most of it would be written again for little
        check(&[400, 10, 10, 10], Some(&[1, 2, 3]));
        check(&[400, 400, 400], Some(&[0, 1])); // as many as fit
    }

    #[test]
    fn objects_that_do_not_follow_each_other_stay() {
        let apart = [
            (0, 10, vec![run(0, 0, 10), run(1, 0, 5)]),
            (1, 900, vec![run(1, 5, 6)]),
            (2, 10, vec![run(0, 10, 20), run(1, 6, 9)]),
        ];
        let catalog = catalog(&apart);
        let files = |numbers: &[u64]| numbers.iter().map(|file| FileNumber(*file)).collect::<Vec<_>>();
        assert!(!fits_together(&catalog, &files(&[0, 2])));
        assert!(fits_together(&catalog, &files(&[0, 1, 2])));
    }
}
