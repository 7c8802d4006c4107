//! Merges several small objects into one.

use bytes::Bytes;
use thalweg::manifest::SegmentKind;
use thalweg::segment::SegmentImage;
use thalweg::{FileNumber, Offset, PartitionId, ShardId};

use super::policy::pick_merge;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Placed;
use crate::tier::manifest::edit::{Change, TieredRun, object_name};
use crate::tier::read::ranges;
use crate::tier::upload::object::{corrupt, empty_image, send};
use crate::tier::worker::Worker;

/// The inputs of a merge: by partition, the runs that become one.
type Joined = Vec<(u32, PartitionId, Vec<Placed>)>;

impl Worker {
    /// Merges or clusters one set of objects. Returns whether there was anything to do.
    pub(crate) async fn merge_next(&mut self) -> Result<bool, TierError> {
        let (fan_in, bytes_max) = (self.config.merge_fan_in as usize, self.config.object_bytes_max);
        let picked = pick_merge(&self.manifest.catalog().read(), fan_in, bytes_max, &self.damaged);
        let Some(files) = picked else { return self.cluster_next().await };
        match self.merge(&files).await {
            Err(TierError::Store(error)) if error.is_loss() => self.find_corrupt(&files).await,
            done => done.map(|()| true),
        }
    }

    /// Scrubs the objects of a failed merge, so that later merges skip the corrupt ones. Returns whether it
    /// found any; if not, an immediate retry would pick the same objects.
    pub(crate) async fn find_corrupt(&mut self, files: &[FileNumber]) -> Result<bool, TierError> {
        let before = self.damaged.len();
        for file in files {
            let object = self.manifest.catalog().read().objects.get(file).map(|object| object.meta);
            if let Some(object) = object {
                self.scrub_object(&object).await?;
            }
        }
        Ok(self.damaged.len() > before)
    }

    /// Replaces these objects with one.
    pub(crate) async fn merge(&mut self, files: &[FileNumber]) -> Result<(), TierError> {
        let (joined, created_ms) = {
            let catalog = self.manifest.catalog().read();
            let of_files = |placed: &&Placed| files.contains(&placed.file);
            let runs = catalog.partitions.iter().filter_map(|(number, kept)| {
                let runs: Vec<_> = kept.runs.iter().filter(of_files).copied().collect();
                Some((*number, runs.first()?.run.partition, runs))
            });
            let mut joined: Joined = runs.collect();
            joined.sort_unstable_by_key(|(_, id, _)| *id);
            (joined, catalog.merged_created_ms(files).unwrap_or(0))
        };
        let image = self.join(files, &joined).await?;
        let mut identity = self.next_object(ShardId(0), SegmentKind::Merged);
        identity.created_ms = created_ms;
        let store = self.store.clone();
        let merged = send(&*store, image, identity).await?;
        let number = |id| joined.iter().find(|(_, known, _)| *known == id).map(|(number, ..)| *number);
        let runs = merged.runs.iter();
        let runs = runs.filter_map(|run| Some(TieredRun { partition: number(run.partition)?, run: *run }));
        let added = Change::Added { object: merged.object, runs: runs.collect(), replaces: files.to_vec() };
        let gone = files.iter().map(|file| Change::Removed(*file));
        self.manifest.commit(std::iter::once(added).chain(gone).collect()).await?;
        self.shared.merged(files.len());
        Ok(())
    }

    /// Concatenates each partition's runs, verifying every batch.
    async fn join(&self, files: &[FileNumber], joined: &Joined) -> Result<SegmentImage, TierError> {
        let mut objects = Vec::with_capacity(files.len());
        for file in files {
            objects.push((*file, self.store.get(&object_name(*file)).await?));
        }
        let mut image = empty_image(objects.iter().map(|(_, bytes)| bytes.len()).sum());
        for (_, id, runs) in joined {
            let Some(first) = runs.first() else { continue };
            image.begin_run(*id, first.run.base_offset);
            let mut end = Offset(0);
            for placed in runs {
                let copied = self.copy_run(placed, &objects, &mut image);
                copied.map_err(|reason| corrupt(&*self.store, &object_name(placed.file), &reason))?;
                end = placed.run.end_offset;
            }
            image.end_run(end);
        }
        Ok(image)
    }

    fn copy_run(
        &self,
        Placed { file, run }: &Placed,
        objects: &[(FileNumber, Bytes)],
        image: &mut SegmentImage,
    ) -> Result<(), String> {
        let (_, bytes) = objects
            .iter()
            .find(|(read, _)| read == file)
            .ok_or("internal error: the object was not loaded")?;
        let object = self
            .manifest
            .catalog()
            .read()
            .objects
            .get(file)
            .ok_or("the object is not in the remote manifest")?
            .meta;
        for entry in ranges::cut_index(bytes, 0, &object, run)? {
            ranges::cut(bytes, 0, run.partition, &entry)?.iter().for_each(|batch| image.add(batch));
        }
        Ok(())
    }
}
