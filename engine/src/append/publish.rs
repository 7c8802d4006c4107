//! Step 6: let readers see it, and tell the callers.

use std::sync::Arc;

use thalweg_io::Backend;

use crate::append::committer::Committer;
use crate::append::formed::Formed;
use crate::ids::{Offset, PartitionId};
use crate::manifest::Change;
use crate::metrics::GroupTimes;
use crate::planted::{Planted, planted};
use crate::read::wait::wake_readers;
use crate::wal::control::Control;
use crate::wal::replica::ReplicaControl;

impl<B: Backend> Committer<B> {
    /// Publishes durable groups, in order, up to the first with an undecided joint append.
    ///
    /// Only the first tells the other shards that its part is durable: a crash that cut an earlier
    /// group would take it along, and with it what the others had acknowledged behind their parts.
    pub(crate) fn publish_decided(&mut self) -> bool {
        let mut busy = false;
        while let Some(formed) = self.durable.front_mut() {
            formed.announce();
            if let Some(error) = formed.atomics.iter().find_map(|(part, _)| part.failure()) {
                let Some(formed) = self.durable.pop_front() else { break };
                self.stop(formed, &format!("a part of an atomic append failed: {error}"));
                return true;
            }
            let decided = formed.atomics.iter().all(|(part, _)| part.joint.is_decided());
            if !decided && !planted(Planted::JointPublishedUndecided) {
                break;
            }
            let Some(formed) = self.durable.pop_front() else { break };
            self.publish(formed);
            busy = true;
        }
        busy
    }

    fn publish(&mut self, mut formed: Formed) {
        let core = self.core.clone();
        self.publish_shared(&formed);
        {
            let mut state = core.state_mut();
            for placed in &formed.placed {
                let Some(partition) = state.partitions.get_mut(placed.partition) else { continue };
                partition.flushed = placed.base_offset.plus(u64::from(placed.span));
                partition.check();
                partition.show();
            }
        }
        self.publish_replica_changes(&mut formed);
        for index in 0..formed.controls.len() {
            self.publish_control(index, &mut formed);
        }
        // Readers first: a caller that hears of its append finds it.
        for placed in &formed.placed {
            wake_readers(&core, placed.partition);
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
            slot.fill(Ok(at));
        }
        for (slot, offsets) in formed.writes.drain(..) {
            slot.fill(Ok(offsets));
        }
        for (part, _) in formed.atomics.drain(..) {
            part.published();
        }
        core.mailbox.release(formed.budget);
        let times = GroupTimes {
            queued: formed.oldest.unwrap_or(formed.started_at),
            started: formed.started_at,
            submitted: formed.formed_at,
            durable: self.last_durable,
            published: core.reactor.now(),
        };
        core.mailbox.forecast.published(times.published);
        match formed.marker {
            true => core.metrics.borrow_mut().marker_published(formed.bytes),
            false => core.metrics.borrow_mut().group_published(formed.bytes, formed.records, &times),
        }
        self.formed_pool.push(formed.recycle());
    }

    /// Queues what the group changed in replicas for the manifest, and wakes their readers.
    fn publish_replica_changes(&self, formed: &mut Formed) {
        self.core.state_mut().replica_changes.append(&mut formed.replica_changes);
        for control in &formed.replica_controls {
            if let ReplicaControl::Truncate { partition, .. } = *control {
                self.core.state_mut().finish_truncation(partition);
                wake_readers(&self.core, partition);
                // Sealing may have waited for it, and segments may have died.
                self.core.maintain.notify(usize::MAX);
            }
        }
        formed.committed.iter().for_each(|partition| wake_readers(&self.core, *partition));
    }

    /// A change of the catalog is durable: carry out what waited for that.
    fn publish_control(&mut self, index: usize, formed: &mut Formed) {
        let (control, reply) = &mut formed.controls[index];
        let reply = reply.take();
        let mut state = self.core.state_mut();
        let partition = match control {
            Control::Create { partition, config, name } => {
                let next = PartitionId(partition.0 + u32::from(self.core.shards));
                let name: Arc<str> = name.as_str().into();
                state.catalog.push(Change::NextPartition(next));
                state.catalog.push(Change::PartitionCreated {
                    partition: *partition,
                    config: *config,
                    log_start: Offset(0),
                    name,
                });
                *partition
            }
            Control::Delete { partition } => {
                let partition = *partition;
                state.remote_ranges.remove(&partition);
                state.compaction.remove(&partition);
                state.triggers.remove(&partition);
                state.derived.delete(partition);
                if let Some(gone) = state.partitions.remove(partition) {
                    gone.runs.iter().for_each(|run| state.release_run(run.file, run.bytes));
                }
                if !planted(Planted::DeletionNotInManifest) {
                    state.catalog.push(Change::PartitionDeleted(partition));
                }
                drop(state);
                wake_readers(&self.core, partition);
                self.core.maintain.notify(usize::MAX);
                partition
            }
            Control::Trim { partition, log_start } => {
                if let Some(known) = state.partitions.get_mut(*partition)
                    && *log_start > known.log_start
                {
                    known.log_start = *log_start;
                    known.flushed = known.flushed.max(*log_start);
                    known.show();
                    let (partition, log_start) = (*partition, *log_start);
                    if !planted(Planted::TrimNotInManifest) {
                        state.catalog.push(Change::Trimmed { partition, log_start });
                    }
                    state.release_trimmed_runs(partition);
                    state.publish_first_offset(partition);
                    drop(state);
                    wake_readers(&self.core, partition);
                    self.core.maintain.notify(usize::MAX);
                }
                *partition
            }
            Control::Configure { partition, config } => {
                state.configure(*partition, *config, self.core.reactor.wall_ms());
                if !planted(Planted::SettingsNotInManifest) {
                    state.catalog.push(Change::Configured { partition: *partition, config: *config });
                }
                *partition
            }
            Control::Joint { .. } => return,
        };
        if let Some(reply) = reply {
            reply.answer(Ok(partition));
        }
    }
}
