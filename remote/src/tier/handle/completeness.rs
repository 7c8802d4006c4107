//! Decides whether `upload` and `close` may succeed: the manifest must have all that was durable in the log
//! when the call began. The result of the uploads only explains a failure.

use std::collections::BTreeMap;
use std::sync::Arc;

use thalweg::internal::{LogExt, UploadBacklog};
use thalweg::{Log, Offset, PartitionId, PartitionInfo};

use crate::tier::cursors::LocalCursors;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::Change;
use crate::tier::manifest::root::SharedCatalog;
use crate::tier::ranges::find_partition;
use crate::tier::status::Shared;
use crate::tier::upload::backlog::{has_batch, measure};
use crate::tier::upload::metadata::{changed_entry, deleted_entries, describe_all};

/// The most names of undecided partitions that an error lists.
const NAMES_MAX: usize = 10;

/// What was durable in a program's log at one time.
pub(super) struct Durable {
    log: Log,
    shared: Arc<Shared>,
    catalog: SharedCatalog,
    /// The [version](LogExt::partitions_version) of `partitions`.
    version: u64,
    /// All partitions, tiered or not.
    partitions: Vec<PartitionInfo>,
    /// Where each partition ends in the store once it is uploaded.
    ends: BTreeMap<PartitionId, Offset>,
    trims: BTreeMap<PartitionId, Offset>,
    undecided: Vec<Arc<str>>,
    /// The numbers of the manifest's entries whose partitions were deleted.
    deleted: Vec<u32>,
    cursors: Result<Arc<LocalCursors>, TierError>,
}

impl Durable {
    /// Call it before the uploads begin. It sends no request.
    pub(super) async fn now(log: Log, shared: Arc<Shared>, catalog: SharedCatalog) -> Durable {
        let version = log.partitions_version();
        // These come before the backlog, so that a partition that becomes tiered meanwhile is in one of them.
        let undecided = log.undecided().await;
        // The backlog comes first: if an upload ends it meanwhile, the partition's `store_end` shows that.
        let backlog = measure(&log, &shared).await;
        let partitions = describe_all(&log.partitions()).await;
        let mut ends = BTreeMap::from_iter(partitions.iter().filter_map(|it| Some((it.id, it.store_end?))));
        ends.extend(backlog.iter().flatten().map(|it| (it.partition, it.to)));
        let trims = log.pending_trims().await;
        let deleted = deleted_entries(&log, &catalog.read());
        let cursors = LocalCursors::of(&log).await;
        Durable { log, shared, catalog, version, partitions, ends, trims, undecided, deleted, cursors }
    }

    /// Fails with what the store lacks. It sends no request. `has_flushed` says that a flush has succeeded
    /// since [`now`](Self::now), so that the manifest may have newer settings and cursors in place of these.
    pub(super) async fn check_stored(&self, has_flushed: bool) -> Result<(), String> {
        self.check_records().await?;
        if self.has_deleted_partitions() {
            return Err("it still has deleted partitions".to_owned());
        }
        if self.has_trimmed_records() {
            return Err("it still has trimmed records".to_owned());
        }
        let cursors = self.cursors.as_ref().map_err(TierError::to_string)?;
        if self.lacks_settings() || self.lacks_cursors(cursors, has_flushed) {
            let has_changed =
                self.log.partitions_version() != self.version || cursors.are_outdated(&self.log).await;
            if !(has_flushed && has_changed) {
                return Err("it lacks new partitions, settings or cursors".to_owned());
            }
        }
        // A shard that has ended reports neither a backlog nor its partitions.
        self.log.ended().map_or(Ok(()), |error| Err(format!("it may lack records, because {error}")))
    }

    /// Fails if nobody has said whether a partition belongs in the store. Uploading it could publish what was
    /// meant to stay local, and leaving it out could lose what was meant to be safe.
    pub(super) fn check_decided(&self) -> Result<(), TierError> {
        if self.undecided.is_empty() {
            return Ok(());
        }
        let names = self.undecided.iter().take(NAMES_MAX).cloned().collect();
        Err(TierError::Undecided { names, count: self.undecided.len() })
    }

    async fn check_records(&self) -> Result<(), String> {
        // An older store can lack what the local copy of the manifest lists. Only the shards then show that.
        let backlog = measure(&self.log, &self.shared).await.into_iter().flatten();
        let mut backlog = BTreeMap::from_iter(backlog.map(|it| (it.partition, it)));
        let bytes: u64 = backlog.values().map(|it| it.bytes).sum();
        for info in &self.partitions {
            let Some(&end) = self.ends.get(&info.id) else { continue };
            let stored_end = self.catalog.read().of_id(info.id).map_or(Offset(0), |entry| entry.end());
            let from = backlog.remove(&info.id).map_or(stored_end, |it| it.from.min(stored_end));
            let from = from.max(info.local_start);
            let name = info.name.as_str().into();
            let missing =
                UploadBacklog { partition: info.id, name, from, to: end, bytes: 0, unpacked_bytes: 0 };
            if from < end && self.is_tiered(info).await && has_batch(&self.log, &self.shared, &missing).await
            {
                return Err(format!("{bytes} B are not uploaded, such as {} from offset {from}", info.name));
            }
        }
        Ok(())
    }

    /// The program may have deleted a partition meanwhile, or made it local.
    async fn is_tiered(&self, info: &PartitionInfo) -> bool {
        let Some(partition) = find_partition(&self.log, &info.name, info.id) else { return false };
        partition.describe().await.is_some_and(|now| now.config.tiered)
    }

    fn has_deleted_partitions(&self) -> bool {
        let catalog = self.catalog.read();
        self.deleted.iter().any(|number| catalog.partitions.contains_key(number))
    }

    /// A partition without an entry has no records in the store.
    fn has_trimmed_records(&self) -> bool {
        let catalog = self.catalog.read();
        self.trims.iter().any(|(id, start)| catalog.of_id(*id).is_some_and(|it| it.meta.start < *start))
    }

    fn lacks_settings(&self) -> bool {
        self.partitions.iter().any(|info| changed_entry(info, &self.shared, &self.catalog).is_some())
    }

    fn lacks_cursors(&self, cursors: &LocalCursors, has_flushed: bool) -> bool {
        let catalog = self.catalog.read();
        // A stored cursor is lowered to its entry's end, which later appends may have raised since the flush.
        let has_grown = |id| catalog.of_id(id).map(|entry| entry.end()) > Some(self.end(id));
        let is_newer = |change: &Change| matches!(change, Change::Partition(it) if has_grown(it.id));
        cursors.changes(&catalog).iter().any(|change| !(has_flushed && is_newer(change)))
    }

    fn end(&self, partition: PartitionId) -> Offset {
        self.ends.get(&partition).copied().unwrap_or_default()
    }
}
