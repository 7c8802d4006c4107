//! Decides which writes may use the last free space in the WAL and on the disk.

use crate::append::pipeline::Pipeline;
use crate::config::CONTROL_RESERVE;
use crate::ids::PartitionId;
use crate::mailbox::priority::Priority;
use crate::mailbox::request::{Arrival, Part};
use crate::record::{MarkerEffect, Record};
use crate::state::State;
use crate::state::failures::Job;

/// The priority of an opaque batch, if it is a transaction's marker. Clients cannot drain the reserve with
/// markers, because an essential one follows records that had to find space first.
fn marker_priority(state: &State, partition: PartitionId, body: &[u8]) -> Option<Priority> {
    Some(match state.derived.get(partition)?.marker_effect(body)? {
        MarkerEffect::EndsRecords => Priority::Essential,
        MarkerEffect::Nothing => Priority::Normal,
    })
}

impl Pipeline {
    /// The priority of a request, which is the highest priority of its parts.
    pub(super) fn priority(&self, state: &State, arrival: &Arrival) -> Priority {
        let classified = self.classify(state, arrival);
        let Arrival::Write(request) = arrival else { return classified };
        request.replicas.iter().filter_map(|ops| ops.priority).fold(classified, Priority::max)
    }

    fn classify(&self, state: &State, arrival: &Arrival) -> Priority {
        let Some(classify) = self.mailbox.classify.get() else { return Priority::Normal };
        let of = |id, records: &[Record]| Some(classify(&state.partitions.get(id)?.name, records));
        let of_part = |part: &Part| {
            let as_marker = part.batch.opaque().and_then(|body| marker_priority(state, part.partition, body));
            of(part.partition, part.batch.records()).max(as_marker)
        };
        let highest = match arrival {
            Arrival::Append(request) => request.parts.iter().filter_map(of_part).max(),
            Arrival::Write(request) => {
                let each = request.replicas.iter().filter_map(|ops| {
                    let batches = ops.batches.iter().filter_map(|(part, _)| of_part(part));
                    batches.max().or_else(|| of(ops.partition, &[]))
                });
                each.max()
            }
            Arrival::Control(_) | Arrival::Latest(_) | Arrival::Appender(_) => None,
        };
        highest.unwrap_or(Priority::Normal)
    }

    /// Whether `arrival` would take free space that is kept for more important writes.
    pub(super) fn takes_headroom(&self, state: &State, arrival: &Arrival) -> bool {
        let refused_up_to = if state.borrows_reserve { Priority::Normal } else { Priority::Bulk };
        (state.lacks_headroom || state.borrows_reserve)
            && !arrival.has_reserve()
            && self.priority(state, arrival) <= refused_up_to
    }

    /// The bytes that `arrival` must leave at the end of the WAL file. Ordinary appends leave half of the
    /// last file, because many partitions may each need a trim before a segment can be deleted.
    pub(super) fn reserve_after(&self, state: &State, arrival: &Arrival) -> u64 {
        if arrival.has_reserve() {
            0
        } else if !self.is_last_file(state) {
            CONTROL_RESERVE
        } else {
            match self.priority(state, arrival) {
                Priority::Bulk | Priority::Normal => state.wal.end() / 2,
                Priority::Essential => state.wal.end() / 8,
                Priority::Critical => state.wal.end() / 32,
            }
        }
    }

    /// Whether no new WAL file is expected. Failing jobs count too, so that essential writes keep their room.
    /// So does a short file, which one group could fill before the next file is found not to fit.
    fn is_last_file(&self, state: &State) -> bool {
        let is_failing = || state.failures.is_retrying(Job::Prepare) || state.failures.is_retrying(Job::Seal);
        state.wal.spares.is_empty()
            && (state.out_of_space
                || state.wal.end() < state.wal.file_bytes
                || (self.mailbox.classify.get().is_some() && is_failing()))
    }
}
