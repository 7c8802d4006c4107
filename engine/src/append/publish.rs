//! Step 6: make a durable commit group visible to readers, and acknowledge it to its callers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use thalweg_io::{Backend, Nanos};

use crate::append::committer::Committer;
use crate::append::formed::Formed;
use crate::append::pipeline::Pipeline;
use crate::append::share::publish_shared;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::manifest::{Change, TieredPrefix};
use crate::metrics::PublishedGroup;
use crate::planted::{Planted, planted};
use crate::read::fetch::serve_deferred;
use crate::read::wait::{wake_from_memory, wake_readers};
use crate::state::State;
use crate::wal::control::Control;
use crate::wal::replica::ReplicaControl;

/// Waking this many callers takes longer than starting the next write.
const OVERLAP_WAKERS_MIN: usize = 4;

/// Lets new fetches see a durable group's records, and queues its changes to replicas for the manifest.
pub(super) fn make_visible(state: &mut State, formed: &mut Formed) {
    assert!(formed.number <= state.wal.durable, "only a durable group is published");
    assert!(formed.number >= state.backup.published, "groups are published in order");
    publish_shared(state, formed);
    state.backup.published = formed.number;
    for placed in &formed.placed {
        let Some(partition) = state.partitions.get_mut(placed.partition) else { continue };
        assert!(placed.base_offset >= partition.flushed, "a flushed offset is not assigned again");
        partition.flushed = placed.base_offset.plus(u64::from(placed.span));
        partition.check();
        partition.show();
    }
    state.replica_changes.append(&mut formed.replica_changes);
}

impl Pipeline {
    /// Responds to the fetches that wait for a visible group, and then to its callers, so that an
    /// acknowledged append is always readable. [`wake_callers`](Self::wake_callers) must follow.
    pub(super) fn acknowledge(&mut self, state: &mut State, formed: &mut Formed) {
        assert_eq!(formed.number, state.backup.published, "an acknowledged group is durable and readable");
        let grown = formed.placed.iter().map(|placed| placed.partition);
        for partition in formed.committed.iter().copied().chain(grown) {
            wake_from_memory(&self.config.read, state, partition);
        }
        if let [(_, first), (_, second), ..] = formed.acks.as_mut_slice()
            && planted(Planted::AnswersSwapped)
        {
            std::mem::swap(first, second);
        }
        for (slot, at) in formed.acks.drain(..) {
            if planted(Planted::TicketResolvedTwice) {
                slot.fill(Ok(at));
            }
            self.wakers.extend(slot.fill_quietly(Ok(at)));
        }
        formed.appenders.iter().for_each(|(status, end)| status.set_durable_end(*end));
        formed.appenders.drain(..).for_each(|(status, _)| status.notify());
        for (slot, offsets) in formed.writes.drain(..) {
            self.wakers.extend(slot.fill_quietly(Ok(offsets)));
        }
        for (part, _) in formed.atomics.drain(..) {
            part.published();
        }
        let budget = formed.budget + self.report_conflicts(state);
        self.mailbox.release(budget);
    }

    /// Wakes the callers, and then the readers in other processes.
    pub(super) fn wake_callers(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
        self.wake_followers();
    }

    /// Recycles an acknowledged group, and returns its measurements for the metrics.
    pub(super) fn retire(&mut self, formed: Formed, durable: Nanos, now: Nanos) -> PublishedGroup {
        let published = PublishedGroup {
            bytes: formed.bytes,
            records: formed.records,
            is_marker: formed.marker,
            is_unwritten: formed.is_unwritten,
            is_overlapped: formed.is_overlapped,
            queued: formed.oldest.unwrap_or(formed.started_at),
            started: formed.started_at,
            submitted: formed.formed_at,
            durable,
            published: now,
        };
        self.mailbox.forecast.published(&published);
        self.formed_pool.push(formed.recycle());
        published
    }
}

impl Committer {
    /// Publishes durable groups, in order, up to the first with an undecided atomic append.
    ///
    /// Only the oldest unpublished group announces its part as durable. Recovery may still truncate a later
    /// group together with an earlier one, and with it what other shards acknowledged after their parts.
    pub(crate) fn publish_decided(&mut self) -> bool {
        let mut busy = false;
        while let Some(formed) = self.durable.front_mut() {
            formed.announce();
            if let Some(error) = formed.atomics.iter().find_map(|(part, _)| part.failure()) {
                let Some(formed) = self.durable.pop_front() else { break };
                self.stop(formed, &format!("a part of an atomic append failed: {error}"));
                return true;
            }
            let decided = formed.atomics.iter().all(|(part, _)| part.atomic.is_decided());
            if !decided && !planted(Planted::JointPublishedUndecided) {
                break;
            }
            let Some(formed) = self.durable.pop_front() else { break };
            self.publish(formed);
            busy = true;
        }
        busy
    }

    /// Wakes the callers of a large group together, after the next group's write has gone to the device.
    pub(crate) fn wake_callers(&mut self) -> bool {
        if self.pipeline.wakers.is_empty() {
            return false;
        }
        self.core.reactor.poll_io();
        self.pipeline.wake_callers();
        true
    }

    fn publish(&mut self, mut formed: Formed) {
        let core = self.core.clone();
        self.pipeline.show(&mut core.state_mut(), &mut formed);
        self.publish_truncations(&formed);
        for index in 0..formed.controls.len() {
            self.publish_control(index, &mut formed);
        }
        self.pipeline.acknowledge(&mut core.state_mut(), &mut formed);
        let overlaps = self.pipeline.wakers.len() >= OVERLAP_WAKERS_MIN;
        if !(overlaps && core.reactor.with_backend(|backend| backend.writes_aside())) {
            self.pipeline.wake_callers();
        }
        serve_deferred(&core);
        let published = self.pipeline.retire(formed, self.last_durable, core.reactor.now());
        core.metrics.borrow_mut().group_published(&published);
    }

    fn publish_truncations(&self, formed: &Formed) {
        for control in &formed.replica_controls {
            if let ReplicaControl::Truncate { partition, .. } = *control {
                self.core.state_mut().finish_truncation(partition);
                wake_readers(&self.core, partition);
                // Sealing may have waited for the truncation, and segments may now be empty.
                self.core.maintain.notify(usize::MAX);
            }
        }
    }

    /// Applies a durable change to the partition table, and responds to its caller.
    fn publish_control(&mut self, index: usize, formed: &mut Formed) {
        let (control, reply) = &mut formed.controls[index];
        let reply = reply.take();
        let mut state = self.core.state_mut();
        if let Control::TieredTrim { partition, prefix } = *control {
            state.add_prefix(partition, prefix);
            state.publish_first_offset(partition);
        }
        let partition = match control {
            Control::Create { partition, config, name } => {
                let next = PartitionId(partition.0 + u32::from(self.core.shards));
                let name: Arc<str> = name.as_str().into();
                let (partition, config, log_start) = (*partition, *config, Offset(0));
                state.catalog.push(Change::NextPartition(next));
                state.catalog.push(Change::PartitionCreated { partition, config, log_start, name });
                partition
            }
            Control::Delete { partition } => {
                let partition = *partition;
                state.remote_ranges.remove(&partition);
                state.compaction.remove(&partition);
                state.triggers.remove(&partition);
                state.derived.delete(partition);
                state.appenders.end(partition, AppendError::NoSuchPartition(partition));
                self.core.mailbox.losses().forget(&partition);
                state.remove_partition(partition);
                if !planted(Planted::DeletionNotInManifest) {
                    state.catalog.push(Change::PartitionDeleted(partition));
                }
                drop(state);
                wake_readers(&self.core, partition);
                self.core.maintain.notify(usize::MAX);
                partition
            }
            Control::Trim { partition, log_start }
            | Control::TieredTrim { partition, prefix: TieredPrefix { end: log_start, .. } } => {
                if let Some(known) = state.partitions.get_mut(*partition)
                    && *log_start > known.log_start
                {
                    let before = std::mem::replace(&mut known.log_start, *log_start);
                    known.flushed = known.flushed.max(*log_start);
                    known.show();
                    let (partition, log_start) = (*partition, *log_start);
                    if !planted(Planted::TrimNotInManifest) {
                        state.catalog.push(Change::Trimmed { partition, log_start });
                    }
                    state.release_trimmed_runs(partition, before);
                    state.publish_first_offset(partition);
                    drop(state);
                    wake_readers(&self.core, partition);
                    self.core.maintain.notify(usize::MAX);
                }
                *partition
            }
            Control::Configure { partition, config } => {
                state.partitions.end_configuring(*partition);
                state.configure(*partition, *config, self.core.reactor.wall_ms());
                if !planted(Planted::SettingsNotInManifest) {
                    state.catalog.push(Change::Configured { partition: *partition, config: *config });
                }
                *partition
            }
            Control::Joint { .. } => return,
        };
        self.core.mailbox.controls_applied.fetch_add(1, Ordering::Release);
        if let Some(reply) = reply {
            reply.answer(Ok(partition));
        }
    }
}
