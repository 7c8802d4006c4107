//! The current state of the remote manifest: which offsets of which partition are in which object.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::detail::FileNumber;
use thalweg::internal::RemoteFrom;
use thalweg::internal::record::{AgeRule, Size, is_ahead};
use thalweg::internal::segment::Run;
use thalweg::{Offset, PartitionId};

use super::edit::{Change, Edit, ObjectMeta, TieredPartition};
use super::file_set::{FileSet, epoch_of};
use super::op::{Garbage, Op};
use super::page::Page;
use super::version::Version;
pub use crate::tier::error::Conflict;

/// A run and the object it is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    /// The object.
    pub file: FileNumber,
    /// The run.
    pub run: Run,
}

/// A partition and its runs, in offset order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionEntry {
    /// Its description.
    pub meta: TieredPartition,
    /// Its runs.
    pub runs: Vec<Placed>,
}

impl PartitionEntry {
    /// The offset after the last stored record.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.runs.last().map_or(self.meta.start, |last| last.run.end_offset.max(self.meta.start))
    }

    /// Bytes of its batches.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.runs.iter().map(|placed| placed.run.bytes).sum()
    }

    /// Its bytes in the store, before and after compression.
    #[must_use]
    pub fn size(&self) -> Size {
        let unpacked_bytes = self.runs.iter().map(|placed| placed.run.unpacked_bytes()).sum();
        Size { bytes: self.bytes(), unpacked_bytes }
    }
}

/// An object, and how many of its runs partitions still refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object {
    /// Its description.
    pub meta: ObjectMeta,
    /// The number of its runs that partitions refer to.
    pub live_runs: u32,
    /// Their bytes.
    pub live_bytes: u64,
}

/// The state of the remote manifest at one version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The version.
    pub number: u64,
    /// The newest version that is a snapshot.
    pub snapshot: u64,
    /// The checksum of this version.
    pub crc: u32,
    /// The owner's epoch.
    pub epoch: u32,
    /// The owner: a data directory's identity.
    pub owner: u128,
    /// Partitions by number.
    pub partitions: BTreeMap<u32, PartitionEntry>,
    /// Objects by file.
    pub objects: BTreeMap<FileNumber, Object>,
    pub(super) by_id: BTreeMap<PartitionId, u32>,
    pub(super) by_name: BTreeSet<(String, u32)>,
    /// No partition has had this number or a higher one, since format 2.
    pub(super) next_number: u32,
    /// The epoch in which the manifest entered format 2. None in format 1.
    pub(crate) first_epoch: Option<u32>,
    pub(crate) pages: BTreeMap<FileNumber, Page>,
    /// The number of objects that only pages list, and their bytes. Each such object has one run.
    pub(super) paged_objects: u64,
    pub(super) paged_bytes: u64,
    /// The objects that hold dead runs beside live ones.
    pub(crate) dirty: BTreeSet<FileNumber>,
    pub(crate) garbage: BTreeMap<FileNumber, Garbage>,
    /// The file numbers that have been committed or given up. No commit may add one of them.
    pub(crate) settled: FileSet,
    /// Where the scrub of `objects` continues.
    pub(crate) scrub_next: FileNumber,
}

impl Catalog {
    /// The partition that has this id in the owner's directory.
    #[must_use]
    pub fn of_id(&self, id: PartitionId) -> Option<&PartitionEntry> {
        self.partitions.get(self.by_id.get(&id)?)
    }

    /// The latest partition of that name.
    pub(crate) fn of_name(&self, name: &str) -> Option<&PartitionEntry> {
        let (_, number) =
            self.by_name.range((name.to_owned(), 0)..=(name.to_owned(), u32::MAX)).next_back()?;
        self.partitions.get(number)
    }

    /// A number that no partition of the catalog has.
    #[must_use]
    pub fn next_partition(&self) -> u32 {
        self.partitions.last_key_value().map_or(0, |(number, _)| number + 1).max(self.next_number)
    }

    /// The number of objects with records, including those that only index pages list.
    #[must_use]
    pub fn object_count(&self) -> u64 {
        self.objects.len() as u64 + self.paged_objects
    }

    /// The bytes of those objects.
    #[must_use]
    pub fn object_bytes(&self) -> u64 {
        self.objects.values().map(|object| object.meta.bytes).sum::<u64>() + self.paged_bytes
    }

    /// The bytes of all partitions' batches before compression.
    #[must_use]
    pub fn unpacked_bytes(&self) -> u64 {
        self.partitions.values().flat_map(|kept| &kept.runs).map(|placed| placed.run.unpacked_bytes()).sum()
    }

    /// The number of a partition's runs, including those in index pages. Each is in another object.
    #[must_use]
    pub fn run_count(&self, runs: &[Placed]) -> u64 {
        runs.iter().map(|placed| if self.is_page(placed) { placed.run.entry_count.into() } else { 1 }).sum()
    }

    /// The runs and page summaries in the root.
    pub(crate) fn root_runs(&self) -> usize {
        self.partitions.values().map(|kept| kept.runs.len()).sum()
    }

    /// Whether this is the summary of an index page.
    pub(crate) fn is_page(&self, placed: &Placed) -> bool {
        self.pages.contains_key(&placed.file)
    }

    /// Whether a file was written in format 1.
    pub(crate) fn is_legacy(&self, file: FileNumber) -> bool {
        self.first_epoch.is_none_or(|first| epoch_of(file) < first)
    }

    /// Whether a commit may add a file with this number.
    pub(crate) fn accepts(&self, file: FileNumber) -> bool {
        self.first_epoch.is_none() || !self.is_legacy(file) && !self.settled.contains(file)
    }

    /// Whether a listed object may be in use or is known as garbage. A committed file may be in a page.
    pub(crate) fn may_know(&self, file: FileNumber) -> bool {
        self.objects.contains_key(&file)
            || self.garbage.contains_key(&file)
            || !self.pages.is_empty() && self.settled.contains(file)
    }

    /// The time of a run's newest record, ms. Batches without a timestamp count from their upload.
    pub(crate) fn newest_ms(&self, placed: &Placed) -> i64 {
        if !placed.run.has_untimed() {
            return placed.run.max_timestamp_ms;
        }
        placed.run.newest_ms(self.objects.get(&placed.file).map_or(i64::MAX, |object| object.meta.created_ms))
    }

    /// The time from which the age of a run's newest record counts, ms. None if it is unusable at `now_ms`.
    pub(crate) fn since_ms(&self, placed: &Placed, rule: AgeRule, now_ms: i64) -> Option<i64> {
        rule.known_since_ms(self.newest_ms(placed), placed.run.arrival_ms(), now_ms)
    }

    /// The creation time of a run's object, unless the clock was ahead then. None for a page.
    pub(crate) fn created_ms(&self, placed: &Placed, now_ms: i64) -> Option<i64> {
        Some(self.objects.get(&placed.file)?.meta.created_ms).filter(|it| !is_ahead(*it, now_ms))
    }

    /// Where a fetch begins: the first run that may hold it.
    #[must_use]
    pub fn locate(&self, id: PartitionId, from: RemoteFrom) -> Option<Placed> {
        let kept = self.of_id(id)?;
        let at = match from {
            RemoteFrom::Offset(wanted) => kept.runs.partition_point(|placed| placed.run.end_offset <= wanted),
            RemoteFrom::Timestamp(wanted) => kept.runs.iter().position(|placed| {
                self.newest_ms(placed) >= wanted && placed.run.end_offset > kept.meta.start
            })?,
        };
        kept.runs.get(at).copied()
    }

    /// Applies the next version.
    ///
    /// # Errors
    /// [`Conflict`] if it follows another state or breaks a rule; nothing has changed then.
    pub fn apply(&mut self, edit: &Edit, crc: u32) -> Result<(), Conflict> {
        self.advance(Version::of(edit.clone())?, crc)
    }

    /// Checks that these changes can be applied, by trying them on a copy of the entries that they touch.
    ///
    /// # Errors
    /// [`Conflict`] if they break a rule.
    pub fn check(&self, changes: &[Change]) -> Result<(), Conflict> {
        let ops = Vec::from_iter(changes.iter().cloned().map(Op::Change));
        self.excerpt(&ops).apply_all(&ops)
    }
}

#[cfg(test)]
mod tests {
    use thalweg::config::PartitionSettings;

    use super::*;
    use crate::tier::manifest::edit::TieredRun;
    use crate::tier::manifest::edit::tests::{object, partition, run};

    /// The whole state, as the changes that build it from an empty catalog.
    fn as_changes(catalog: &Catalog) -> Vec<Change> {
        let partitions = catalog.partitions.values().map(|kept| Change::Partition(kept.meta.clone()));
        let mut runs: BTreeMap<FileNumber, Vec<TieredRun>> = BTreeMap::new();
        for (number, kept) in &catalog.partitions {
            for placed in &kept.runs {
                runs.entry(placed.file).or_default().push(TieredRun { partition: *number, run: placed.run });
            }
        }
        let objects = catalog.objects.values().map(|object| {
            let runs = runs.remove(&object.meta.file).unwrap_or_default();
            Change::Added { object: object.meta, runs, replaces: Vec::new() }
        });
        partitions.chain(objects.collect::<Vec<_>>()).collect()
    }

    fn edit(catalog: &Catalog, changes: Vec<Change>) -> Edit {
        let number = catalog.number + 1;
        let snapshot = if number == 1 { 1 } else { catalog.snapshot };
        Edit { number, snapshot, previous: catalog.crc, epoch: 1, owner: 1, attempt: 0, changes }
    }

    fn added(file: u64, runs: Vec<TieredRun>) -> Change {
        Change::Added { object: object(file), runs, replaces: Vec::new() }
    }

    #[track_caller]
    fn take(catalog: &mut Catalog, changes: Vec<Change>) -> Result<(), Conflict> {
        let edit = edit(catalog, changes);
        catalog.apply(&edit, edit.number as u32 + 40)
    }

    fn filled() -> Catalog {
        let mut catalog = Catalog::default();
        let partitions = vec![Change::Partition(partition(0)), Change::Partition(partition(1))];
        take(&mut catalog, partitions).unwrap();
        take(&mut catalog, vec![added(1, vec![run(0, 0, 10), run(1, 0, 5)])]).unwrap();
        take(&mut catalog, vec![added(2, vec![run(0, 10, 30)])]).unwrap();
        catalog
    }

    #[test]
    fn runs_are_found_by_offset_and_by_time() {
        let catalog = filled();
        let at = |from| catalog.locate(PartitionId(100), from).map(|placed| placed.file.0);
        assert_eq!(at(RemoteFrom::Offset(Offset(9))), Some(1));
        assert_eq!(at(RemoteFrom::Offset(Offset(10))), Some(2));
        assert_eq!(at(RemoteFrom::Offset(Offset(30))), None);
        assert_eq!(at(RemoteFrom::Timestamp(10)), Some(1));
        assert_eq!(at(RemoteFrom::Timestamp(11)), Some(2));
        assert_eq!(at(RemoteFrom::Timestamp(31)), None);
    }

    #[test]
    fn offsets_can_neither_be_missing_nor_be_there_twice() {
        let before = filled();
        for base in [29, 31] {
            let mut catalog = before.clone();
            let refused = take(&mut catalog, vec![added(3, vec![run(0, base, 40)])]);
            assert!(matches!(refused, Err(Conflict::Seam { .. })), "{base}: {refused:?}");
            assert_eq!(catalog, before);
        }
    }

    #[test]
    fn gaps_of_a_partition_that_was_compacted_stay() {
        let mut catalog = Catalog::default();
        let compacted = |compact| {
            let meta = partition(0);
            Change::Partition(TieredPartition {
                config: PartitionSettings { compact, ..meta.config },
                ..meta
            })
        };
        take(&mut catalog, vec![compacted(true)]).unwrap();
        take(&mut catalog, vec![added(1, vec![run(0, 5, 10)])]).unwrap();
        take(&mut catalog, vec![added(2, vec![run(0, 20, 30)])]).unwrap();
        take(&mut catalog, vec![compacted(false)]).unwrap();
        let number = catalog.number + 1;
        let all = Edit { snapshot: number, ..edit(&catalog, as_changes(&catalog)) };
        Catalog::default().apply(&all, 99).unwrap();
        assert!(take(&mut catalog, vec![added(3, vec![run(0, 31, 40)])]).is_err());
        take(&mut catalog, vec![added(3, vec![run(0, 30, 40)])]).unwrap();
    }

    #[test]
    fn what_is_below_the_start_lets_go_of_its_object() {
        let mut catalog = filled();
        let meta = TieredPartition { start: Offset(12), ..partition(0) };
        take(&mut catalog, vec![Change::Partition(meta)]).unwrap();
        let live: Vec<_> = catalog.objects.values().map(|object| object.live_runs).collect();
        assert_eq!(live, [1, 1]);
        take(&mut catalog, vec![Change::Dropped(1)]).unwrap();
        assert_eq!(catalog.objects[&FileNumber(1)].live_runs, 0);
        take(&mut catalog, vec![Change::Removed(FileNumber(1))]).unwrap();
        assert_eq!(catalog.of_id(PartitionId(100)).unwrap().end(), Offset(30));
    }

    #[test]
    fn objects_are_replaced_in_one_step() {
        let mut catalog = filled();
        let replaces = vec![FileNumber(1), FileNumber(2)];
        let runs = vec![run(0, 0, 30), run(1, 0, 5)];
        let merged = Change::Added { object: object(3), runs, replaces };
        let gone = [1, 2].map(|file| Change::Removed(FileNumber(file)));
        assert!(take(&mut catalog, gone.to_vec()).is_err(), "still referred to");
        take(&mut catalog, [merged].into_iter().chain(gone).collect()).unwrap();
        assert_eq!(catalog.partitions[&0].runs.len(), 1);
    }

    #[test]
    fn a_step_that_says_everything_says_the_same() {
        let catalog = filled();
        let number = catalog.number + 1;
        let all = Edit { snapshot: number, ..edit(&catalog, as_changes(&catalog)) };
        let mut copy = Catalog::default();
        copy.apply(&all, 99).unwrap();
        let mut there = catalog.clone();
        there.apply(&all, 99).unwrap();
        assert_eq!(copy, there);
        assert_eq!((copy.partitions, copy.objects), (catalog.partitions, catalog.objects));
    }

    #[test]
    fn a_step_out_of_its_place_is_refused() {
        let mut catalog = filled();
        let good = edit(&catalog, vec![]);
        for bad in [Edit { number: 9, ..good.clone() }, Edit { previous: 1, ..good }] {
            assert!(matches!(catalog.apply(&bad, 0), Err(Conflict::Order { .. })));
        }
    }
}
