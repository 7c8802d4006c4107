//! Records for readers how far compaction has removed values and tombstones from the store, and decides
//! which tombstones may go. [`Tombstones`](thalweg::internal::Tombstones) has the readers' rule.

use thalweg::internal::PartitionExt;
use thalweg::{Offset, PartitionId};

use crate::tier::context::Context;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::{Change, TieredPartition};

/// Tells the log's readers that tombstones before `end` are dropped. Returns whether the store may drop them.
pub(super) async fn warn_readers(cx: &Context, id: PartitionId, end: Offset) -> bool {
    let name = cx.catalog().of_id(id).filter(|_| !cx.is_shared()).map(|kept| kept.meta.name.clone());
    let Some(partition) = name.and_then(|name| cx.partition(&name, id)) else { return true };
    let recorded = partition.record_dropped_tombstones(end).await;
    if let Some(Err(reason)) = &recorded {
        cx.shared.failed(&std::io::Error::other(format!("cannot record dropped tombstones: {reason}")));
    }
    // For the readers that have only the store.
    let note = |catalog: &Catalog| Vec::from_iter(note_dropped(catalog, id, end));
    recorded == Some(Ok(())) && cx.commit(note).await.inspect_err(|error| cx.shared.failed(error)).is_ok()
}

/// The change that records tombstones which were dropped before `end`, unless the manifest knows of them.
fn note_dropped(catalog: &Catalog, id: PartitionId, end: Offset) -> Option<Change> {
    let kept = catalog.of_id(id).filter(|kept| kept.meta.tombstones_end < end)?;
    Some(Change::Partition(TieredPartition { tombstones_end: end, ..kept.meta.clone() }))
}

/// Records the offsets before which compactions have removed the values of all tombstones. Returns false
/// if that has failed.
pub(super) async fn record_clean_ends(cx: &Context, ends: &[(PartitionId, Offset)]) -> bool {
    if ends.is_empty() || cx.is_shared() {
        return true;
    }
    let changes = |catalog: &Catalog| {
        let raise = |&(id, clean_end): &(PartitionId, Offset)| {
            let kept = catalog.of_id(id).filter(|kept| kept.meta.clean_end < clean_end)?;
            Some(Change::Partition(TieredPartition { clean_end, ..kept.meta.clone() }))
        };
        Vec::from_iter(ends.iter().filter_map(raise))
    };
    cx.commit(changes).await.inspect_err(|error| cx.shared.failed(error)).is_ok()
}

/// The offset, at most `end`, before which tombstones may leave the store. In a program's log, their values
/// must have left both the store and the disk, because a replay may read either, and is told of every drop.
pub(super) async fn droppable_to(cx: &Context, id: PartitionId, end: Offset) -> Offset {
    if cx.shared.embedded.get().is_none() {
        return end;
    }
    let Some(meta) = cx.catalog().of_id(id).map(|kept| kept.meta.clone()) else { return Offset(0) };
    let Some(partition) = cx.partition(&meta.name, id) else { return Offset(0) };
    let Some(on_disk) = partition.describe().await else { return Offset(0) };
    end.min(meta.known_clean_end()).min(on_disk.clean_end)
}
