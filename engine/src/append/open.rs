//! The open group: appends that get their offsets before their group can be written.
//!
//! An append with `Ack::Accepted` waits for no write in flight, nor does one that an early reader wants. It
//! joins the open group together with the plain appends around it, and that group is the next to be written.
//! Its space is reserved, so only a failure of the whole shard can lose it. The records are still laid out
//! once, when the write starts. Only readers that do not wait for the sync get a copy before that.

use thalweg_io::{BLOCK, Nanos};

use crate::append::committer::Committer;
use crate::append::derive::show_to_derived;
use crate::append::formed::Formed;
use crate::append::group::{Assigned, write_batch};
use crate::append::pipeline::Pipeline;
use crate::config::GROUP_OVERHEAD;
use crate::mailbox::request::{AppendReply, Arrival};
use crate::mailbox::write::Framing;
use crate::read::fetch::serve_from_memory;
use crate::record::{BatchView, OpaqueFormat};
use crate::state::State;

/// Whether the first queued request is an append to one partition. Replicas are left out, because their feeds
/// learn of a batch only when its write starts.
fn may_join(state: &State) -> bool {
    let request = match state.arrivals.front().map(|queued| &queued.arrival) {
        Some(Arrival::Append(request)) => request,
        // It writes nothing, and must not hold up the appends behind it.
        first => return matches!(first, Some(Arrival::Latest(_))),
    };
    let is_replica = |id| state.partitions.get(id).is_some_and(|it| it.replica.is_some());
    !matches!(request.reply, AppendReply::Atomic(_))
        && !request.parts.iter().any(|it| is_replica(it.partition))
}

/// Copies a batch for the readers that do not wait for the sync, if there are any.
fn copy_for_readers(
    state: &mut State,
    assigned: &mut Assigned,
    formed: &mut Formed,
    format: Option<&OpaqueFormat>,
    now_ms: i64,
    version: u8,
) {
    let arrival_ms = state.clock.now_at(now_ms);
    let Some(partition) = state.partitions.get_mut(assigned.part.partition) else { return };
    partition.is_in_open_group = true;
    let ring = state.shared.as_mut().filter(|_| formed.is_shared_early);
    if ring.is_none() && !partition.has_early_readers {
        return;
    }
    // Give the append its own batch, so that a reader finds the same batch once it is written.
    assigned.framing = Framing::Shown(assigned.framing.epoch(), arrival_ms);
    let mut bytes = vec![0; (assigned.part.bytes_max as usize).next_multiple_of(8)];
    let header = write_batch(&mut bytes, std::slice::from_ref(assigned), format, now_ms, arrival_ms, version);
    let len = header.len as usize;
    if let Some(ring) = ring {
        formed.shared_end = Some(ring.write(&bytes[..len.next_multiple_of(8)]));
    }
    if partition.has_early_readers {
        state.open_batches.push(BatchView::read(&bytes[..len]).expect("the batch was just built"));
    }
}

impl Pipeline {
    /// Moves queued appends into the open group, if one of them waits only for its offset. Returns whether
    /// any has left the queue.
    pub(super) fn admit_early(&mut self, state: &mut State, now: Nanos, now_ms: i64) -> bool {
        if !state.may_have_accepted || !may_join(state) || (self.open.is_none() && !self.reserve_open(state))
        {
            return false;
        }
        let mut formed = self.open.take().unwrap_or_else(|| Formed {
            is_admitted_early: true,
            is_shared_early: state.shared.is_some(),
            ..self.formed_pool.pop().unwrap_or_default()
        });
        // The group must fit into its cache chunk, because another chunk might not be free.
        let room = (state.cache.spare().len() as u64).saturating_sub(GROUP_OVERHEAD + BLOCK as u64);
        let (queued, first) = (state.arrivals.len(), self.assigned.len());
        self.fill(state, &mut formed, Some(room), may_join);
        for assigned in &mut self.assigned[first..] {
            assigned.part.batch.set_missing_timestamps(now_ms);
            let format = self.config.opaque.as_ref();
            copy_for_readers(state, assigned, &mut formed, format, now_ms, self.mailbox.format_version());
        }
        if formed.is_empty() {
            self.formed_pool.push(formed.recycle());
        } else {
            self.open = Some(formed);
            self.mailbox.forecast.set_busy(true, now);
        }
        let added = &self.assigned[first..];
        show_to_derived(&state.derived, added);
        for request in state.take_early_readers(added.iter().map(|it| it.part.partition)) {
            serve_from_memory(&self.config.read, state, request);
        }
        state.arrivals.len() < queued
    }

    /// Reserves the tail cache for a new open group, unless its first request needs more than an ordinary
    /// group.
    fn reserve_open(&self, state: &mut State) -> bool {
        let Some(first) = state.arrivals.front().map(|queued| &queued.arrival) else { return false };
        let (bytes, waiting) = (first.bytes_max(), state.arrival_bytes);
        bytes <= self.group_capacity(state, self.reserve_after(state, first))
            && self.reserve_cache(state, bytes, waiting)
    }
}

impl Committer {
    /// Admits appends that would otherwise wait for a write in flight, or for their turn on the device.
    pub(super) fn admit_early(&mut self) -> bool {
        let core = self.core.clone();
        let is_waiting =
            !self.in_flight.is_empty() || self.has_open_group() || self.pipeline.spacing.slot().is_some();
        if !is_waiting || !core.state().may_have_accepted {
            return false;
        }
        let now = core.reactor.now();
        now >= self.resume_at()
            && self.takes_appends_at_once()
            && self.pipeline.admit_early(&mut core.state_mut(), now, core.reactor.wall_ms())
    }

    /// Starts the write of the open group, if there is one and the writes in flight allow it.
    pub(super) fn write_open(&mut self) -> bool {
        let bytes = self.pipeline.open.as_ref().map(|open| open.bytes_max);
        let may_write = bytes.is_some_and(|bytes| self.may_write(bytes));
        let Some(formed) = self.pipeline.open.take_if(|_| may_write) else { return false };
        self.pipeline.gathering.cancel();
        self.write_group(Formed { started_at: self.core.reactor.now(), ..formed });
        // Otherwise a stream of open groups would never give the appenders a turn.
        self.take_appended();
        true
    }

    /// Whether the group in flight or the next one has appends that did not wait for a write.
    pub(crate) fn admits_early(&self) -> bool {
        self.has_open_group() || self.in_flight.back().is_some_and(|it| it.formed.is_admitted_early)
    }

    pub(crate) fn has_open_group(&self) -> bool {
        self.pipeline.open.is_some()
    }

    /// Fails the open group and the conflicts of a shard that has halted.
    pub(crate) fn fail_open(&mut self) {
        let Some(error) = self.core.state().halt_error() else { return };
        if let Some(formed) = self.pipeline.open.take() {
            self.core.mailbox.release(formed.budget);
            formed.fail(&error);
        }
        self.pipeline.fail_conflicts(&error);
    }
}
