//! Serves the requests that inspect a shard without writing to its log.

use std::rc::Rc;
use std::sync::Arc;

use rustc_hash::FxHashSet;

use crate::append::committer::Committer;
use crate::config::PartitionConfig;
use crate::config::stated::SettingsChange;
use crate::config::trigger::CompactionTrigger;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::mailbox::query::{QueryRequest, ReplyGuard};
use crate::mailbox::request::{Arrival, ControlRequest, ControlSlot};
use crate::mailbox::watermarks::Watermarks;
use crate::maintain::scrub::scrub_next;
use crate::metrics::{DiskStats, ShardStats};
use crate::read::describe::describe;
use crate::read::wait::wake_readers;
use crate::scheduler::{Class, Resource};
use crate::shard::backup::{pin_files, send_image};
use crate::shard::erase::start_erasing;
use crate::shard::prepare::{prefault_cache, start_preparing};
use crate::shard::remote::{
    list_upload_backlog, pass_answer, record_dropped, set_remote_range, show_listing,
};
use crate::state::partitions::Partition;
use crate::state::segments::Queue;
use crate::state::{Core, State, StateCell};
use crate::wire::NEWEST_VERSION;

pub(crate) fn serve_query(core: &Rc<Core>, committer: &mut Committer, request: QueryRequest) {
    match request {
        QueryRequest::Share(ring) => committer.start_sharing(*ring),
        QueryRequest::Prefault(slot) => {
            prefault_cache(core);
            slot.fill(Some(()));
        }
        QueryRequest::Upgrade(slot) => upgrade(core.clone(), ReplyGuard(slot)),
        QueryRequest::Prepare(reply) => start_preparing(core, reply),
        QueryRequest::Erase(call, slot) => start_erasing(core, call, ReplyGuard(slot)),
        QueryRequest::Describe(id, slot) => slot.fill(describe(&core.state(), id)),
        QueryRequest::Watermarks(id, slot) => slot.fill(watermarks(&core.state, id)),
        QueryRequest::Stats(slot) => slot.fill(Some(stats(core))),
        QueryRequest::RemoteRange(id, kept, slot) => slot.fill(set_remote_range(core, id, kept)),
        QueryRequest::RemoteLog(remote, slot) => {
            core.state_mut().remote_log = Some(remote);
            slot.fill(Some(()));
        }
        QueryRequest::Archive(archive, slot) => {
            let mut state = core.state_mut();
            (state.archive, state.remote_log) = (Some(archive), None);
            for id in std::mem::take(&mut state.remote_ranges).into_keys() {
                state.publish_first_offset(id);
            }
            slot.fill(Some(()));
        }
        QueryRequest::Listing(listing, slot) => {
            show_listing(core, *listing);
            slot.fill(Some(()));
        }
        QueryRequest::TombstonesDropped(id, end, slot) => record_dropped(core, id, end, ReplyGuard(slot)),
        QueryRequest::Answer(id, found, slot) => pass_answer(core, id, *found, &slot),
        QueryRequest::Trigger(id, trigger, slot) => slot.fill(set_trigger(&core.state, id, trigger)),
        QueryRequest::Restate(id, stated, slot) => restate(core, id, *stated, slot),
        QueryRequest::Derived(id, given, slot) => {
            let mut state = core.state_mut();
            match given {
                Some(given) if state.partitions.get(id).is_none() => given.deleted(),
                Some(given) => state.derived.insert(id, given),
                None => {}
            }
            slot.fill(state.derived.get(id).cloned());
        }
        QueryRequest::UploadBacklog(slot) => list_upload_backlog(core, slot),
        QueryRequest::PendingTrims(slot) => slot.fill(Some(core.state().pending_trims())),
        QueryRequest::Undecided(slot) => slot.fill(Some(undecided(&core.state()))),
        QueryRequest::DescribeBacklog(text) => core.state_mut().backlog = Some(text),
        QueryRequest::Pin(pins, slot) => pin_files(core, committer, pins, ReplyGuard(slot)),
        QueryRequest::Image(pins, slot) => send_image(core, pins, ReplyGuard(slot)),
        QueryRequest::Check(from, slot) => scrub_next(core, from, slot),
        QueryRequest::DescribeReplica(id, slot) => {
            slot.fill(core.state().partitions.get(id).and_then(Partition::replica_info));
        }
        QueryRequest::HighWatermark(id, offset, slot) => slot.fill(raise_high_watermark(core, id, offset)),
        QueryRequest::Feed(feed, slot) => {
            core.state_mut().feeds.push(feed);
            slot.fill(Some(()));
        }
    }
}

fn upgrade(core: Rc<Core>, reply: ReplyGuard<std::io::Result<()>>) {
    if !core.is_read_only {
        let reactor = core.reactor.clone();
        reactor.spawn(async move {
            let reply = reply;
            reply.0.fill(Some(core.upgrade(NEWEST_VERSION).await));
        });
    }
}

fn raise_high_watermark(core: &Rc<Core>, id: PartitionId, offset: Offset) -> Option<Offset> {
    let mut state = core.state_mut();
    let partition = state.partitions.get_mut(id)?;
    partition.set_high_watermark(offset);
    let high_watermark = partition.high_watermark();
    drop(state);
    wake_readers(core, id);
    Some(high_watermark)
}

fn set_trigger(state: &StateCell, id: PartitionId, trigger: CompactionTrigger) -> Option<()> {
    let mut state = state.borrow_mut();
    state.partitions.get(id)?;
    state.triggers.insert(id, trigger);
    Some(())
}

fn undecided(state: &State) -> Vec<Arc<str>> {
    // An opening does not wait for a statement that changes no value, so that may still be queued.
    let deciding = FxHashSet::from_iter(state.arrivals.iter().filter_map(|queued| match &queued.arrival {
        Arrival::Control(request) => request.decided_partition(),
        _ => None,
    }));
    let undecided = state.partitions.undecided().filter(|(id, _)| !deciding.contains(id));
    undecided.map(|(_, partition)| partition.name.clone()).collect()
}

/// It is a query because it usually changes nothing, and then must not wait for the disk.
fn restate(core: &Core, id: PartitionId, stated: PartitionConfig, slot: ControlSlot) {
    let state = &mut *core.state_mut();
    let Some(partition) = state.partitions.get_open(id) else {
        return slot.fill(Err(AppendError::NoSuchPartition(id).into()));
    };
    let change = SettingsChange::Open(stated);
    let next = partition.config.after(&change);
    let unapplied = stated.keeping_less(&next);
    if !unapplied.is_empty() {
        tracing::warn!(
            partition = &*partition.name,
            settings = unapplied.join(" "),
            "the partition keeps more than the program states, because it is from an earlier release or was \
             configured since; to apply these settings, pass them to `configure` or `thalweg log configure`"
        );
    }
    if next == *partition.config || core.is_read_only {
        return slot.fill(Ok(id));
    }
    if let Some(error) = state.halt_error() {
        return slot.fill(Err(error.into()));
    }
    // A full disk must not refuse an opening that has only its statement to store.
    let reply = if next.values == partition.config.values {
        slot.fill(Ok(id));
        None
    } else {
        Some(slot.into())
    };
    let request = ControlRequest::configure(id, change, reply);
    state.queue(Arrival::Control(request), core.reactor.now());
    core.mailbox.end_linger();
}

fn watermarks(state: &StateCell, id: PartitionId) -> Option<Watermarks> {
    let mut state = state.borrow_mut();
    let extent = state.partitions.get_mut(id).map(Partition::extent);
    state.publish_first_offset(id);
    extent
}

fn disk_stats(core: &Core) -> DiskStats {
    let estimate = core.scheduler.budget().estimate;
    let known = |resource| Some(estimate.limit(resource)).filter(|it| it.is_finite()).unwrap_or(0.0) as u64;
    let [iops_limited_ns, bandwidth_limited_ns] = estimate.limited_ns;
    DiskStats {
        latency_ns: estimate.latency_ns,
        iops: known(Resource::Operations),
        bytes_per_s: known(Resource::Bytes),
        iops_limited_ns,
        bandwidth_limited_ns,
    }
}

pub(crate) fn stats(core: &Core) -> ShardStats {
    let state = core.state();
    let totals = state.segments.totals();
    ShardStats {
        shard: core.shard.0,
        partitions: state.partitions.len() as u64,
        segments: state.segments.len() as u64,
        scattered_segments: state.segments.queue_len(Queue::Scattered) as u64,
        corrupt_segments: (state.segments.queue_len(Queue::Corrupt) + state.wal.corrupt_files().count())
            as u64,
        segment_bytes: totals.disk_bytes.saturating_add(totals.dead_bytes),
        live_segment_bytes: totals.kept_bytes,
        linked_waste_bytes: totals.linked_waste_bytes,
        unpurged_segments: state.segments.queue_len(Queue::Purge) as u64,
        index_files: state.indexes.by_file.len() as u64,
        open_segment_files: core.files.len() as u64,
        wal_files: state.wal.files() as u64,
        unsealed_bytes: state.wal.unsealed_bytes(),
        waiting_fetches: state.waiting_count as u64,
        background_bytes: core.scheduler.bytes(),
        background_jobs: (core.maintenance_tasks.get() - core.idle_tasks.get()).into(),
        maintenance_backlog_bytes: core.scheduler.backpressure.segment_backlog(),
        reads_throttled_ns: core.scheduler.throttled_ns(Class::Read),
        maintenance_throttled_ns: core.scheduler.throttled_ns(Class::Maintenance)
            + core.scheduler.throttled_ns(Class::Prewrite),
        disk: disk_stats(core),
        uploads_throttled_ns: core.scheduler.throttled_ns(Class::Upload),
        last_backup_ms: core.mailbox.last_backup_ms.load(std::sync::atomic::Ordering::Relaxed),
        ..core.metrics.borrow().snapshot()
    }
}
