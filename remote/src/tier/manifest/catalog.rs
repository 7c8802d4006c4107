//! The current state of the remote manifest: which offsets of which partition are in which object.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::segment::Run;
use thalweg::{FileNumber, Offset, PartitionId, RemoteFrom};

use super::edit::{Change, Edit, ObjectMeta, TieredPartition, TieredRun};

/// Why a manifest version cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// It does not follow the current version.
    #[error("version {found} of the remote manifest does not follow version {last}")]
    Order {
        /// The current version.
        last: u64,
        /// The one refused.
        found: u64,
    },
    /// An object is added twice, or removed without being there.
    #[error("a change to the remote manifest conflicts with the state of object {0}")]
    Object(FileNumber),
    /// A partition is changed without being there.
    #[error("a change to the remote manifest conflicts with the state of partition {0}")]
    Partition(u32),
    /// Offsets would be missing, or there twice.
    #[error(
        "{name}: the records in object {file} begin at offset {base}, but the previous ones end at {end}"
    )]
    Seam {
        /// The partition's name.
        name: String,
        /// The object.
        file: FileNumber,
        /// Where the run begins.
        base: Offset,
        /// Where it should.
        end: Offset,
    },
}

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
    /// What is known of it.
    pub meta: TieredPartition,
    /// Its runs.
    pub runs: Vec<Placed>,
}

impl PartitionEntry {
    /// The offset after the last one kept.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.runs.last().map_or(self.meta.start, |last| last.run.end_offset.max(self.meta.start))
    }

    /// Bytes of its batches.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.runs.iter().map(|placed| placed.run.bytes).sum()
    }
}

/// An object, and how many of its runs partitions still refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object {
    /// What is known of it.
    pub meta: ObjectMeta,
    /// Runs that are wanted.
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
    by_id: BTreeMap<PartitionId, u32>,
}

impl Catalog {
    /// The partition that has this id in the owner's directory.
    #[must_use]
    pub fn of_id(&self, id: PartitionId) -> Option<&PartitionEntry> {
        self.partitions.get(self.by_id.get(&id)?)
    }

    /// Gives each partition the id that it has in a cluster node's directory, or one that none has there.
    pub(super) fn localize(&mut self, id_of: impl Fn(&str) -> Option<PartitionId>) {
        self.by_id.clear();
        for (number, kept) in &mut self.partitions {
            kept.meta.id = id_of(&kept.meta.name).unwrap_or(PartitionId(u32::MAX - number));
            self.by_id.insert(kept.meta.id, *number);
        }
    }

    /// A number that no partition of the catalog has.
    #[must_use]
    pub fn next_partition(&self) -> u32 {
        self.partitions.last_key_value().map_or(0, |(number, _)| number + 1)
    }

    /// The time of a run's newest record, ms. Batches without a timestamp count from their upload.
    pub(crate) fn newest_ms(&self, placed: &Placed) -> i64 {
        placed.run.newest_ms(self.objects.get(&placed.file).map_or(i64::MAX, |object| object.meta.created_ms))
    }

    /// The creation time of an object that replaces `files`. The oldest one keeps its place in the order of
    /// objects; but batches without a timestamp age by it, and must not become older than they are.
    pub(crate) fn merged_created_ms(&self, files: &[FileNumber]) -> Option<i64> {
        let mut runs = self.partitions.values().flat_map(|kept| &kept.runs);
        let has_untimed = runs.any(|placed| placed.run.has_untimed() && files.contains(&placed.file));
        let times = files.iter().filter_map(|file| Some(self.objects.get(file)?.meta.created_ms));
        if has_untimed { times.max() } else { times.min() }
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

    /// The whole state as changes of an empty one.
    #[must_use]
    pub fn as_changes(&self) -> Vec<Change> {
        let partitions = self.partitions.values().map(|kept| Change::Partition(kept.meta.clone()));
        let mut runs: BTreeMap<FileNumber, Vec<TieredRun>> = BTreeMap::new();
        for (number, kept) in &self.partitions {
            for placed in &kept.runs {
                runs.entry(placed.file).or_default().push(TieredRun { partition: *number, run: placed.run });
            }
        }
        let objects = self.objects.values().map(|object| {
            let runs = runs.remove(&object.meta.file).unwrap_or_default();
            Change::Added { object: object.meta, runs, replaces: Vec::new() }
        });
        partitions.chain(objects.collect::<Vec<_>>()).collect()
    }

    /// Applies the next version.
    ///
    /// # Errors
    /// [`Conflict`] if it follows another state or breaks a rule; nothing has changed then.
    pub fn apply(&mut self, edit: &Edit, crc: u32) -> Result<(), Conflict> {
        let anew = edit.snapshot == edit.number;
        let follows = self.number == 0 || edit.number == self.number + 1 && edit.previous == self.crc;
        if !(follows && (anew || self.number > 0)) {
            return Err(Conflict::Order { last: self.number, found: edit.number });
        }
        if anew {
            let mut next = Catalog::default();
            next.change_all(&edit.changes, true)?;
            *self = next;
        } else {
            self.check(&edit.changes)?;
            self.change_all(&edit.changes, false)?;
        }
        (self.number, self.snapshot, self.crc) = (edit.number, edit.snapshot, crc);
        (self.epoch, self.owner) = (edit.epoch, edit.owner);
        Ok(())
    }

    /// Whether these changes can be made: tried on a copy of what they touch.
    ///
    /// # Errors
    /// [`Conflict`] if they break a rule.
    pub fn check(&self, changes: &[Change]) -> Result<(), Conflict> {
        let numbers = partitions_of(changes).into_iter();
        let partitions = numbers.filter_map(|number| Some((number, self.partitions.get(&number)?.clone())));
        let files = objects_of(changes).into_iter();
        let objects = files.filter_map(|file| Some((file, *self.objects.get(&file)?)));
        let mut touched =
            Catalog { partitions: partitions.collect(), objects: objects.collect(), ..Catalog::default() };
        touched.change_all(changes, false)
    }

    /// With `anew`, the changes are a snapshot that restates known state.
    fn change_all(&mut self, changes: &[Change], anew: bool) -> Result<(), Conflict> {
        changes.iter().try_for_each(|change| self.change(change))?;
        let added = changes.iter().filter_map(|change| match change {
            Change::Added { object, .. } if !anew => Some(object.file),
            _ => None,
        });
        self.check_seams(changes, &added.collect())
    }

    fn change(&mut self, change: &Change) -> Result<(), Conflict> {
        match change {
            Change::Partition(meta) => self.set_partition(meta),
            Change::Dropped(number) => {
                let gone = self.partitions.remove(number).ok_or(Conflict::Partition(*number))?;
                self.by_id.remove(&gone.meta.id);
                gone.runs.iter().for_each(|placed| self.release(placed));
            }
            Change::Added { object: meta, runs, replaces } => {
                if self.objects.contains_key(&meta.file) {
                    return Err(Conflict::Object(meta.file));
                }
                self.objects.insert(meta.file, Object { meta: *meta, live_runs: 0, live_bytes: 0 });
                for TieredRun { partition, run } in runs {
                    self.replace_runs(*partition, replaces)?;
                    self.add_run(*partition, Placed { file: meta.file, run: *run })?;
                }
            }
            Change::Removed(file) => {
                let unused = |object: &Object| object.live_runs == 0;
                self.objects.get(file).copied().filter(unused).ok_or(Conflict::Object(*file))?;
                self.objects.remove(file);
            }
        }
        Ok(())
    }

    fn set_partition(&mut self, meta: &TieredPartition) {
        if let Some(known) = self.partitions.get_mut(&meta.number) {
            // After a recovery ids are others, and may be those that neighbours had.
            if self.by_id.get(&known.meta.id) == Some(&meta.number) {
                self.by_id.remove(&known.meta.id);
            }
            known.meta = meta.clone();
            let below = known.runs.partition_point(|placed| placed.run.end_offset <= meta.start);
            let gone: Vec<_> = known.runs.drain(..below).collect();
            gone.iter().for_each(|placed| self.release(placed));
        } else {
            self.partitions.insert(meta.number, PartitionEntry { meta: meta.clone(), runs: Vec::new() });
        }
        self.by_id.insert(meta.id, meta.number);
    }

    fn add_run(&mut self, partition: u32, placed: Placed) -> Result<(), Conflict> {
        let kept = self.partitions.get_mut(&partition).ok_or(Conflict::Partition(partition))?;
        let at = kept.runs.partition_point(|known| known.run.base_offset < placed.run.base_offset);
        kept.runs.insert(at, placed);
        if let Some(object) = self.objects.get_mut(&placed.file) {
            object.live_runs += 1;
            object.live_bytes += placed.run.bytes;
        }
        Ok(())
    }

    /// Lets go of a partition's runs in these objects.
    fn replace_runs(&mut self, partition: u32, files: &[FileNumber]) -> Result<(), Conflict> {
        if files.is_empty() {
            return Ok(());
        }
        let kept = self.partitions.get_mut(&partition).ok_or(Conflict::Partition(partition))?;
        let gone: Vec<_> = kept.runs.extract_if(.., |placed| files.contains(&placed.file)).collect();
        gone.iter().for_each(|placed| self.release(placed));
        Ok(())
    }

    fn release(&mut self, placed: &Placed) {
        if let Some(object) = self.objects.get_mut(&placed.file) {
            object.live_runs -= 1;
            object.live_bytes -= placed.run.bytes;
        }
    }

    /// Checks that no offset is stored twice and that new objects leave no gap. Partitions that are or were
    /// compacted may have gaps.
    fn check_seams(&self, changes: &[Change], added: &BTreeSet<FileNumber>) -> Result<(), Conflict> {
        for kept in partitions_of(changes).iter().filter_map(|number| self.partitions.get(number)) {
            let mut before: Option<&Placed> = None;
            for placed in &kept.runs {
                let is_new =
                    added.contains(&placed.file) || before.is_some_and(|before| added.contains(&before.file));
                let gap_fits = kept.meta.config.compact || !is_new;
                let (base, start) = (placed.run.base_offset, kept.meta.start);
                let end = before.map(|before| before.run.end_offset);
                let fits = match end {
                    None => base <= start || gap_fits,
                    Some(end) => base == end || base > end && gap_fits,
                };
                if !fits {
                    let (name, file) = (kept.meta.name.clone(), placed.file);
                    return Err(Conflict::Seam { name, file, base, end: end.unwrap_or(start) });
                }
                before = Some(placed);
            }
        }
        Ok(())
    }
}

/// The partitions that changes are about.
pub(super) fn partitions_of(changes: &[Change]) -> BTreeSet<u32> {
    let mut numbers = BTreeSet::new();
    for change in changes {
        match change {
            Change::Partition(meta) => drop(numbers.insert(meta.number)),
            Change::Dropped(number) => drop(numbers.insert(*number)),
            Change::Added { runs, .. } => numbers.extend(runs.iter().map(|run| run.partition)),
            Change::Removed(_) => {}
        }
    }
    numbers
}

/// The objects that join or go.
fn objects_of(changes: &[Change]) -> BTreeSet<FileNumber> {
    let file = |change: &Change| match change {
        Change::Added { object, .. } => Some(object.file),
        Change::Removed(file) => Some(*file),
        Change::Partition(_) | Change::Dropped(_) => None,
    };
    changes.iter().filter_map(file).collect()
}

#[cfg(test)]
mod tests {
    use thalweg::PartitionConfig;

    use super::*;
    use crate::tier::manifest::edit::tests::{object, partition, run};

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
            Change::Partition(TieredPartition { config: PartitionConfig { compact, ..meta.config }, ..meta })
        };
        take(&mut catalog, vec![compacted(true)]).unwrap();
        take(&mut catalog, vec![added(1, vec![run(0, 5, 10)])]).unwrap();
        take(&mut catalog, vec![added(2, vec![run(0, 20, 30)])]).unwrap();
        take(&mut catalog, vec![compacted(false)]).unwrap();
        let number = catalog.number + 1;
        let all = Edit { snapshot: number, ..edit(&catalog, catalog.as_changes()) };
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
        let all = Edit { snapshot: number, ..edit(&catalog, catalog.as_changes()) };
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
