//! Serves the requests of the tiering crate: sets remote ranges and lists the upload backlog.

use std::rc::Rc;
use std::sync::Arc;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::{Compacted, FetchError, Found};
use crate::mailbox::query::ReplyGuard;
use crate::mailbox::remote::{RemoteRange, StoreListing, StoredPartition, UploadBacklog};
use crate::mailbox::slot::Slot;
use crate::maintain::merge::note_dropped;
use crate::maintain::walk::walk_partitions;
use crate::read::wait::wake_readers;
use crate::state::Core;

/// Records a partition's remote range. Returns its first offset on disk, or `None` if it was deleted.
pub(crate) fn set_remote_range(core: &Rc<Core>, id: PartitionId, kept: RemoteRange) -> Option<Offset> {
    let mut state = core.state_mut();
    let partition = state.partitions.get_mut(id)?;
    // Uploaded records were below the high watermark, even if that was before the log was opened.
    partition.commit(kept.range.end.min(partition.flushed));
    let log_start = partition.log_start;
    state.remote_ranges.insert(id, kept);
    state.publish_first_offset(id);
    drop(state);
    wake_readers(core, id);
    // Retention may be able to delete more now.
    core.maintain.notify(usize::MAX);
    Some(log_start)
}

/// Makes the partitions those of a store. If they are unknown, it fails the readers that wait for more.
pub(crate) fn show_listing(core: &Rc<Core>, listing: StoreListing) {
    let mut state = core.state_mut();
    let waiting = Vec::from_iter(state.waiting.keys().copied());
    let (listed, by) = match listing {
        Ok(listed) => listed,
        Err(reason) => {
            state.waiting_count = 0;
            for request in std::mem::take(&mut state.waiting).into_values().flatten() {
                request.slot.fill(Err(FetchError::Unreadable(reason.clone())));
            }
            return;
        }
    };
    let mut dropped = std::mem::take(&mut state.remote_ranges);
    for StoredPartition { id, name, config, range, size } in listed {
        let earlier = dropped.remove(&id).and_then(|_| state.partitions.remove(id));
        state.partitions.insert(id, name, config.into(), range.end);
        earlier.zip(state.partitions.get_mut(id)).into_iter().for_each(|(old, new)| new.succeed(&old));
        state.remote_ranges.insert(id, RemoteRange { range, size, newest_ms: i64::MAX, by: by.clone() });
        state.publish_first_offset(id);
    }
    dropped.into_keys().for_each(|id| _ = state.partitions.remove(id));
    state.forget_unwanted();
    drop(state);
    waiting.into_iter().for_each(|id| wake_readers(core, id));
}

/// Records in the manifest that tiered storage drops tombstones before `end`, as a merge does for the disk.
pub(crate) fn record_dropped(
    core: &Rc<Core>,
    id: PartitionId,
    end: Offset,
    reply: ReplyGuard<Result<(), String>>,
) {
    if core.is_read_only || core.is_stopping() {
        return;
    }
    // The mark of a clean close must remain the manifest's last edit.
    core.maintenance_tasks.set(core.maintenance_tasks.get() + 1);
    let task_core = core.clone();
    core.reactor.spawn(async move {
        let has_version_3 = !task_core.manifest.lock().await.manifest.history.openings().is_empty();
        let changes = note_dropped(&task_core, &[(id, end)], has_version_3);
        if let Some(partition) = task_core.state_mut().partitions.get_mut(id) {
            partition.note_clean_to(partition.tombstones_end.min(end));
        }
        let committed = if changes.is_empty() { Ok(()) } else { task_core.commit_manifest(changes).await };
        reply.0.fill(Some(committed.map_err(|error| error.to_string())));
        task_core.task_ended();
    });
}

/// Completes a fetch of compacted records. Those that it lacks may have successors past its earlier end.
pub(crate) fn pass_answer(
    core: &Core,
    id: PartitionId,
    found: Found,
    slot: &Slot<Result<Found, FetchError>>,
) {
    let state = core.state();
    let found = state.partitions.get(id).map(|partition| {
        let end = partition.high_watermark().max(found.end);
        // Only the process that compacts the store knows how far it has come.
        let successors_end =
            state.remote_ranges.get(&id).filter(|_| !core.is_read_only).map_or(end, |it| it.range.end);
        Found {
            end,
            is_end_hidden: found.is_end_hidden || state.view_shortfall(id).is_some(),
            compacted: Compacted {
                tombstones_end: partition.tombstones_end.max(found.compacted.tombstones_end),
                successors_end,
                ..found.compacted
            },
            ..found
        }
    });
    drop(state);
    slot.fill(found.ok_or(FetchError::NoSuchPartition(id)));
}

/// Responds with the records that tiered partitions have not uploaded. The walk yields between partitions.
pub(crate) fn list_upload_backlog(core: &Rc<Core>, slot: Arc<Slot<Option<Vec<UploadBacklog>>>>) {
    let (task_core, slot) = (core.clone(), ReplyGuard(slot));
    core.reactor.spawn(async move {
        let mut all = Vec::new();
        walk_partitions(&task_core, |id, partition| {
            if partition.config.tiered {
                all.extend(task_core.state().untiered(id, partition));
            }
        })
        .await;
        slot.0.fill(Some(all));
    });
}
