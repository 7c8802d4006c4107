//! What keeps the history small and whole: retention, merging, and objects that nobody wants any more.

use std::time::Duration;

use bytes::Bytes;
use thalweg::manifest::SegmentKind;
use thalweg::segment::SegmentImage;
use thalweg::{FileNumber, Offset, PartitionId, ShardId};
use thalweg_io::wall_ms;
use tokio::time::Instant;

use super::multipart::close_all;
use super::policy::{pick_merge, retained_start};
use crate::store::{CONCURRENT_REQUESTS, delete_all};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Placed;
use crate::tier::manifest::edit::{Change, TieredRun, object_file, object_name};
use crate::tier::read::ranges;
use crate::tier::upload::object::{damaged, empty_image, send};
use crate::tier::worker::Worker;

/// Merges one behind the other before uploads have their turn again.
const MERGES_MAX: u32 = 8;

/// The inputs of a merge: by partition, the runs that become one.
type Joined = Vec<(u32, PartitionId, Vec<Placed>)>;

impl Worker {
    pub(crate) async fn tidy(&mut self) -> Result<(), TierError> {
        self.scrub_disk().await;
        if self.lineage.catalog().look().number == 0 {
            return Ok(());
        }
        self.own().await?;
        self.follow_the_log().await?;
        self.enforce_retention().await?;
        self.drop_unused().await?;
        self.merging = true;
        for _ in 0..MERGES_MAX {
            self.merging = self.merging && self.merge_next().await?;
        }
        self.rebase().await?;
        self.collect().await?;
        self.scrubbed = self.scrub(self.scrubbed).await?;
        Ok(())
    }

    /// Makes one object of several, or of parts of them. Returns whether there was anything to merge.
    pub(crate) async fn merge_next(&mut self) -> Result<bool, TierError> {
        let (fan_in, bytes_max) = (self.config.merge_fan_in as usize, self.config.object_bytes_max);
        let picked = pick_merge(&self.lineage.catalog().look(), fan_in, bytes_max, &self.damaged);
        let Some(files) = picked else { return self.collate().await };
        match self.merge(&files).await {
            Err(TierError::Store(error)) if error.is_loss() => self.find_damaged(&files).await,
            done => done.map(|()| true),
        }
    }

    /// Moves the starts of partitions that have more than they are to keep, in the history and on disk.
    async fn enforce_retention(&mut self) -> Result<(), TierError> {
        let mut changes = Vec::new();
        let now_ms = wall_ms();
        {
            let catalog = self.lineage.catalog().look();
            for kept in catalog.partitions.values() {
                let start = retained_start(kept, 0, now_ms, |placed| catalog.newest_ms(placed));
                if start > kept.meta.start {
                    let mut meta = kept.meta.clone();
                    meta.start = start;
                    changes.push(meta);
                }
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.lineage.commit(changes.iter().cloned().map(Change::Partition).collect()).await?;
        self.tell(changes.iter().map(|meta| meta.id)).await;
        for meta in &changes {
            let partition = self.log.partition(&meta.name).ok().filter(|found| found.id() == meta.id);
            // The disk may have begun later all the time.
            if let Some(partition) = partition
                && let Err(error) = partition.trim(meta.start).await
            {
                tracing::warn!(partition = meta.name, %error, "what retention dropped stays on disk");
            }
        }
        Ok(())
    }

    /// Takes objects out of the catalog that no partition refers to.
    pub(crate) async fn drop_unused(&mut self) -> Result<(), TierError> {
        let unused: Vec<_> = {
            let catalog = self.lineage.catalog().look();
            let unused = catalog.objects.values().filter(|object| object.live_runs == 0);
            unused.map(|object| Change::Removed(object.meta.file)).collect()
        };
        if unused.is_empty() { Ok(()) } else { self.lineage.commit(unused).await }
    }

    /// Finds out which of the objects can't be read: it must not keep the others from anything. Returns
    /// whether there is one: else the same would be tried again at once.
    pub(crate) async fn find_damaged(&mut self, files: &[FileNumber]) -> Result<bool, TierError> {
        let before = self.damaged.len();
        for file in files {
            let object = self.lineage.catalog().look().objects.get(file).map(|object| object.meta);
            if let Some(object) = object {
                self.read_again(&object).await?;
            }
        }
        Ok(self.damaged.len() > before)
    }

    /// Makes one object of several.
    pub(crate) async fn merge(&mut self, files: &[FileNumber]) -> Result<(), TierError> {
        let (joined, created_ms) = {
            let catalog = self.lineage.catalog().look();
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
        let mut maker = self.maker(ShardId(0), SegmentKind::Merged);
        maker.created_ms = created_ms;
        let store = self.store.clone();
        let merged = send(&*store, image, maker).await?;
        let number = |id| joined.iter().find(|(_, known, _)| *known == id).map(|(number, ..)| *number);
        let runs = merged.runs.iter();
        let runs = runs.filter_map(|run| Some(TieredRun { partition: number(run.partition)?, run: *run }));
        let added = Change::Added { object: merged.object, runs: runs.collect(), replaces: files.to_vec() };
        let gone = files.iter().map(|file| Change::Removed(*file));
        self.lineage.commit(std::iter::once(added).chain(gone).collect()).await?;
        self.shared.merged(files.len());
        Ok(())
    }

    /// Copies the batches of runs behind each other, each checked.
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
                copied.map_err(|reason| damaged(&*self.store, &object_name(placed.file), &reason))?;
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
        let (_, bytes) = objects.iter().find(|(read, _)| read == file).ok_or("it was not read")?;
        let object = self.lineage.catalog().look().objects.get(file).ok_or("it is not in the catalog")?.meta;
        for entry in ranges::cut_index(bytes, 0, &object, run)? {
            ranges::cut(bytes, 0, run.partition, &entry)?.iter().for_each(|batch| image.add(batch));
        }
        Ok(())
    }

    /// Deletes objects that nothing has referred to for a while: replaced ones, and those whose upload ended
    /// in the middle. Nothing is on its way while this runs.
    async fn collect(&mut self) -> Result<(), TierError> {
        let epoch = self.lineage.catalog().look().epoch;
        close_all(&self.store, epoch).await?;
        // What another owner has uploaded is in no catalog of ours.
        self.lineage.check_owner().await?;
        let linger = Duration::from_millis(self.config.linger_ms);
        let (mut unwanted, mut due) = (std::collections::BTreeMap::new(), Vec::new());
        for info in self.store.list("segment/", "", usize::MAX).await? {
            let Some(file) = object_file(&info.name) else { continue };
            // Who took over since has a higher epoch, and is asked no more: we may have slept for long.
            if file.0 >> 32 > u64::from(epoch) || self.lineage.catalog().look().objects.contains_key(&file) {
                continue;
            }
            let since = self.unwanted.get(&info.name).copied().unwrap_or_else(Instant::now);
            if since.elapsed() >= linger {
                due.push(info);
            } else {
                unwanted.insert(info.name, since);
            }
        }
        for some in due.chunks(CONCURRENT_REQUESTS) {
            delete_all(&*self.store, some).await?;
            self.shared.collected(some.iter().map(|info| info.bytes).sum());
        }
        self.unwanted = unwanted;
        Ok(())
    }
}
