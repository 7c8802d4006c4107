//! Scrubbing: periodically reads objects and local segments to detect corruption.
//!
//! A corrupt object is replaced if its records are still on disk. A corrupt segment is only reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use thalweg::manifest::SegmentKind;
use thalweg::{FileNumber, Log, PartitionId, ShardId};

use crate::store::{ObjectStore, StoreError};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::PartitionEntry;
use crate::tier::manifest::edit::{Change, ObjectMeta, TieredRun, object_name};
use crate::tier::read::check::Check;
use crate::tier::status::Shared;
use crate::tier::upload::object::{BuiltObject, build_object, send, verify};
use crate::tier::upload::plan::{Part, Plan};
use crate::tier::worker::Worker;

/// Bytes scrubbed per pass. Most objects are smaller.
const TURN_BYTES: u64 = 64 << 20;

/// The next local segment to scrub.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScrubPosition {
    shard: usize,
    from: FileNumber,
}

/// Reads the next segment on disk again, whichever shard has it. Returns where to go on.
async fn scrub_segment(log: Log, shared: Arc<Shared>, mut place: ScrubPosition) -> ScrubPosition {
    for _ in 0..=log.shards() {
        let Some(checked) = log.check_segment(place.shard, place.from).await else {
            place = ScrubPosition { shard: (place.shard + 1) % log.shards(), from: FileNumber(0) };
            continue;
        };
        let is_intact = checked.is_ok();
        let file = checked.unwrap_or_else(|damaged| {
            tracing::error!(
                error = %damaged,
                "a local segment is corrupt or unreadable; stop the log and run `thalweg verify`"
            );
            shared.failed(&damaged);
            damaged.file
        });
        shared.scrubbed_segment(is_intact);
        return ScrubPosition { from: FileNumber(file.0 + 1), ..place };
    }
    place
}

/// Reads more of a large object. Returns whether that was all, and the check if it has to go on.
async fn read_on(
    store: Arc<dyn ObjectStore>,
    object: ObjectMeta,
    begun: Option<Check>,
) -> (Result<bool, StoreError>, Option<Check>) {
    let mut check = match begun {
        Some(check) => check,
        None => match Check::begin(&*store, object, &[]).await {
            Ok(check) => check,
            Err(error) => return (Err(error), None),
        },
    };
    let read = check.go_on(&*store, TURN_BYTES).await;
    let is_over = read.as_ref().map_or_else(StoreError::is_loss, |is_all| *is_all);
    (read, (!is_over).then_some(check))
}

impl Worker {
    /// Begins to read the next segment on disk again, unless the last one is still being read: a large one
    /// takes a while, and uploads do not wait for it.
    pub(crate) async fn scrub_disk(&mut self) {
        let place = match &mut self.scrubbing {
            Some(reading) if !reading.is_finished() => return,
            Some(reading) => reading.await.unwrap_or_default(),
            None => ScrubPosition::default(),
        };
        self.scrubbing = Some(tokio::spawn(scrub_segment(self.log.clone(), self.shared.clone(), place)));
    }

    /// Scrubs the object after `last`, or continues doing so. Returns the last object that is finished.
    pub(crate) async fn scrub(&mut self, last: FileNumber) -> Result<FileNumber, TierError> {
        let next = {
            let catalog = self.manifest.catalog().read();
            let behind = catalog.objects.range(FileNumber(last.0 + 1)..).next();
            behind.or_else(|| catalog.objects.first_key_value()).map(|(_, object)| object.meta)
        };
        let Some(object) = next else { return Ok(last) };
        if object.bytes <= TURN_BYTES {
            self.scrub_object(&object).await?;
        } else {
            let (store, begun) =
                (self.store.clone(), self.checking.take().filter(|check| check.object == object));
            let read;
            (read, self.checking) = self.while_uploading(read_on(store, object, begun)).await?;
            match read {
                Ok(false) => return Ok(last),
                read => self.judge(&object, read.map(drop)).await?,
            }
        }
        Ok(object.file)
    }

    /// Verifies an object, and replaces it if it is corrupt.
    pub(crate) async fn scrub_object(&mut self, object: &ObjectMeta) -> Result<(), TierError> {
        let (store, meta) = (self.store.clone(), *object);
        let read = self.while_uploading(async move { verify(&*store, &meta).await }).await?;
        self.judge(object, read).await
    }

    async fn judge(&mut self, object: &ObjectMeta, read: Result<(), StoreError>) -> Result<(), TierError> {
        match read {
            // Another node has removed it meanwhile.
            _ if !self.manifest.catalog().read().objects.contains_key(&object.file) => {}
            Ok(()) => {
                self.damaged.remove(&object.file);
                self.shared.scrubbed(true);
            }
            Err(error) if error.is_loss() => {
                tracing::error!(
                    %error,
                    "an object in the store is corrupt or missing; it will be replaced if its records are \
                     still on disk"
                );
                self.shared.scrubbed(false);
                self.shared.failed(&error);
                self.damaged.insert(object.file);
                self.replace(object.file).await?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Replaces an object with a new upload, if all its records are on disk.
    async fn replace(&mut self, file: FileNumber) -> Result<(), TierError> {
        // A disk that has all of a compacted partition may lack tombstones of what is in other objects.
        let compacted: Vec<_> = {
            let catalog = self.manifest.catalog().read();
            let in_it = |kept: &&PartitionEntry| kept.runs.iter().any(|placed| placed.file == file);
            let kept = catalog.partitions.values().filter(in_it).map(|kept| &kept.meta);
            kept.filter(|meta| meta.config.compact).map(|meta| meta.id).collect()
        };
        for id in compacted {
            if !self.rewrite_partition(id, |_, _| true).await? {
                return Ok(()); // next time
            }
        }
        let mut numbers: BTreeMap<PartitionId, u32> = BTreeMap::new();
        let mut plan = Plan::new();
        {
            let catalog = self.manifest.catalog().read();
            for (number, kept) in &catalog.partitions {
                for placed in kept.runs.iter().filter(|placed| placed.file == file) {
                    let (partition, name) = (kept.meta.id, kept.meta.name.as_str().into());
                    let (from, to) = (placed.run.base_offset.max(kept.meta.start), placed.run.end_offset);
                    numbers.insert(partition, *number);
                    plan.push(Part { partition, name, from, to, cut: false });
                }
            }
        }
        plan.sort_unstable_by_key(|part| part.partition);
        for part in &plan {
            let Ok(partition) = self.log.partition(&part.name) else { return Ok(()) };
            let on_disk = partition.describe().await.is_some_and(|info| info.local_start <= part.from);
            if !on_disk {
                tracing::error!(
                    partition = &*part.name,
                    from = part.from.0,
                    to = part.to.0,
                    "cannot replace a corrupt object, because its records are no longer on disk; restore \
                     the object from a backup"
                );
                return Ok(());
            }
        }
        self.send_instead(file, plan, &numbers).await
    }

    /// Whether these objects have more records than the one they replace. Deleted keys could come back.
    fn adds_records(&self, file: FileNumber, changes: &[Change]) -> bool {
        let catalog = self.manifest.catalog().read();
        let old = catalog.partitions.values().flat_map(|kept| &kept.runs).filter(|it| it.file == file);
        let new = changes.iter().flat_map(|change| match change {
            Change::Added { runs, .. } => runs.as_slice(),
            _ => &[],
        });
        new.map(|it| it.run.records).sum::<u64>() > old.map(|it| it.run.records).sum()
    }

    /// Uploads a plan in place of an object, as several objects if it is large. `numbers` maps partition ids
    /// to their numbers in the manifest.
    async fn send_instead(
        &mut self,
        file: FileNumber,
        mut plan: Plan,
        numbers: &BTreeMap<PartitionId, u32>,
    ) -> Result<(), TierError> {
        let mut changes = Vec::new();
        while changes.is_empty() || !plan.is_empty() {
            let BuiltObject { image, unfinished } =
                build_object(&self.log, &plan, self.config.object_bytes_max).await;
            let Some(image) = image.filter(|_| unfinished.iter().all(|(_, error)| error.is_none())) else {
                return Ok(());
            };
            let identity = self.object_names().next(ShardId(0), SegmentKind::Merged);
            let made = send(&*self.store.clone(), image, identity).await?;
            plan.retain_mut(|part| {
                let sent = made.runs.iter().find(|run| run.partition == part.partition);
                part.from = sent.map_or(part.from, |run| run.end_offset);
                unfinished.iter().any(|(partition, _)| *partition == part.partition)
            });
            let run = |run: &thalweg::segment::Run| {
                Some(TieredRun { partition: *numbers.get(&run.partition)?, run: *run })
            };
            let runs = made.runs.iter().filter_map(run).collect();
            changes.push(Change::Added { object: made.object, runs, replaces: vec![file] });
            if !plan.is_empty() {
                // It may take minutes: new records do not wait for that.
                self.upload(None).await?;
            }
        }
        if self.adds_records(file, &changes) {
            tracing::error!(
                object = object_name(file),
                "cannot replace a corrupt object, because the disk has records that compaction has removed \
                 from it; restore the object from a backup"
            );
            return Ok(());
        }
        changes.push(Change::Removed(file));
        self.manifest.commit(changes).await?;
        self.damaged.remove(&file);
        Ok(())
    }
}
