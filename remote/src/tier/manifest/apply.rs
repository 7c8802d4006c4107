//! How changes apply to the root, and the rules that they must keep.
//!
//! A change costs what it touches: it is tried on an excerpt of the root, and only the seams beside its
//! runs are checked.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::PartitionId;
use thalweg::detail::FileNumber;
use thalweg::internal::segment::Run;
use thalweg_io::BLOCK;

use super::catalog::{Catalog, Conflict, Object, PartitionEntry, Placed};
use super::edit::{Change, ObjectMeta, TieredPartition, TieredRun};
use super::file_set::epoch_start;
use super::op::{Garbage, Op};
use super::page::{Page, PageMeta, PagedRun};
use super::version::{Body, Version};

/// The runs that a new object takes the place of.
pub(super) struct Replacement {
    files: BTreeSet<FileNumber>,
    /// In format 1, a new run replaces all that its partition has in the files.
    is_by_offsets: bool,
}

impl Replacement {
    pub(super) fn new(catalog: &Catalog, files: &[FileNumber]) -> Replacement {
        Replacement { files: files.iter().copied().collect(), is_by_offsets: catalog.first_epoch.is_some() }
    }

    pub(super) fn includes(&self, old: &Placed, new: &Run) -> bool {
        let (base, end) = (old.run.base_offset, old.run.end_offset);
        let overlaps = base < new.end_offset && end > new.base_offset;
        let is_within = base >= new.base_offset && end <= new.end_offset;
        (overlaps || is_within || !self.is_by_offsets) && self.files.contains(&old.file)
    }
}

impl PartitionEntry {
    /// Where the runs are that lie within a page's summary.
    pub(crate) fn covered_by(&self, summary: &Run) -> std::ops::Range<usize> {
        let from = self.runs.partition_point(|it| it.run.base_offset < summary.base_offset);
        from..self.runs.partition_point(|it| it.run.end_offset <= summary.end_offset).max(from)
    }

    /// Checks that the run at `at`, if there is one, continues its predecessor.
    fn check_seam(&self, at: usize, allows_gap: bool) -> Result<(), Conflict> {
        let Some(placed) = self.runs.get(at) else { return Ok(()) };
        let (base, start) = (placed.run.base_offset, self.meta.start);
        let end = at.checked_sub(1).map(|before| self.runs[before].run.end_offset);
        let fits = match end {
            None => base <= start || allows_gap,
            Some(end) => base == end || base > end && allows_gap,
        };
        let seam = || Conflict::Seam {
            name: self.meta.name.clone(),
            file: placed.file,
            base,
            end: end.unwrap_or(start),
        };
        if fits { Ok(()) } else { Err(seam()) }
    }
}

impl Catalog {
    /// Applies the next version. After an error nothing has changed.
    pub(crate) fn advance(&mut self, Version { header, body }: Version, crc: u32) -> Result<(), Conflict> {
        let follows = header.number == self.number + 1
            && header.previous == self.crc
            && self.first_epoch.is_none_or(|first| header.first_epoch == Some(first));
        match body {
            Body::Snapshot(root) if follows || self.number == 0 => *self = *root,
            Body::Changes(ops) if follows && self.number > 0 => {
                let mut trial = self.excerpt(&ops);
                trial.enter_format(header.first_epoch);
                trial.apply_all(&ops)?;
                self.enter_format(header.first_epoch);
                ops.iter().try_for_each(|op| self.apply_op(op))?;
            }
            _ => return Err(Conflict::Order { last: self.number, found: header.number }),
        }
        (self.number, self.snapshot, self.crc) = (header.number, header.snapshot, crc);
        (self.epoch, self.owner, self.first_epoch) = (header.epoch, header.owner, header.first_epoch);
        Ok(())
    }

    /// The root of a snapshot in format 1. Partitions that were compacted once may have gaps.
    pub(super) fn restate(changes: Vec<Change>) -> Result<Catalog, Conflict> {
        let mut root = Catalog::default();
        changes.into_iter().try_for_each(|change| root.apply_change(&change))?;
        for kept in root.partitions.values() {
            (0..kept.runs.len()).try_for_each(|at| kept.check_seam(at, true))?;
        }
        Ok(root)
    }

    /// Enters format 2, if that is new. The state that format 1 keeps only in memory is reset, so that all
    /// nodes agree.
    pub(super) fn enter_format(&mut self, first_epoch: Option<u32>) {
        let Some(first) = first_epoch.filter(|_| self.first_epoch.is_none()) else { return };
        self.first_epoch = first_epoch;
        self.garbage.clear();
        let dirty =
            self.objects.values().filter(|it| it.live_bytes + BLOCK as u64 <= it.meta.footer_position);
        self.dirty = dirty.map(|object| object.meta.file).collect();
        if self.number == 0 {
            self.settled.insert(0..epoch_start(first));
        }
    }

    /// A copy of what these changes touch. A partition that they only extend has just its last run.
    pub(super) fn excerpt<'a>(&self, ops: impl IntoIterator<Item = &'a Op>) -> Catalog {
        let (mut is_whole, mut files) = (BTreeMap::new(), Vec::new());
        let mut touch = |number: u32, whole: bool| *is_whole.entry(number).or_insert(false) |= whole;
        for op in ops {
            match op {
                Op::Change(Change::Partition(TieredPartition { number, .. }) | Change::Dropped(number))
                | Op::PageOut { partition: number, .. } => touch(*number, true),
                Op::Change(Change::Added { object, runs, replaces }) => {
                    files.push(object.file);
                    for TieredRun { partition, run } in runs {
                        let last = self.partitions.get(partition).and_then(|kept| kept.runs.last());
                        let extends = last.is_none_or(|last| run.base_offset >= last.run.end_offset);
                        touch(*partition, !replaces.is_empty() || !extends);
                    }
                }
                Op::Change(Change::Removed(file)) => files.push(*file),
                Op::PageIn { page, runs, .. } => {
                    files.extend(runs.iter().map(|it| it.object.file).chain([*page]));
                    self.pages.get(page).into_iter().for_each(|page| touch(page.partition, true));
                }
                Op::Dirty(_) | Op::Settle { .. } | Op::Deleted(_) | Op::Scrubbed { .. } => {}
            }
        }
        let mut excerpt = Catalog {
            number: self.number,
            next_number: self.next_partition(),
            first_epoch: self.first_epoch,
            settled: self.settled.clone(),
            ..Catalog::default()
        };
        for (number, is_whole) in is_whole {
            let Some(PartitionEntry { meta, runs }) = self.partitions.get(&number) else { continue };
            let runs = &runs[if is_whole { 0 } else { runs.len().saturating_sub(1) }..];
            files.extend(runs.iter().filter(|it| self.is_page(it)).map(|it| it.file));
            excerpt.partitions.insert(number, PartitionEntry { meta: meta.clone(), runs: runs.to_vec() });
        }
        for file in files {
            excerpt.objects.extend(self.objects.get(&file).map(|object| (file, *object)));
            excerpt.pages.extend(self.pages.get(&file).map(|page| (file, *page)));
            excerpt.dirty.extend(self.dirty.get(&file));
        }
        excerpt
    }

    pub(super) fn apply_all(&mut self, ops: &[Op]) -> Result<(), Conflict> {
        ops.iter().try_for_each(|op| self.apply_op(op))?;
        self.check_seams(ops)
    }

    /// Checks that no offset is stored twice, and that new runs leave no gap unless they are compacted.
    pub(super) fn check_seams(&self, ops: &[Op]) -> Result<(), Conflict> {
        for op in ops {
            let Op::Change(Change::Added { object, runs, .. }) = op else { continue };
            for TieredRun { partition, run } in runs {
                let Some(kept) = self.partitions.get(partition) else { continue };
                let first = kept.runs.partition_point(|it| it.run.base_offset < run.base_offset);
                // A later change may have removed it.
                if let Some(at) = kept.runs[first..].iter().position(|it| it.file == object.file) {
                    kept.check_seam(first + at, kept.meta.config.compact)?;
                    kept.check_seam(first + at + 1, kept.meta.config.compact)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn apply_op(&mut self, op: &Op) -> Result<(), Conflict> {
        match op {
            Op::Change(change) => self.apply_change(change)?,
            Op::Dirty(file) => self.dirty.extend(self.objects.contains_key(file).then_some(*file)),
            Op::PageOut { partition, page, summary } => self.page_out(*partition, *page, *summary)?,
            Op::PageIn { page, first, runs, rest } => self.page_in(*page, *first, runs, *rest)?,
            Op::Settle { ranges, found } => {
                let unknown = Vec::from_iter(found.iter().filter(|(file, _)| !self.may_know(*file)));
                ranges.iter().for_each(|range| self.settled.insert(range.clone()));
                self.garbage
                    .extend(unknown.into_iter().filter(|(file, _)| self.settled.contains(*file)).copied());
            }
            Op::Deleted(files) => files.iter().for_each(|file| _ = self.garbage.remove(file)),
            Op::Scrubbed { page: None, next } => self.scrub_next = FileNumber(*next),
            Op::Scrubbed { page: Some(file), next } => {
                if let Some(page) = self.pages.get_mut(file) {
                    page.scrub_next = *next as u32;
                    page.scrubbed_at = if *next == 0 { self.number } else { page.scrubbed_at };
                }
            }
        }
        Ok(())
    }

    fn apply_change(&mut self, change: &Change) -> Result<(), Conflict> {
        match change {
            Change::Partition(meta) => self.set_partition(meta),
            Change::Dropped(number) => {
                let gone = self.partitions.remove(number).ok_or(Conflict::Partition(*number))?;
                self.unbind(&gone.meta);
                self.by_name.remove(&(gone.meta.name, *number));
                gone.runs.iter().for_each(|placed| self.release(placed));
            }
            Change::Added { object, runs, replaces } => self.add_object(*object, runs, replaces)?,
            Change::Removed(file) => {
                let unused = self.objects.get(file).filter(|object| object.live_runs == 0);
                let bytes = unused.ok_or(Conflict::Object(*file))?.meta.bytes;
                self.objects.remove(file);
                self.dirty.remove(file);
                self.garbage.insert(*file, Garbage { bytes, is_page: false });
            }
        }
        Ok(())
    }

    pub(super) fn insert_partition(&mut self, meta: TieredPartition, runs: Vec<Placed>) {
        self.next_number = self.next_number.max(meta.number.saturating_add(1));
        self.by_id.insert(meta.id, meta.number);
        self.by_name.insert((meta.name.clone(), meta.number));
        self.partitions.insert(meta.number, PartitionEntry { meta, runs });
    }

    /// A recovery assigns new ids, so another partition may have taken this partition's id.
    fn unbind(&mut self, meta: &TieredPartition) {
        if self.by_id.get(&meta.id) == Some(&meta.number) {
            self.by_id.remove(&meta.id);
        }
    }

    fn set_partition(&mut self, meta: &TieredPartition) {
        let known = self.partitions.remove(&meta.number);
        known.iter().for_each(|known| self.unbind(&known.meta));
        self.insert_partition(meta.clone(), known.map(|known| known.runs).unwrap_or_default());
        self.release_trimmed(meta.number);
    }

    /// Gives a partition the id that it has in this node's directory.
    pub(super) fn bind(&mut self, number: u32, id: PartitionId) {
        let Some(kept) = self.partitions.get_mut(&number) else { return };
        let before = kept.meta.clone();
        kept.meta.id = id;
        self.unbind(&before);
        self.by_id.insert(id, number);
    }

    fn release_trimmed(&mut self, partition: u32) {
        let Some(kept) = self.partitions.get_mut(&partition) else { return };
        let below = kept.runs.partition_point(|placed| placed.run.end_offset <= kept.meta.start);
        Vec::from_iter(kept.runs.drain(..below)).iter().for_each(|placed| self.release(placed));
    }

    fn release(&mut self, placed: &Placed) {
        if let Some(object) = self.objects.get_mut(&placed.file) {
            object.live_runs = object.live_runs.saturating_sub(1);
            object.live_bytes = object.live_bytes.saturating_sub(placed.run.bytes);
            self.dirty.insert(placed.file);
        } else if let Some(page) = self.pages.get_mut(&placed.file) {
            page.is_live = false;
        }
    }

    /// Takes a file number, which can be committed only once.
    fn settle(&mut self, file: FileNumber) -> Result<(), Conflict> {
        if self.objects.contains_key(&file) || !self.accepts(file) {
            return Err(Conflict::Object(file));
        } else if self.first_epoch.is_some() {
            // An epoch's counter starts at 1.
            self.settled.insert(file.0 - u64::from(file.0 as u32 == 1)..file.0.saturating_add(1));
        }
        Ok(())
    }

    fn add_object(
        &mut self,
        meta: ObjectMeta,
        runs: &[TieredRun],
        replaces: &[FileNumber],
    ) -> Result<(), Conflict> {
        self.settle(meta.file)?;
        let replacement = Replacement::new(self, replaces);
        for &TieredRun { partition, run } in runs {
            let kept = self.partitions.get_mut(&partition).ok_or(Conflict::Partition(partition))?;
            let searched = if replaces.is_empty() { 0 } else { kept.runs.len() };
            let gone = Vec::from_iter(kept.runs.extract_if(..searched, |it| replacement.includes(it, &run)));
            let at = kept.runs.partition_point(|known| known.run.base_offset < run.base_offset);
            kept.runs.insert(at, Placed { file: meta.file, run });
            gone.iter().for_each(|placed| self.release(placed));
        }
        let (live_runs, live_bytes) = (runs.len() as u32, runs.iter().map(|it| it.run.bytes).sum());
        self.objects.insert(meta.file, Object { meta, live_runs, live_bytes });
        Ok(())
    }

    fn page_out(&mut self, partition: u32, meta: PageMeta, summary: Run) -> Result<(), Conflict> {
        let kept = self.partitions.get(&partition).ok_or(Conflict::Partition(partition))?;
        let covered = kept.covered_by(&summary);
        if self.first_epoch.is_none()
            || covered.is_empty()
            || self.run_count(&kept.runs[covered.clone()]) != u64::from(summary.entry_count)
        {
            return Err(Conflict::Object(meta.file));
        }
        self.settle(meta.file)?;
        let runs = &mut self.partitions.get_mut(&partition).ok_or(Conflict::Partition(partition))?.runs;
        let moved = Vec::from_iter(runs.splice(covered, [Placed { file: meta.file, run: summary }]));
        runs.shrink_to(2 * runs.len());
        let (mut has_shared, mut scrub, mut position) = (false, (self.number, 0), 0u32);
        for Placed { file, run } in moved {
            let first = position;
            position =
                position.saturating_add(if self.pages.contains_key(&file) { run.entry_count } else { 1 });
            if let Some(page) = self.pages.remove(&file) {
                has_shared |= page.has_shared;
                // A page that grows keeps its turn in the scrub, and its position.
                let done = page.scrub_next.saturating_sub(page.first);
                scrub = scrub.min((page.scrubbed_at, if done > 0 { first.saturating_add(done) } else { 0 }));
                self.garbage.insert(file, Garbage { bytes: page.meta.bytes, is_page: true });
            } else if let Some(object) = self.objects.get(&file).filter(|it| it.live_runs == 1)
                && !self.dirty.contains(&file)
            {
                (self.paged_objects, self.paged_bytes) =
                    (self.paged_objects + 1, self.paged_bytes + object.meta.bytes);
                self.objects.remove(&file);
                // An object of format 1 is not settled yet, and a listing must not take it for garbage.
                self.settled.insert(file.0..file.0.saturating_add(1));
            } else {
                has_shared = true;
            }
        }
        let (scrubbed_at, scrub_next) = scrub;
        self.pages
            .insert(meta.file, Page { has_shared, scrubbed_at, scrub_next, ..Page::new(meta, partition) });
        Ok(())
    }

    pub(super) fn page_in(
        &mut self,
        file: FileNumber,
        first: u32,
        runs: &[PagedRun],
        rest: Option<Run>,
    ) -> Result<(), Conflict> {
        let page = *self.pages.get(&file).filter(|page| page.first == first).ok_or(Conflict::Object(file))?;
        for PagedRun { object, run } in runs {
            // An object that has stayed in the root counts the run already.
            self.objects.entry(object.file).or_insert_with(|| {
                self.paged_objects = self.paged_objects.saturating_sub(1);
                self.paged_bytes = self.paged_bytes.saturating_sub(object.bytes);
                Object { meta: *object, live_runs: 1, live_bytes: run.bytes }
            });
        }
        if rest.is_some() {
            self.pages.insert(file, Page { first: first.saturating_add(runs.len() as u32), ..page });
        } else {
            self.pages.remove(&file);
            self.garbage.insert(file, Garbage { bytes: page.meta.bytes, is_page: true });
        }
        if page.is_live {
            let kept = self.partitions.get_mut(&page.partition).ok_or(Conflict::Partition(page.partition))?;
            let at = kept.runs.iter().position(|it| it.file == file).ok_or(Conflict::Object(file))?;
            kept.runs.splice(
                at..=at,
                runs.iter().map(PagedRun::placed).chain(rest.map(|run| Placed { file, run })),
            );
            self.release_trimmed(page.partition);
        } else {
            runs.iter().for_each(|paged| self.release(&paged.placed()));
        }
        Ok(())
    }
}
