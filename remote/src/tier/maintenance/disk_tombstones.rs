//! Bounds the tombstones on the disk of a compacted partition whose first records are only in the store.
//!
//! The engine keeps all tombstones and markers of such a partition, because the store may have the records
//! that they apply to. Retention by age does not remove them, because compaction joins old records to new
//! ones. So each log trims its old records, and readers get the store's copy, which is compacted as a whole.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::internal::PartitionExt;
use thalweg::{Offset, Partition, PartitionId, PartitionInfo, Retention};
use tokio::time::Instant;

use crate::tier::context::Context;

/// For each compacted partition, its end offset in the store at an earlier time, and that time.
#[derive(Default)]
pub(super) struct DiskTombstones(BTreeMap<PartitionId, (Offset, Instant)>);

impl DiskTombstones {
    pub(super) async fn trim(&mut self, cx: &Context) {
        let compacted = Vec::from_iter(cx.catalog().partitions.values().filter_map(|it| {
            let age_ms = cx.shared.compaction(it.meta.id)?.tombstone_age_ms;
            Some((it.meta.id, it.meta.name.clone(), it.end(), age_ms))
        }));
        let before = std::mem::take(&mut self.0);
        for (id, name, stored_end, age_ms) in compacted {
            let current = (stored_end, Instant::now());
            let (end, since) = before.get(&id).copied().unwrap_or(current);
            let is_done = match cx.partition(&name, id) {
                Some(partition) if since.elapsed() >= Duration::from_millis(age_ms) => {
                    trim_if_needed(cx, &partition, end.min(stored_end), since.elapsed()).await
                }
                _ => false,
            };
            self.0.insert(id, if is_done { current } else { (end, since) });
        }
    }
}

/// Trims the disk to `end` if it has tombstones to bound. The records before `end` have at least this `age`.
/// Returns false if the trim must be retried later.
async fn trim_if_needed(cx: &Context, partition: &Partition, end: Offset, age: Duration) -> bool {
    let Some(PartitionInfo { config, log_start, local_start, .. }) = partition.describe().await else {
        return true;
    };
    let Retention { bytes_max, age_max_ms } = config.retention;
    let keeps_tombstones = config.compact && config.tiered && log_start < local_start;
    // A retention by size is a bound already.
    if !keeps_tombstones || bytes_max.is_some() || end <= local_start {
        return true;
    }
    age >= Duration::from_millis(age_max_ms.unwrap_or(0)) && trim_stored(cx, partition, end).await
}

/// Drops the local copy of records that the store has. Returns whether it has done so.
pub(super) async fn trim_stored(cx: &Context, partition: &Partition, end: Offset) -> bool {
    // The engine must know that the store has them, or readers would find them deleted.
    if !cx.is_shared() {
        cx.ranges.publish(vec![partition.id()]).await;
    } else if cx.ranges.publisher.published_end(partition.id()) < end {
        return false;
    }
    let trimmed = partition.save_and_trim(end).await;
    if let Err(error) = &trimmed {
        tracing::warn!(name = partition.name(), %error, "cannot drop the local copy of compacted records");
    }
    trimmed.is_ok()
}
