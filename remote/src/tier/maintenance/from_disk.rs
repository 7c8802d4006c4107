//! Replaces the remote data of a partition that is compacted on disk with a new upload from there.
//!
//! That repairs corrupt objects. It also bounds the remote data of a partition that is not compacted in the
//! store, such as the one with a broker's metadata.

use thalweg::manifest::SegmentKind;
use thalweg::{PartitionId, ShardId, UploadBacklog};

use crate::tier::error::TierError;
use crate::tier::manifest::edit::{Change, TieredRun};
use crate::tier::upload::object::Uploaded;
use crate::tier::upload::pipeline::Completed;
use crate::tier::upload::plan::plan;
use crate::tier::worker::Worker;

/// Remote data is rewritten when it exceeds this multiple of the local size, plus `MORE_BYTES`.
const TIMES_MAX: u64 = 4;
const MORE_BYTES: u64 = 4 << 20;

impl Worker {
    pub(crate) async fn replace_from_disk(&mut self) -> Result<(), TierError> {
        let compacted: Vec<_> = {
            let catalog = self.manifest.catalog().read();
            let large = catalog
                .partitions
                .values()
                .filter(|kept| kept.meta.config.compact && self.shared.uploads(&kept.meta.name));
            large
                .filter(|kept| kept.bytes() > MORE_BYTES && self.shared.compaction(kept.meta.id).is_none())
                .map(|kept| kept.meta.id)
                .collect()
        };
        for id in compacted {
            self.rewrite_partition(id, |kept, on_disk| kept > TIMES_MAX * on_disk + MORE_BYTES).await?;
        }
        Ok(())
    }

    /// Replaces a partition's remote data, if all of it is on disk and `is_due` accepts the remote and local
    /// sizes. Returns false if it must be retried.
    pub(crate) async fn rewrite_partition(
        &mut self,
        id: PartitionId,
        is_due: fn(u64, u64) -> bool,
    ) -> Result<bool, TierError> {
        let kept = self.manifest.catalog().read().of_id(id).cloned();
        let Some(kept) = kept else { return Ok(true) };
        let partition = self.log.partition(&kept.meta.name).ok().filter(|found| found.id() == id);
        let Some(partition) = partition else { return Ok(true) };
        let Some(info) = partition.describe().await else { return Ok(true) };
        // After a recovery, older records are only in the store.
        let all_on_disk = info.local_start <= kept.meta.start;
        if !all_on_disk || !is_due(kept.bytes(), info.bytes) {
            return Ok(true);
        }
        let (name, from, to) = (info.name.as_str().into(), info.local_start, kept.end());
        let all = UploadBacklog { partition: id, name, from, to, bytes: info.bytes };
        let plans = plan(vec![all], id, self.config.object_bytes_max, usize::MAX);
        let mut replaces: Vec<_> = kept.runs.iter().map(|placed| placed.file).collect();
        replaces.dedup();
        let mut changes = Vec::new();
        let plans = plans.into_iter().map(|plan| (ShardId(0), plan)).collect();
        let mut pipeline = self.start_uploads(plans, SegmentKind::Merged, None);
        while let Some(Completed { uploaded, failure }) = pipeline.next().await {
            failure.iter().for_each(|error| self.shared.failed(error));
            let runs = |made: &Uploaded| {
                made.runs.iter().map(|run| TieredRun { partition: kept.meta.number, run: *run }).collect()
            };
            changes.extend(uploaded.iter().map(|made| Change::Added {
                object: made.object,
                runs: runs(made),
                replaces: std::mem::take(&mut replaces),
            }));
        }
        // If a compaction ran during the upload, the objects may have a value but lack its tombstone.
        let merged = partition.describe().await.map(|info| info.merged);
        if !pipeline.is_complete() || changes.is_empty() || merged != Some(info.merged) {
            return Ok(false);
        }
        self.compactions.forget(id);
        self.manifest.commit(changes).await?;
        self.publish_ranges([id].into_iter()).await;
        Ok(true)
    }
}
