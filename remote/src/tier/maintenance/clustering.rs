//! Clusters records by partition.
//!
//! An object that many partitions share has a short run of each. Rewriting dozens of such objects by
//! partition saves readers as many requests, and keeps the manifest small, since it lists every run. Each
//! commit adds one new object and moves its partitions out of the old ones, which are deleted once they are
//! unreferenced.

use std::collections::BTreeSet;

use thalweg::FileNumber;

use super::rewrite::Stretch;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Object, PartitionEntry, Placed};
use crate::tier::worker::Worker;

/// A run is short if this many fit in an object.
const SHORT: u64 = 16;
/// Most input objects: each new object costs a request to each of them.
const OBJECTS_MAX: u64 = 64;
/// Least average number of runs that become one, to justify rewriting their bytes.
const GAIN_MIN: usize = 4;

/// What becomes one object.
#[derive(Debug, PartialEq, Eq)]
struct Clustered {
    /// Partitions by their numbers, in the order of their ids, each with all that it has in `files`.
    partitions: Vec<(u32, Vec<Placed>)>,
    files: Vec<FileNumber>,
}

/// Whether an object has short runs of several partitions, or is half empty: what was collated has neither.
fn is_scattered(object: &Object, bytes_max: u64) -> bool {
    // A run that was made long enough is a little shorter than what was wanted.
    let short_bytes = bytes_max / SHORT / 2;
    let runs = u64::from(object.live_runs);
    (runs > 1 || runs == 1 && is_half_empty(object)) && object.live_bytes / runs < short_bytes
}

/// The oldest object that may be worth it, but for those.
fn candidate(catalog: &Catalog, bytes_max: u64, but: [&BTreeSet<FileNumber>; 2]) -> Option<FileNumber> {
    let objects = catalog.objects.values().filter(|object| {
        is_scattered(object, bytes_max) && !but.iter().any(|files| files.contains(&object.meta.file))
    });
    Some(objects.min_by_key(|object| age(object))?.meta.file)
}

fn age(object: &Object) -> (i64, FileNumber) {
    (object.meta.created_ms, object.meta.file)
}

/// Finds partitions that have short runs in this object and in many younger ones.
fn pick(
    catalog: &Catalog,
    oldest: FileNumber,
    bytes_max: u64,
    damaged: &BTreeSet<FileNumber>,
) -> Option<Clustered> {
    let oldest = catalog.objects.get(&oldest)?;
    // Those with the same partitions: each shard has its own objects.
    let mut like_it = BTreeSet::new();
    for kept in catalog.partitions.values() {
        if kept.runs.iter().any(|placed| placed.file == oldest.meta.file) {
            like_it.extend(kept.runs.iter().map(|placed| placed.file));
        }
    }
    let mut objects: Vec<_> =
        like_it.difference(damaged).filter_map(|file| catalog.objects.get(file)).collect();
    objects.retain(|object| is_scattered(object, bytes_max) && age(object) >= age(oldest));
    objects.sort_by_key(|object| age(object));
    // So many of them that what a partition has in all is no longer short.
    let wanted = bytes_max / SHORT * u64::from(oldest.live_runs) / oldest.live_bytes.max(1);
    let wanted = wanted.clamp(GAIN_MIN as u64, OBJECTS_MAX) as usize;
    let some = objects.get(..wanted)?;
    let files: Vec<_> = some.iter().map(|object| object.meta.file).collect();
    let within: BTreeSet<_> = files.iter().copied().collect();
    let of_files = |kept: &PartitionEntry| -> Vec<Placed> {
        kept.runs.iter().filter(|placed| within.contains(&placed.file)).copied().collect()
    };
    let mut all: Vec<_> = catalog.partitions.iter().map(|(number, kept)| (*number, of_files(kept))).collect();
    all.retain(|(_, runs)| !runs.is_empty());
    let runs: usize = all.iter().map(|(_, runs)| runs.len()).sum();
    // Finish what was started: a half-empty object takes as much space as a full one.
    if runs < GAIN_MIN * all.len() && !some.iter().any(|object| is_half_empty(object)) {
        return None;
    }
    all.sort_by_key(|(_, runs)| runs[0].run.partition);
    Some(first_object(catalog, all, files, bytes_max))
}

fn is_half_empty(object: &Object) -> bool {
    // Padding cannot be reclaimed.
    const PADDING_BYTES: u64 = 8 << 10;
    object.meta.footer_position.saturating_sub(object.live_bytes) > object.live_bytes.max(PADDING_BYTES)
}

/// As many partitions as one object takes. One that has too much for it, or whose runs do not follow each
/// other, gets one by itself for the first of them.
fn first_object(
    catalog: &Catalog,
    all: Vec<(u32, Vec<Placed>)>,
    files: Vec<FileNumber>,
    bytes_max: u64,
) -> Clustered {
    let mut partitions: Vec<(u32, Vec<Placed>)> = Vec::new();
    let mut left = bytes_max;
    for (number, runs) in all {
        let fitting = follow_each_other(&catalog.partitions[&number], &runs, bytes_max);
        if fitting < runs.len() {
            if partitions.is_empty() {
                let runs = runs[..fitting].to_vec();
                let files = runs.iter().map(|placed| placed.file).collect();
                return Clustered { partitions: vec![(number, runs)], files };
            }
            break;
        }
        let bytes: u64 = runs.iter().map(|placed| placed.run.bytes).sum();
        // After a recovery a partition may have the id that another one had.
        let is_taken =
            partitions.last().is_some_and(|(_, last)| last[0].run.partition == runs[0].run.partition);
        if !partitions.is_empty() && (bytes > left || is_taken) {
            break;
        }
        left = left.saturating_sub(bytes);
        partitions.push((number, runs));
    }
    Clustered { partitions, files }
}

/// How many of these runs of a partition can become one: at least the first.
fn follow_each_other(kept: &PartitionEntry, runs: &[Placed], bytes_max: u64) -> usize {
    let first = kept.runs.iter().position(|placed| *placed == runs[0]).unwrap_or(0);
    let (mut bytes, id) = (0, runs[0].run.partition);
    let fits = |(placed, next): &(&Placed, &Placed)| {
        bytes += placed.run.bytes;
        placed == next && placed.run.partition == id && bytes <= bytes_max
    };
    runs.iter().zip(&kept.runs[first..]).take_while(fits).count().max(1)
}

impl Worker {
    /// Makes one object, if the next one that has short runs is worth it. Returns whether there may be more.
    pub(crate) async fn cluster_next(&mut self) -> Result<bool, TierError> {
        let bytes_max = self.config.object_bytes_max;
        let picked = {
            let catalog = self.manifest.catalog().read();
            let Some(oldest) = candidate(&catalog, bytes_max, [&self.left, &self.damaged]) else {
                // There may be more like them the next time.
                self.left.clear();
                return Ok(false);
            };
            let picked = pick(&catalog, oldest, bytes_max, &self.damaged);
            if picked.is_none() {
                self.left.insert(oldest);
            }
            picked
        };
        let Some(Clustered { partitions, files }) = picked else { return Ok(true) };
        let stretches = {
            let catalog = self.manifest.catalog().read();
            Vec::from_iter(partitions.iter().map(|(number, runs)| Stretch::of(&catalog, *number, runs)))
        };
        match self.rewrite(stretches).await {
            Ok(is_committed) => self.shared.merged(is_committed.into()),
            Err(TierError::Store(error)) if error.is_loss() => return self.find_corrupt(&files).await,
            Err(error) => return Err(error),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use thalweg::segment::Run;

    use super::*;
    use crate::tier::manifest::edit::tests::{object, partition, run};
    use crate::tier::manifest::edit::{Change, Edit, ObjectMeta, TieredRun};

    const BYTES: u64 = 1_000_000;

    fn added(file: u64, runs: Vec<TieredRun>, replaces: Vec<FileNumber>) -> Change {
        let footer_position = runs.iter().map(|run| run.run.bytes).sum();
        Change::Added { object: ObjectMeta { footer_position, ..object(file) }, runs, replaces }
    }

    /// Full objects, each with the next ten offsets of so many partitions.
    fn catalog(objects: u64, partitions: u32) -> Catalog {
        let short = |number, at| {
            let TieredRun { partition, run } = run(number, at * 10, at * 10 + 10);
            TieredRun { partition, run: Run { bytes: BYTES / u64::from(partitions), ..run } }
        };
        let known = (0..partitions).map(|number| Change::Partition(partition(number)));
        let runs = |at| (0..partitions).map(|number| short(number, at)).collect();
        let changes = known.chain((0..objects).map(|at| added(at, runs(at), Vec::new()))).collect();
        let edit = Edit { number: 1, snapshot: 1, previous: 0, epoch: 1, owner: 1, attempt: 1, changes };
        let mut catalog = Catalog::default();
        catalog.apply(&edit, 0).unwrap();
        catalog
    }

    /// The first that is worth it.
    fn pick_any(catalog: &Catalog) -> Option<Clustered> {
        let (mut left, none) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let oldest = candidate(catalog, BYTES, [&left, &none])?;
            if let Some(picked) = pick(catalog, oldest, BYTES, &none) {
                return Some(picked);
            }
            left.insert(oldest);
        }
    }

    fn pick_one(catalog: &Catalog) -> Option<(Vec<u32>, usize)> {
        let Clustered { partitions, files } = pick_any(catalog)?;
        Some((partitions.iter().map(|(number, _)| *number).collect(), files.len()))
    }

    #[test]
    fn partitions_with_short_runs_in_many_objects_are_brought_together() {
        assert_eq!(pick_one(&catalog(100, 10)), None, "a tenth of an object is not short");
        assert_eq!(pick_one(&catalog(5, 100)), None, "too few of them yet");
        assert_eq!(pick_one(&catalog(6, 100)), Some(((0..16).collect(), 6)), "6 % of an object each");
        assert_eq!(pick_one(&catalog(100, 1000)).map(|(_, files)| files), Some(62));
    }

    #[test]
    fn what_has_begun_is_seen_through_and_then_left_alone() {
        let mut catalog = catalog(6, 100);
        let mut steps = 0;
        while let Some(Clustered { partitions, files }) = pick_any(&catalog) {
            steps += 1;
            let joined = |(number, runs): &(u32, Vec<Placed>)| {
                let bytes = runs.iter().map(|placed| placed.run.bytes).sum();
                let all = run(*number, runs[0].run.base_offset.0, runs[runs.len() - 1].run.end_offset.0);
                TieredRun { run: Run { bytes, ..all.run }, ..all }
            };
            let changes = vec![added(100 + steps, partitions.iter().map(joined).collect(), files)];
            let (number, previous) = (catalog.number + 1, catalog.crc);
            let edit = Edit { number, snapshot: 1, previous, epoch: 1, owner: 1, attempt: 1, changes };
            catalog.apply(&edit, 0).unwrap();
        }
        let left = catalog.objects.values().filter(|object| object.live_runs > 0).count();
        assert_eq!((steps, left), (7, 7), "six full ones, and the rest");
        assert!(catalog.partitions.values().all(|kept| kept.runs.len() == 1));
    }

    #[test]
    fn a_partition_with_something_between_its_runs_does_not_keep_the_others_waiting() {
        let mut catalog = catalog(3, 100);
        let step = |catalog: &mut Catalog, changes| {
            let (number, previous) = (catalog.number + 1, catalog.crc);
            let edit = Edit { number, snapshot: 1, previous, epoch: 1, owner: 1, attempt: 1, changes };
            catalog.apply(&edit, 0).unwrap();
        };
        // Much of the first one comes at once, and has an object to itself.
        let burst = run(0, 30, 1000);
        let burst = TieredRun { run: Run { bytes: BYTES, ..burst.run }, ..burst };
        step(&mut catalog, vec![added(50, vec![burst], Vec::new())]);
        for at in 0..3 {
            let next = |number| {
                let base = if number == 0 { 1000 } else { 30 } + at * 10;
                let one = run(number, base, base + 10);
                TieredRun { run: Run { bytes: BYTES / 100, ..one.run }, ..one }
            };
            step(&mut catalog, vec![added(60 + at, (0..100).map(next).collect(), Vec::new())]);
        }
        for steps in 0.. {
            assert!(steps < 20, "it goes on for ever");
            let Some(Clustered { partitions, files }) = pick_any(&catalog) else { break };
            let joined = |(number, runs): &(u32, Vec<Placed>)| {
                let bytes = runs.iter().map(|placed| placed.run.bytes).sum();
                let all = run(*number, runs[0].run.base_offset.0, runs[runs.len() - 1].run.end_offset.0);
                TieredRun { run: Run { bytes, ..all.run }, ..all }
            };
            let runs = partitions.iter().map(joined).collect();
            step(&mut catalog, vec![added(100 + steps, runs, files)]);
        }
        assert!(catalog.partitions.values().skip(1).all(|kept| kept.runs.len() == 1));
    }
}
