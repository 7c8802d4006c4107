//! The tasks that have WAL objects merged, and delete them afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::WalError;
use super::claims::OtherStream;
use super::fence::list;
use super::format::{MERGED, StreamId, encode_fence};
use super::handle::{Ownership, Shared};
use super::planted::{Planted, planted};
use crate::store::Deletion;

/// How often the claims are listed. An idle exclusive owner learns of its successor this way.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// A cluster's node has no successor to look for, and lists less often while no stream has ended.
const CHECK_IDLE_EVERY: Duration = Duration::from_secs(60);
/// The writer needs this long to notice a merge.
const MERGE_PAUSE: Duration = Duration::from_millis(100);
/// Leaves most of the store's request slots to uploads.
pub(super) const DELETES_AT_ONCE: usize = 8;

/// For each stream that waits for the deleter's retries, one of the deletions that have failed.
type Blocked = BTreeMap<StreamId, Deletion>;

/// Returns a deletion that is not done after one attempt, if there is any.
async fn delete(wal: &Shared, names: impl Iterator<Item = String>) -> Option<Deletion> {
    let deletions = Vec::from_iter(names.map(|name| wal.deleter.delete(name)));
    wal.deleter.attempted().await;
    deletions.into_iter().find(|deletion| !deletion.is_done())
}

pub(super) async fn merge_on_request(wal: Arc<Shared>) {
    loop {
        wal.wake_merger.notified().await;
        // Tiered storage logs its failures, and the writer asks again.
        let _ = wal.tier.flush().await;
        sleep(MERGE_PAUSE).await;
    }
}

/// Deletes the merged objects of this process's stream, below the floor that a stored object records. Without
/// that record, a successor would mistake the gap for the end of the stream.
pub(super) async fn delete_below_floor(wal: Arc<Shared>) {
    let mut floors = wal.floor.subscribe();
    let (mut stream, mut deleted) = (floors.borrow().0, 0);
    loop {
        let (current, floor) = *floors.borrow_and_update();
        if current != std::mem::replace(&mut stream, current) {
            deleted = 0;
        }
        // What the deleter has no room for goes with the whole stream.
        (deleted..floor).for_each(|at| drop(wal.deleter.delete(stream.object(at))));
        deleted = floor;
        let _ = floors.changed().await;
    }
}

pub(super) async fn delete_ended_streams(wal: Arc<Shared>) {
    let (mut pause, mut blocked) = (CHECK_EVERY, Blocked::new());
    loop {
        let is_woken = timeout(pause, wal.wake_cleanup.notified()).await.is_ok();
        if is_woken {
            // Partitions are taken over in bursts, and merging must not delay the next takeover.
            sleep(CHECK_EVERY / 10).await;
            let _ = wal.tier.flush().await;
        }
        pause = match delete_streams(&wal, &mut blocked).await {
            // After a takeover, a delayed claim of the previous leader may still arrive.
            Ok(false) if wal.ownership == Ownership::Shared && !is_woken => CHECK_IDLE_EVERY,
            Ok(_) => CHECK_EVERY,
            Err(WalError::Fenced) => return,
            Err(error) => {
                wal.warn("delete the objects of earlier writers", &error);
                CHECK_EVERY
            }
        };
    }
}

/// Returns whether any stream had ended.
async fn delete_streams(wal: &Shared, blocked: &mut Blocked) -> Result<bool, WalError> {
    wal.check_owner().await?;
    let (own, others) = {
        let mut claims = wal.claims.lock().await;
        claims.restore_lost(&*wal.store).await?;
        if claims.needs_new_stream() {
            wal.wake_writer.notify_one();
        }
        let known = claims.other_streams();
        wal.fenced_streams.retain(|id| *id == claims.own() || known.contains(id));
        blocked.retain(|id, deletion| known.contains(id) && !deletion.is_done() && !deletion.is_dropped());
        (claims.own(), claims.describe_others())
    };
    if wal.ownership == Ownership::Exclusive && !others.is_empty() {
        // A successor that has become a cluster leaves no claim on all partitions.
        wal.check_root().await?;
    }
    let (mut outcome, mut has_ended) = (Ok(()), false);
    for other in others {
        // A node deletes the streams that it has written or fenced. The node that maintains the store deletes
        // the rest.
        let is_duty = wal.fenced_streams.contains(other.id) || other.id.writer == own.writer;
        has_ended |= is_duty || other.current.is_empty();
        if (is_duty || wal.roles.maintains()) && !blocked.contains_key(&other.id) {
            outcome = outcome.and(delete_stream(wal, other, blocked).await);
        }
    }
    outcome.map(|()| has_ended)
}

/// Deletes a stream, except for its fences, if its claims are superseded and its records are merged.
async fn delete_stream(wal: &Shared, other: OtherStream, blocked: &mut Blocked) -> Result<(), WalError> {
    let are_deleted = |names: Vec<String>| async {
        let count = names.len();
        count == 0 || wal.roles.deleted(names).await.len() == count
    };
    if wal.ownership == Ownership::Shared && !are_deleted(other.current).await {
        return Ok(());
    }
    let (contents, merged) = (wal.fenced_streams.fence(&*wal.store, other.id).await?, wal.tier.ends());
    let unmerged = contents.iter().filter(|(name, batches)| {
        merged.get(*name).copied() < batches.iter().map(|batch| batch.header.end_offset()).max()
    });
    let unmerged = Vec::from_iter(unmerged.map(|(name, _)| name.clone()));
    if planted(Planted::DeletesUnmerged) || are_deleted(unmerged).await {
        wal.store.create(&other.id.object(MERGED), encode_fence()).await?;
        wal.fenced_streams.set_merged(other.id);
        let [objects, _fences] = list(&*wal.store, other.id).await?;
        // Only the claims lead a later process to the objects that are left.
        let mut failed = delete(wal, objects.into_iter().map(|at| other.id.object(at))).await;
        if failed.is_none() {
            failed = delete(wal, other.objects.into_iter()).await;
        }
        blocked.extend(failed.map(|deletion| (other.id, deletion)));
    }
    Ok(())
}
