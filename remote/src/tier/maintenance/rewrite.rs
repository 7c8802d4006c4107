//! Copies runs into new objects, and commits those in their place. Merging, clustering, purging and key
//! compaction differ only in the runs that they choose.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use thalweg::manifest::SegmentKind;
use thalweg::segment::{Run, SegmentImage};
use thalweg::{BatchView, FileNumber, KeyFilter, Offset, PartitionId, ShardId};

use super::sources::Sources;
use crate::store::{ObjectStore, StoreError};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Placed};
use crate::tier::manifest::edit::{Change, ObjectMeta, TieredRun, object_name};
use crate::tier::upload::object::{ObjectIdentity, ObjectNames, Uploaded, corrupt, empty_image, send};
use crate::tier::worker::Worker;

/// Consecutive runs of one partition, at least one, whose batches have one partition id.
#[derive(Clone, Debug)]
pub(super) struct Stretch {
    /// The partition's number in the manifest.
    pub partition: u32,
    pub runs: Vec<(ObjectMeta, Placed)>,
    /// What a run in their place must cover: also the gaps that compaction has left beside them.
    pub offsets: Range<Offset>,
    /// Records before it are deleted.
    pub start: Offset,
}

impl Stretch {
    pub(super) fn of(catalog: &Catalog, partition: u32, runs: &[Placed]) -> Stretch {
        let (kept, first) = (&catalog.partitions[&partition], runs[0].run);
        let (before, rest) =
            kept.runs.split_at(kept.runs.partition_point(|each| each.run.end_offset < first.end_offset));
        assert!(rest.starts_with(runs), "{}: the runs are not consecutive", kept.meta.name);
        let start = before.last().map_or(kept.meta.start, |placed| placed.run.end_offset);
        let end = rest.get(runs.len()).map_or(kept.end(), |placed| placed.run.base_offset);
        let runs = runs.iter().map(|placed| (catalog.objects[&placed.file].meta, *placed)).collect();
        Stretch { partition, runs, offsets: start..end, start: kept.meta.start }
    }

    /// The stretches of all partitions in these objects, in the order of their ids.
    pub(super) fn all_in(catalog: &Catalog, files: &[FileNumber]) -> Vec<Stretch> {
        let of_partition = catalog.partitions.iter().filter_map(|(number, kept)| {
            let runs = Vec::from_iter(kept.runs.iter().filter(|it| files.contains(&it.file)).copied());
            (!runs.is_empty()).then(|| Stretch::of(catalog, *number, &runs))
        });
        let mut all = Vec::from_iter(of_partition);
        all.sort_unstable_by_key(Stretch::id);
        all
    }

    pub(super) fn id(&self) -> PartitionId {
        self.runs[0].1.run.partition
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
    /// Each with the partition of each of its runs.
    objects: Vec<(Uploaded, Vec<u32>)>,
}

/// Builds objects of about the configured size, and uploads them.
pub(super) struct Rewrite {
    store: Arc<dyn ObjectStore>,
    names: ObjectNames,
    bytes_max: usize,
    created_ms: Option<i64>,
    image: SegmentImage,
    partitions: Vec<u32>,
    made: Rewritten,
}

impl Rewrite {
    /// Copies the stretches, which are in the order of their ids, without their deleted batches.
    pub(super) async fn copy(mut self, stretches: Vec<Stretch>) -> Result<Rewritten, StoreError> {
        let sources = Sources::read(&*self.store, &stretches).await?;
        for stretch in stretches {
            self.add_stretch(stretch, &sources, None).await?;
        }
        self.finish().await
    }

    /// Copies what the filter leaves of a stretch. None if that is all of a single run. The batches before
    /// `from` have passed the filter already, and a merge has joined them to the others since.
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

    /// Returns whether anything was left out.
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
                for batch in batches {
                    let kept = match &mut filter {
                        _ if batch.end_offset() <= stretch.start => Ok(None),
                        Some((filter, from)) if batch.end_offset() > *from => filter.apply(&batch),
                        _ => Ok(Some(batch.clone())),
                    };
                    let kept =
                        kept.map_err(|it| corrupt(&*store, &object_name(object.file), &it.to_string()))?;
                    has_changed |= kept.as_ref().is_none_or(|kept| kept.header() != batch.header());
                    if let Some(batch) = kept {
                        self.add_batch(&stretch, &batch).await?;
                    }
                }
            }
        }
        self.image.end_run(stretch.offsets.end);
        self.made.stretches.push(stretch);
        Ok(has_changed)
    }

    fn begin_run(&mut self, stretch: &Stretch, from: Offset) {
        self.image.begin_run(stretch.id(), from);
        self.partitions.push(stretch.partition);
    }

    async fn add_batch(&mut self, stretch: &Stretch, batch: &BatchView) -> Result<(), StoreError> {
        // The part of the run before the cut must have some offsets.
        if self.image.batch_bytes() >= self.bytes_max && batch.base_offset() > stretch.offsets.start {
            self.image.end_run(batch.base_offset());
            self.send(empty_image(self.bytes_max)).await?;
            self.begin_run(stretch, batch.base_offset());
        }
        self.image.add(batch);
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
    /// The changes that put the new objects in place. None if their runs are no longer the current ones.
    fn changes(&self, catalog: &Catalog) -> Option<Vec<Change>> {
        let files = BTreeSet::from_iter(self.stretches.iter().flat_map(Stretch::files));
        // A change replaces all that its partitions have in these files.
        let is_current = |stretch: &Stretch| {
            let runs = catalog.partitions.get(&stretch.partition).into_iter().flat_map(|kept| &kept.runs);
            runs.filter(|it| files.contains(&it.file)).eq(stretch.runs.iter().map(|(_, placed)| placed))
        };
        let added = self.objects.iter().map(|(Uploaded { object, runs }, partitions)| Change::Added {
            object: *object,
            runs: partitions
                .iter()
                .zip(runs)
                .map(|(&partition, &run)| TieredRun { partition, run })
                .collect(),
            replaces: files.iter().copied().collect(),
        });
        // A trim inside a run leaves it in place, but may have passed a whole part of its copy.
        let is_kept =
            |(partition, run): (&u32, &Run)| run.end_offset > catalog.partitions[partition].meta.start;
        let mut runs = self.objects.iter().flat_map(|(made, partitions)| partitions.iter().zip(&made.runs));
        (self.stretches.iter().all(is_current) && runs.all(is_kept)).then(|| added.collect())
    }

    /// The objects that have no other runs.
    fn emptied(&self, catalog: &Catalog) -> Vec<FileNumber> {
        let mut files = Vec::from_iter(self.stretches.iter().flat_map(Stretch::files));
        files.sort_unstable();
        let is_all = |runs: &&[FileNumber]| catalog.objects[&runs[0]].live_runs as usize == runs.len();
        files.chunk_by(|a, b| a == b).filter(is_all).map(|runs| runs[0]).collect()
    }
}

impl Worker {
    pub(super) fn start_rewrite(&self, stretches: &[Stretch]) -> Rewrite {
        let files = Vec::from_iter(BTreeSet::from_iter(stretches.iter().flat_map(Stretch::files)));
        let (bytes_max, bytes) = (self.config.object_bytes_max, stretches.iter().map(Stretch::bytes).sum());
        Rewrite {
            store: self.store.clone(),
            names: self.object_names(),
            bytes_max: bytes_max as usize,
            created_ms: self.manifest.catalog().read().merged_created_ms(&files),
            image: empty_image(bytes_max.min(bytes) as usize),
            partitions: Vec::new(),
            made: Rewritten { stretches: Vec::new(), objects: Vec::new() },
        }
    }

    /// Replaces the stretches with a copy. Returns false if a trim has changed them meanwhile.
    pub(super) async fn rewrite(&mut self, stretches: Vec<Stretch>) -> Result<bool, TierError> {
        let epoch = self.manifest.catalog().read().epoch;
        let rewritten = self.while_uploading(self.start_rewrite(&stretches).copy(stretches)).await??;
        let emptied = {
            let catalog = self.manifest.catalog().read();
            rewritten.changes(&catalog).map(|_| rewritten.emptied(&catalog)).unwrap_or_default()
        };
        Ok(self.commit_rewrites(epoch, vec![rewritten], emptied).await?[0])
    }

    /// Commits the rewrites that are still valid, and says which those are. They began in `epoch`, and share
    /// no partition.
    pub(super) async fn commit_rewrites(
        &mut self,
        epoch: u32,
        all: Vec<Rewritten>,
        emptied: Vec<FileNumber>,
    ) -> Result<Vec<bool>, TierError> {
        // After a new epoch, garbage collection may delete the new objects.
        self.manifest.planned_epoch = Some(epoch);
        let changes = Vec::from_iter(all.iter().map(|it| it.changes(&self.manifest.catalog().read())));
        let are_valid = Vec::from_iter(changes.iter().map(Option::is_some));
        let changes = Vec::from_iter(
            changes.into_iter().flatten().flatten().chain(emptied.into_iter().map(Change::Removed)),
        );
        if !changes.is_empty() {
            self.manifest.commit(changes).await?;
        }
        for (rewritten, _) in all.iter().zip(&are_valid).filter(|(_, is_valid)| **is_valid) {
            let files = rewritten.objects.iter().map(|(uploaded, _)| uploaded.object.file);
            self.purge.copied(files, &rewritten.stretches);
        }
        Ok(are_valid)
    }
}
