//! Copies runs into new objects, and commits the copies in place of the runs. Joining, purging and key
//! compaction differ only in the runs that they choose.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use thalweg::detail::{FileNumber, ShardId};
use thalweg::internal::KeyFilter;
use thalweg::internal::manifest::SegmentKind;
use thalweg::internal::record::{cut_before, stored_codec};
use thalweg::internal::segment::{Run, SegmentImage};
use thalweg::{BatchView, Offset, PartitionId};

use super::sources::Sources;
use crate::store::{ObjectStore, StoreError};
use crate::tier::context::Context;
use crate::tier::error::{TierError, corrupt};
use crate::tier::manifest::catalog::{Catalog, Placed};
use crate::tier::manifest::edit::{Change, ObjectMeta, TieredRun, object_name};
use crate::tier::manifest::log::is_outdated;
use crate::tier::names::{ObjectIdentity, ObjectNames};
use crate::tier::upload::object::{Uploaded, empty_image, send};

/// Consecutive runs of one partition in the root, at least one.
#[derive(Clone, Debug)]
pub(super) struct Stretch {
    /// The partition's number in the manifest.
    pub partition: u32,
    /// The partition's id on this node, which the copied batches get.
    pub id: PartitionId,
    pub runs: Vec<(ObjectMeta, Placed)>,
    /// The offsets that a replacement must cover, including the gaps that compaction has left beside the
    /// runs.
    pub offsets: Range<Offset>,
    /// The partition's start. Earlier records are deleted.
    pub start: Offset,
}

/// The creation time of an object that replaces these runs. It is that of the oldest source, which keeps the
/// order of objects. But a batch without a timestamp ages by its object's creation time, so with such a batch
/// it is that of the newest source.
pub(super) fn merged_created_ms<'a>(
    runs: impl Iterator<Item = &'a (ObjectMeta, Placed)> + Clone,
) -> Option<i64> {
    let times = runs.clone().map(|(object, _)| object.created_ms);
    if runs.clone().any(|(_, placed)| placed.run.has_untimed()) { times.max() } else { times.min() }
}

impl Stretch {
    /// The stretch of these runs, without the runs that a trim has dropped. None if any other commit has
    /// changed the runs.
    pub(super) fn current(catalog: &Catalog, partition: u32, runs: &[Placed]) -> Option<Stretch> {
        let kept = catalog.partitions.get(&partition)?;
        let runs = &runs[runs.partition_point(|it| it.run.end_offset <= kept.meta.start)..];
        let first = runs.first()?.run;
        let (before, rest) =
            kept.runs.split_at(kept.runs.partition_point(|it| it.run.end_offset < first.end_offset));
        let start = before.last().map_or(kept.meta.start, |placed| placed.run.end_offset);
        let end = rest.strip_prefix(runs)?.first().map_or(kept.end(), |placed| placed.run.base_offset);
        let runs = runs.iter().map(|placed| Some((catalog.objects.get(&placed.file)?.meta, *placed)));
        let runs = runs.collect::<Option<_>>()?;
        Some(Stretch { partition, id: kept.meta.id, runs, offsets: start..end, start: kept.meta.start })
    }

    /// Whether a commit of its offsets would replace exactly the untrimmed runs of this stretch.
    fn is_replaceable(&self, catalog: &Catalog) -> bool {
        let Some(kept) = catalog.partitions.get(&self.partition) else { return false };
        let is_within = |run: &Run| run.base_offset < self.offsets.end && run.end_offset > self.offsets.start;
        let replaced =
            kept.runs.iter().filter(|it| is_within(&it.run) || self.runs.iter().any(|(_, own)| own == *it));
        replaced.eq(self
            .runs
            .iter()
            .map(|(_, placed)| placed)
            .filter(|it| it.run.end_offset > kept.meta.start))
    }

    /// Whether the first run begins with deleted records.
    pub(super) fn is_cut(&self) -> bool {
        self.runs[0].1.run.base_offset < self.start
    }

    pub(super) fn bytes(&self) -> u64 {
        self.runs.iter().map(|(_, placed)| placed.run.bytes).sum()
    }

    pub(super) fn files(&self) -> impl Iterator<Item = FileNumber> {
        self.runs.iter().map(|(object, _)| object.file)
    }
}

/// New objects that the manifest does not refer to yet.
pub(super) struct Rewritten {
    stretches: Vec<Stretch>,
    /// Each object, with the partition numbers of its runs.
    objects: Vec<(Uploaded, Vec<u32>)>,
}

/// Builds objects of about the configured size, and uploads them.
pub(super) struct Rewrite<'a> {
    store: Arc<dyn ObjectStore>,
    names: &'a ObjectNames,
    bytes_max: usize,
    compresses: bool,
    created_ms: Option<i64>,
    image: SegmentImage,
    partitions: Vec<u32>,
    made: Rewritten,
}

/// The batch with another partition id. Each node has its own ids, and all batches of a run must have the
/// same id.
fn with_id(batch: &BatchView, id: PartitionId) -> BatchView {
    let (mut header, mut bytes) = (*batch.header(), batch.bytes().to_vec());
    header.partition = id;
    header.seal(&mut bytes);
    BatchView::read(&bytes).expect("the batch was intact")
}

impl<'a> Rewrite<'a> {
    pub(super) fn new(cx: &Context, names: &'a ObjectNames, stretches: &[Stretch]) -> Rewrite<'a> {
        let (bytes_max, bytes) = (cx.config.object_bytes_max, stretches.iter().map(Stretch::bytes).sum());
        Rewrite {
            store: cx.store.clone(),
            names,
            bytes_max: bytes_max as usize,
            compresses: cx.compresses(),
            created_ms: merged_created_ms(stretches.iter().flat_map(|it| &it.runs)),
            image: empty_image(bytes_max.min(bytes) as usize, cx.compresses()),
            partitions: Vec::new(),
            made: Rewritten { stretches: Vec::new(), objects: Vec::new() },
        }
    }

    /// Copies the stretches, which are in the order of their ids, without their deleted records.
    async fn copy(mut self, stretches: Vec<Stretch>) -> Result<Rewritten, StoreError> {
        let sources = Sources::read(&*self.store, &stretches).await?;
        for stretch in stretches {
            self.add_stretch(stretch, &sources, None).await?;
        }
        self.finish().await
    }

    /// Copies what the filter leaves of a stretch. None if the stretch is one run and the filter changes
    /// nothing. The batches before `from` have passed the filter already, but a merge has since joined them
    /// to unfiltered batches.
    pub(super) async fn compact(
        mut self,
        stretch: Stretch,
        from: Offset,
        filter: &mut KeyFilter,
    ) -> Result<Option<Rewritten>, StoreError> {
        let (sources, is_single) =
            (Sources::read(&*self.store, std::slice::from_ref(&stretch)).await?, stretch.runs.len() == 1);
        let has_changed = self.add_stretch(stretch, &sources, Some((filter, from))).await?;
        if is_single && !has_changed { Ok(None) } else { self.finish().await.map(Some) }
    }

    /// Returns whether the copy lacks any record of the stretch.
    async fn add_stretch(
        &mut self,
        stretch: Stretch,
        sources: &Sources,
        mut filter: Option<(&mut KeyFilter, Offset)>,
    ) -> Result<bool, StoreError> {
        let (store, mut has_changed) = (self.store.clone(), false);
        self.begin_run(&stretch, stretch.offsets.start);
        for (object, placed) in &stretch.runs {
            let mut reader = sources.reader(&*store, object, &placed.run).await?;
            while let Some(batches) = reader.next().await? {
                for whole in batches {
                    let batch = cut_before(&whole, stretch.start).unwrap_or_else(|| whole.clone());
                    let kept = match &mut filter {
                        _ if batch.end_offset() <= stretch.start => Ok(None),
                        Some((filter, from)) if batch.end_offset() > *from => filter.apply(&batch),
                        _ => Ok(Some(batch)),
                    };
                    let kept =
                        kept.map_err(|it| corrupt(&*store, &object_name(object.file), &it.to_string()))?;
                    has_changed |= kept.as_ref().is_none_or(|kept| kept.header() != whole.header());
                    if let Some(batch) = kept {
                        self.add_batch(&stretch, &batch, stored_codec(&whole).is_some()).await?;
                    }
                }
            }
        }
        self.image.end_run(stretch.offsets.end);
        self.made.stretches.push(stretch);
        Ok(has_changed)
    }

    fn begin_run(&mut self, stretch: &Stretch, from: Offset) {
        self.image.begin_run(stretch.id, from);
        self.partitions.push(stretch.partition);
    }

    async fn add_batch(
        &mut self,
        stretch: &Stretch,
        batch: &BatchView,
        was_packed: bool,
    ) -> Result<(), StoreError> {
        // The part of the run before the cut must have some offsets.
        if self.image.batch_bytes() >= self.bytes_max && batch.base_offset() > stretch.offsets.start {
            self.image.end_run(batch.base_offset());
            self.send(empty_image(self.bytes_max, self.compresses)).await?;
            self.begin_run(stretch, batch.base_offset());
        }
        match batch.header().partition == stretch.id {
            true => self.image.add(batch, was_packed),
            false => self.image.add(&with_id(batch, stretch.id), was_packed),
        }
        Ok(())
    }

    async fn send(&mut self, next: SegmentImage) -> Result<(), StoreError> {
        let identity = self.names.next(ShardId(0), SegmentKind::Merged);
        let identity =
            ObjectIdentity { created_ms: self.created_ms.unwrap_or(identity.created_ms), ..identity };
        let uploaded = send(&*self.store, std::mem::replace(&mut self.image, next), identity).await?;
        self.made.objects.push((uploaded, std::mem::take(&mut self.partitions)));
        Ok(())
    }

    async fn finish(mut self) -> Result<Rewritten, StoreError> {
        self.send(SegmentImage::default()).await.map(|()| self.made)
    }
}

impl Rewritten {
    fn files(&self) -> BTreeSet<FileNumber> {
        self.stretches.iter().flat_map(Stretch::files).collect()
    }

    pub(super) fn removed_records(&self) -> u64 {
        let old: u64 = self.stretches.iter().flat_map(|it| &it.runs).map(|(_, it)| it.run.records).sum();
        old.saturating_sub(self.objects.iter().flat_map(|(made, _)| &made.runs).map(|run| run.records).sum())
    }

    /// The changes that put the new objects in place. None if their runs are no longer the current ones.
    fn changes(&self, catalog: &Catalog) -> Option<Vec<Change>> {
        let files = self.files();
        if !self.stretches.iter().all(|stretch| stretch.is_replaceable(catalog)) {
            return None;
        }
        let added = self.objects.iter().map(|(Uploaded { object, runs, .. }, partitions)| Change::Added {
            object: *object,
            runs: partitions
                .iter()
                .zip(runs)
                .map(|(&partition, &run)| TieredRun { partition, run })
                .collect(),
            replaces: files.iter().copied().collect(),
        });
        // The commit skips the removal of a source object that still has other runs.
        Some(added.chain(files.iter().copied().map(Change::Removed)).collect())
    }

    /// Returns false if another commit has changed the same runs.
    pub(super) async fn commit(&self, cx: &Context) -> Result<bool, TierError> {
        match cx.commit(|catalog| self.changes(catalog).unwrap_or_default()).await {
            Err(error) if is_outdated(&error) => Ok(false),
            committed => committed,
        }
    }
}

/// Replaces the stretches, which are in the order of their ids, with a copy. Returns false if another commit
/// has changed them meanwhile.
pub(super) async fn rewrite(cx: &Context, stretches: Vec<Stretch>) -> Result<bool, TierError> {
    if stretches.is_empty() {
        return Ok(false);
    }
    let names = cx.object_names().await?;
    let rewritten = Rewrite::new(cx, &names, &stretches).copy(stretches).await?;
    let is_committed = rewritten.commit(cx).await?;
    if is_committed {
        cx.shared
            .merged(rewritten.files().iter().filter(|file| !cx.catalog().objects.contains_key(file)).count());
    }
    Ok(is_committed)
}
