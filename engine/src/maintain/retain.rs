//! Retention: trims expired records, and removes or recycles the segments that have no live records left.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::{Op, OpenMode, Reactor};

use crate::clock::ClockGuard;
use crate::config::Retention;
use crate::ids::{FileNumber, Offset, PartitionId};
use crate::mailbox::hold::{RetentionHold, RetentionHolds};
use crate::mailbox::request::{Arrival, ControlError, ControlRequest, Queued, Requester, TrimKind};
use crate::mailbox::slot::Slot;
use crate::maintain::MaintainError;
use crate::maintain::ages::{Ages, FirstSeen};
use crate::maintain::expire::{find_unexpired, overdue_run};
use crate::maintain::prepare::{awaits_recycling, reserve, takes_dead};
use crate::maintain::remove::{remove_file, remove_segment};
use crate::maintain::walk::walk_partitions;
use crate::manifest::{Change, SegmentKind};
use crate::planted::{Planted, planted};
use crate::record::is_ahead;
use crate::state::partitions::{Partition, TailEntry};
use crate::state::runs::{RunRef, Runs};
use crate::state::segments::Queue;
use crate::state::{Core, State, StateCell};
use crate::wal::control::Control;
use crate::wal::ring::SpareFile;

/// The slot for a trim's response.
type TrimSlot = Arc<Slot<Result<PartitionId, ControlError>>>;

/// The most retention trims in flight at once. They share commit groups with appends, and so delay them.
const TRIMS_MAX: usize = 256;

/// What retention remembers between its passes.
#[derive(Default)]
pub(super) struct RetentionState {
    holds: RetentionHolds,
    first_seen: BTreeMap<PartitionId, FirstSeen>,
}

/// The new log start offset that `retention` allows, at most `retention_limit`. Removes whole runs, oldest
/// first. `newest_ms` gives the time of a run's newest record.
fn retained_start(
    retention: &Retention,
    runs: &Runs,
    retention_limit: Offset,
    now_ms: i64,
    newest_ms: impl Fn(&RunRef) -> i64,
) -> Option<Offset> {
    let (mut bytes, mut start) = (runs.bytes(), None);
    for run in runs.iter() {
        let too_many = retention.bytes_max.is_some_and(|bytes_max| bytes - run.bytes >= bytes_max);
        let too_old = is_expired(retention, newest_ms(run), now_ms);
        let stays = !too_many && !too_old || run.end_offset > retention_limit;
        if stays && !planted(Planted::RetentionTakesAll) {
            break;
        }
        bytes -= run.bytes;
        start = Some(run.end_offset);
    }
    start
}

/// Whether a record with this timestamp has exceeded the retention age.
pub(super) fn is_expired(retention: &Retention, timestamp_ms: i64, now_ms: i64) -> bool {
    // A timestamp in the future counts as age zero.
    let age_ms = now_ms.saturating_sub(timestamp_ms.min(now_ms)) as u64;
    retention.age_max_ms.is_some_and(|age_max_ms| age_ms > age_max_ms)
}

/// The new log start offset that a partition's retention allows. If its newest record has expired, that
/// includes the unsealed records, because an idle partition may not be sealed for a long time.
/// `since_ms` gives the time of an unsealed batch.
fn allowed_start(
    partition: &Partition,
    retention_limit: Offset,
    now_ms: i64,
    newest_ms: impl Fn(&RunRef) -> i64,
    since_ms: impl Fn(&TailEntry) -> i64,
) -> Option<Offset> {
    let retention = &partition.config.retention;
    let start = retained_start(retention, &partition.runs, retention_limit, now_ms, newest_ms);
    let sealed_end = partition.sealed_end();
    let mut rest = partition.tail.iter().rev().take_while(|entry| entry.end_offset() > sealed_end);
    let idle = partition.flushed == partition.log_end
        && partition.flushed > sealed_end
        && partition.flushed <= retention_limit;
    let runs_go = start.unwrap_or(partition.log_start) >= sealed_end;
    // A batch without a timestamp has no age until it is sealed.
    let expired =
        |entry: &TailEntry| entry.max_timestamp_ms >= 0 && is_expired(retention, since_ms(entry), now_ms);
    // Newest first, so that one check suffices for a partition with recent records.
    let all_go = idle && runs_go && rest.all(expired);
    if all_go { Some(partition.flushed) } else { start }
}

/// One partition in a pass of retention.
struct Review<'a> {
    state: &'a State,
    id: PartitionId,
    partition: &'a Partition,
    ages: Ages<'a>,
    expiry_ms: i64,
}

impl Review<'_> {
    /// The later log start offset that the retention allows at `now_ms`, at most `limit`.
    fn start(&self, limit: Offset, now_ms: i64) -> Option<Offset> {
        let (partition, ages) = (self.partition, &self.ages);
        allowed_start(partition, limit, now_ms, |run| ages.of_local_run(run), |it| ages.of_unsealed(it))
            .filter(|start| *start > partition.log_start)
    }

    /// How far the start may move towards `wanted`, and what keeps it from getting there.
    fn allowed(&self, wanted: Offset) -> (Option<Offset>, Option<RetentionHold>) {
        let Review { state, id, partition, expiry_ms, .. } = *self;
        let (limit, is_tiered) = (state.retention_limit(id, partition), partition.config.tiered);
        let awaits_upload = is_tiered && limit < partition.high_watermark();
        let by_limit = if awaits_upload { RetentionHold::Upload } else { RetentionHold::Replication };
        let Some(within_limit) = self.start(limit, expiry_ms) else { return (None, Some(by_limit)) };
        let removable = state.derived.removable_to(id, &partition.name, within_limit);
        // Query this after `removable_to`, so that the derived state covers all removable records.
        let first_open = state.derived.get(id).filter(|_| !is_tiered).and_then(|it| it.first_open());
        let (end, hold) = match first_open.filter(|it| *it < removable) {
            Some(first_open) => (first_open, Some(RetentionHold::OpenTransaction)),
            None if removable < within_limit => (removable, Some(RetentionHold::Snapshot)),
            None => (removable, (within_limit < wanted).then_some(by_limit)),
        };
        (self.start(end, expiry_ms), hold)
    }

    /// Whether a timestamp from the future keeps the first records after `start`.
    fn waits_for_timestamp(&self, start: Offset) -> bool {
        let Review { partition, ages, expiry_ms, .. } = self;
        let retention = &partition.config.retention;
        let Some(age_max_ms) = retention.age_max_ms else { return false };
        let (since_ms, sealed_ms) = match partition.runs.iter().find(|run| run.end_offset > start) {
            Some(run) if run.is_page() => return false,
            Some(run) => (Some(ages.of_local_run(run)), ages.sealed_ms(run)),
            None => {
                let unsealed = partition.tail.iter().rev().take_while(|entry| entry.end_offset() > start);
                let mut times = unsealed.map(|entry| ages.of_unsealed(entry));
                (times.find(|it| *it < 0 || !is_expired(retention, *it, *expiry_ms)), None)
            }
        };
        let arrived_ms = sealed_ms.unwrap_or(ages.now_ms);
        since_ms.is_some_and(|it| RetentionHold::is_long_delay(it, arrived_ms, ages.now_ms, age_max_ms))
    }

    /// The new log start offset, if there is one. Also returns what retention would wait for if the start did
    /// not move, and the offset whose arrival at the start would end that wait.
    fn decide(&self) -> (Option<Offset>, Option<(RetentionHold, Offset)>) {
        const NO_LIMIT: Offset = Offset(u64::MAX);
        let wanted = self.start(NO_LIMIT, self.expiry_ms);
        let (start, hold) = wanted.map_or((None, None), |wanted| self.allowed(wanted));
        let by_timestamp = || {
            let waits = self.waits_for_timestamp(wanted.unwrap_or(self.partition.log_start));
            waits.then_some((RetentionHold::FutureTimestamp, NO_LIMIT))
        };
        let by_clock = || {
            let latest_ms = Some(self.ages.now_ms).filter(|it| is_ahead(*it, self.expiry_ms))?;
            self.start(NO_LIMIT, latest_ms)
                .filter(|it| Some(*it) > wanted)
                .map(|it| (RetentionHold::Clock, it))
        };
        let by_disk = wanted.map(|wanted| (RetentionHold::Disk, wanted));
        (start, hold.zip(wanted).or_else(by_timestamp).or_else(by_clock).or(by_disk))
    }
}

/// Trims the partitions that exceed their retention, and waits for the trims. Publishes what holds retention
/// back in the others.
pub(super) async fn enforce_retention(core: &Core, kept: &mut RetentionState) {
    let (now_ms, host_ms, now) = (core.expiry_ms(), core.reactor.wall_ms(), core.reactor.now());
    let (mut due, mut overdue) = (Vec::new(), Vec::new());
    let purge_within_ms = core.mailbox.maintenance().purge_within_ms;
    let jump = core.mailbox.clock_guard.get().map(ClockGuard::jump).unwrap_or_default();
    let first_seen = std::mem::take(&mut kept.first_seen);
    walk_partitions(core, |id, partition| {
        let state = &*core.state();
        let is_allowed =
            || partition.config.tiered || state.derived.get(id).is_none_or(|it| it.allows_retention());
        if partition.config.retention == Retention::default() || !is_allowed() {
            return partition.show_retention_hold(None);
        }
        let expiry_ms = jump.discount(partition.config.retention.age_max_ms, now_ms);
        overdue.extend(overdue_run(partition, expiry_ms, purge_within_ms).map(|run| (id, run, expiry_ms)));
        let ages = Ages::new(state, partition, host_ms).resume(first_seen.get(&id).copied(), now);
        let review = Review { state, id, partition, ages, expiry_ms };
        let (start, hold) = review.decide();
        due.extend(start.map(|start| (id, start)));
        kept.first_seen.extend(review.ages.first_seen().map(|it| (id, it)));
        partition.show_retention_hold(hold.and_then(|(hold, wanted)| {
            let (offsets, patience_ms) = (partition.log_start..wanted, RetentionHold::PATIENCE_MS);
            kept.holds.note((id, &partition.name), hold, offsets, now.0 / 1_000_000, patience_ms)
        }));
    })
    .await;
    kept.holds.end_pass();
    // A run that expires as a whole need not be read.
    overdue.retain(|(id, ..)| due.binary_search_by_key(id, |(id, _)| *id).is_err());
    for (id, run, expiry_ms) in overdue.into_iter().take(TRIMS_MAX) {
        due.extend(find_unexpired(core, id, run, expiry_ms).await.map(|start| (id, start)));
    }
    core.state_mut().segments.is_partly_trimmed = due.len() > TRIMS_MAX;
    request_trims(core, &due).await;
    if std::mem::take(&mut core.state_mut().segments.is_partly_trimmed) {
        core.maintain.notify(usize::MAX);
    }
}

/// Trims partitions, and waits until that is done or refused.
pub(super) async fn request_trims(core: &Core, due: &[(PartitionId, Offset)]) {
    for some in due.chunks(TRIMS_MAX) {
        // A close waits for the queued requests, also after its timeout.
        if core.is_stopping() || core.state().ending.is_out_of_time {
            return;
        }
        let asked: Vec<_> =
            some.iter().map(|(id, start)| request_trim(&core.reactor, &core.state, *id, *start)).collect();
        for slot in asked {
            // A rejected trim is requested again in the next pass.
            let _ = std::future::poll_fn(|context| slot.poll(context)).await;
        }
    }
}

fn request_trim(reactor: &Reactor, state: &StateCell, partition: PartitionId, log_start: Offset) -> TrimSlot {
    let slot = Arc::new(Slot::new());
    let control = Control::Trim { partition, log_start };
    let arrival = Arrival::Control(ControlRequest {
        control: control.into(),
        trim: TrimKind::Local,
        change: None,
        requester: Requester::Program,
        reply: Some(slot.clone().into()),
    });
    let mut state = state.borrow_mut();
    state.arrival_bytes += arrival.bytes_max();
    state.arrivals.push_back(Queued { arrival, since: reactor.now() });
    slot
}

/// Removes segments that no partition refers to, first from the manifest, then from the disk. Returns
/// whether it removed any.
pub(super) async fn drop_dead_segments(core: &Rc<Core>) -> Result<bool, MaintainError> {
    let (mut removed, mut waiting) = (false, 0);
    let dead =
        Vec::from_iter(core.state().segments.queue(Queue::Dead).map(|it| (it.meta.file, it.meta.kind)));
    for (file, kind) in dead {
        if kind == SegmentKind::Promoted && takes_dead(core) {
            core.maintain.notify(usize::MAX); // it becomes a WAL file again
            continue;
        }
        let waits = |dead| kind == SegmentKind::Promoted && awaits_recycling(core, dead, waiting);
        if core.state().segments.get(file).is_some_and(waits) {
            waiting += 1;
            continue;
        }
        if !core.state_mut().segments.take_dead(file) {
            continue;
        }
        let unread = core.files.forget(file);
        if planted(Planted::SegmentRemovedEarly) {
            let _ = core.reactor.run(Op::Remove { path: core.path(file) }).await;
        }
        unlist(core, file).await?;
        remove_segment(core, file, unread).await;
        core.metrics.borrow_mut().segments_removed += 1;
        removed = true;
    }
    Ok(removed)
}

/// Forgets a dead segment that the caller has taken. Removes it from the manifest first, if it is listed.
async fn unlist(core: &Rc<Core>, file: FileNumber) -> Result<(), MaintainError> {
    if !core.state().segments.get(file).is_some_and(|segment| segment.is_replaced) {
        let committed = core.commit_manifest(vec![Change::SegmentRemoved(file)]).await;
        committed.inspect_err(|_| core.state_mut().segments.give_back(file))?;
    }
    core.state_mut().remove_segment(file);
    Ok(())
}

/// Gives a dead promoted segment back to the WAL ring: its blocks are written already.
pub(super) async fn recycle(core: &Rc<Core>, number: FileNumber) -> Result<(), MaintainError> {
    if !core.state_mut().segments.take_dead(number) {
        return Ok(());
    }
    let file_bytes = core.state().wal.file_bytes;
    let unread = core.files.forget(number);
    // Remove the segment from the manifest before changing its bytes. After a crash in between, the file is
    // in no manifest, and recovery quarantines it.
    unlist(core, number).await?;
    if !unread || core.is_shared(number) {
        // Its readers continue; the kernel frees its blocks when the last one closes it.
        core.metrics.borrow_mut().segments_removed += 1;
        remove_segment(core, number, unread).await;
        return Ok(());
    }
    let (id, len) = match core.reactor.open(core.path(number), OpenMode::ReadWrite).await {
        Ok(opened) => opened,
        Err(error) => {
            remove_file(core, number).await;
            return Err(error.into());
        }
    };
    core.check_manifest(|it| !it.knows(number), "a segment leaves the manifest before it is recycled");
    let ready = async {
        if len > file_bytes {
            core.reactor.run(Op::Truncate { file: id, len: file_bytes }).await?;
        }
        // It may have holes, in which a commit could find the disk full.
        let filled_to = reserve(&core.scheduler, id, len.min(file_bytes), file_bytes).await?;
        core.reactor.run(Op::Sync { file: id }).await?;
        core.commit_manifest(vec![Change::WalFileAdded(number)]).await?;
        Ok::<_, MaintainError>(filled_to)
    };
    match ready.await {
        Ok(filled_to) => {
            core.state_mut().wal.spares.push_back(SpareFile { number, id, len: file_bytes, filled_to })
        }
        Err(error) => {
            let _ = core.reactor.run(Op::Close { file: id }).await;
            if !error.is_fatal() {
                remove_file(core, number).await;
            }
            return Err(error);
        }
    }
    core.metrics.borrow_mut().files_recycled += 1;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::PartitionSettings;
    use crate::ids::WalPosition;

    fn runs(spec: &[(u64, u64, i64)]) -> Runs {
        let mut end = 0;
        let make = |&(count, bytes, max_timestamp_ms): &(u64, u64, i64)| {
            end += count;
            RunRef::example(end - count..end, 0, bytes, max_timestamp_ms)
        };
        spec.iter().map(make).collect()
    }

    #[track_caller]
    fn check(bytes_max: Option<u64>, age_max_ms: Option<u64>, now_ms: i64, want: Option<u64>) {
        let runs = runs(&[(10, 100, 1000), (10, 100, 2000), (10, 100, 3000)]);
        let got =
            retained_start(&Retention { bytes_max, age_max_ms }, &runs, Offset(u64::MAX), now_ms, |run| {
                run.max_timestamp_ms
            });
        assert_eq!(got, want.map(Offset));
    }

    #[test]
    fn whole_runs_go_while_enough_bytes_stay() {
        check(Some(300), None, 0, None);
        check(Some(200), None, 0, Some(10));
        check(Some(199), None, 0, Some(10));
        check(Some(100), None, 0, Some(20));
        check(Some(0), None, 0, Some(30));
    }

    #[test]
    fn runs_go_when_their_newest_record_is_old() {
        check(None, Some(500), 1500, None);
        check(None, Some(500), 1501, Some(10));
        check(None, Some(500), 9000, Some(30));
    }

    #[test]
    fn a_clock_that_jumped_back_deletes_nothing() {
        check(None, Some(500), -1_000_000, None);
    }

    #[test]
    fn what_is_not_sealed_goes_only_with_all_the_rest() {
        let retention = Retention { bytes_max: None, age_max_ms: Some(500) };
        let config = PartitionSettings { retention, ..Default::default() }.into();
        let mut partition = Partition::new("p".into(), Arc::new(config), Offset(0));
        partition.runs = runs(&[(10, 100, 1000), (10, 100, 2000)]);
        let entry = |base, max_timestamp_ms| TailEntry {
            base_offset: Offset(base),
            position: WalPosition(0),
            max_timestamp_ms,
            spread: Default::default(),
            span: 5,
            len: 100,
            unpacked_len: 100,
        };
        // The first is sealed too, and still cached.
        partition.tail = [entry(15, 2000), entry(20, 9000), entry(25, 3000)].into();
        (partition.flushed, partition.log_end) = (Offset(30), Offset(30));
        let start_of = |partition: &Partition, retention_limit, now_ms| {
            let since_ms = |entry: &TailEntry| entry.max_timestamp_ms.max(partition.arrival_ms);
            allowed_start(partition, Offset(retention_limit), now_ms, |run| run.max_timestamp_ms, since_ms)
                .map(|start| start.0)
        };
        let start = |partition: &Partition, now_ms| start_of(partition, u64::MAX, now_ms);
        assert_eq!(start(&partition, 1400), None);
        assert_eq!(start(&partition, 1600), Some(10));
        assert_eq!(start(&partition, 9500), Some(20), "a record of 9000 is young enough");
        assert_eq!(start(&partition, 9501), Some(30));
        assert_eq!(start_of(&partition, 29, 9501), Some(20), "the rest is kept nowhere else");
        assert_eq!(start_of(&partition, 19, 9501), Some(10), "whole runs");
        assert_eq!(start_of(&partition, 0, 9501), None);
        partition.tail[2].max_timestamp_ms = -1;
        assert_eq!(start(&partition, 9501), Some(20), "a missing timestamp is not 1970");
        partition.tail[2].max_timestamp_ms = 3000;
        partition.arrival_ms = 9400;
        assert_eq!([9900, 9901].map(|now_ms| start(&partition, now_ms)), [Some(20), Some(30)]);
        partition.arrival_ms = 0;
        partition.log_end = Offset(31);
        assert_eq!(start(&partition, 9501), Some(20), "something is on its way");
    }
}
