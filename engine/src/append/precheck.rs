//! What must happen before a request can join a commit group. Later requests wait behind it, so that they
//! keep their order. All cases are rare and short.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::append::committer::Committer;
use crate::append::control::reaches_store;
use crate::append::control::refuse;
use crate::append::replica::admit_write;
use crate::append::vote::unapproved;
use crate::config::Config;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::Mailbox;
use crate::mailbox::fetch::{FetchError, FetchRequest, Found, ReadFrom, ReadLevel};
use crate::mailbox::request::{Arrival, ControlError, Queued};
use crate::mailbox::slot::Slot;
use crate::mailbox::write::{Removal, ReplicaError};
use crate::paging::load_page;
use crate::planted::{Planted, planted};
use crate::read::fetch::serve_fetch;
use crate::scheduler::Class;
use crate::segment::Attempts;
use crate::state::State;
use crate::state::partitions::Partition;
use crate::state::runs::RunRef;
use crate::wal::control::Control;
use crate::wire::{PREFIX_VERSION, REPLICA_VERSION};

/// What the first queued request waits for.
pub(super) enum Need {
    /// The superblock must have a format version before the WAL holds anything of that version.
    Upgrade,
    /// A group stores controls before batches, so a truncation waits for its partition's earlier writes. It
    /// also waits for a merge that is replacing its segments.
    Flush,
    /// A truncation changes the runs of this page, so they must be in memory.
    Page(PartitionId, RunRef),
    /// Only the segment knows whether a batch starts at this offset.
    Boundary(PartitionId, Offset),
    /// Every shard of an atomic append has to approve its part.
    Votes,
}

/// The I/O that is in flight for the first queued request.
pub(super) enum Precheck {
    Upgrade(Arc<Slot<io::Result<()>>>),
    Page(Arc<Slot<Result<(), FetchError>>>),
    Boundary(PartitionId, Offset, Arc<Slot<Result<Found, FetchError>>>),
}

/// Whether no batch can straddle `offset`, as far as memory tells.
fn is_known_boundary(partition: &Partition, offset: Offset) -> bool {
    offset <= partition.log_start
        || partition.tail.binary_search_by_key(&offset, |entry| entry.base_offset).is_ok()
        || partition.runs.starting_at(offset).is_some()
}

/// What the first queued request waits for, if anything. A request that will be refused does not wait.
/// `version` is the directory's format version.
pub(super) fn need(mailbox: &Mailbox, config: &Config, state: &State, version: u8) -> Option<Need> {
    let request = match &state.arrivals.front()?.arrival {
        Arrival::Write(request) => request,
        Arrival::Control(request) => {
            let needed = match *request.control {
                Control::Trim { partition, log_start }
                    if reaches_store(state, partition, log_start, request.trim) =>
                {
                    PREFIX_VERSION
                }
                _ => request.control.format_version(),
            };
            return (version < needed && needed <= config.format_version).then_some(Need::Upgrade);
        }
        _ => return unapproved(state).map(|_| Need::Votes),
    };
    if request.only_appends() {
        return None;
    }
    admit_write(mailbox, state, request, config.opaque.is_some()).ok()?;
    if request.replicate.is_some() && version < REPLICA_VERSION.min(config.format_version) {
        return Some(Need::Upgrade);
    }
    request.replicas.iter().find_map(|ops| {
        let partition = state.partitions.get(ops.partition)?;
        let removal =
            ops.removal.filter(|removal| removal.end(partition.high_watermark()) < partition.log_end)?;
        let is_writing = partition.flushed < partition.log_end && !planted(Planted::TruncationOvertakesWrite);
        let is_merging = state.is_replacing(partition, removal.end(partition.high_watermark()));
        if is_writing || is_merging || partition.is_truncating() {
            return Some(Need::Flush);
        }
        let end = removal.end(partition.high_watermark());
        let mut clipped = partition.runs.iter().rev().take_while(|run| run.end_offset > end);
        if let Some(page) = clipped.find(|run| run.is_page()) {
            return Some(Need::Page(ops.partition, *page));
        }
        let Removal::Truncate(end) = removal else { return None };
        (!is_known_boundary(partition, end)).then_some(Need::Boundary(ops.partition, end))
    })
}

impl Committer {
    /// Advances the precheck of the first queued request. Returns `None` if the request is ready, and
    /// otherwise whether there was progress.
    pub(super) fn precheck(&mut self) -> Option<bool> {
        if let Some(precheck) = self.precheck.take() {
            return Some(self.finish_precheck(precheck));
        }
        let need = need(
            &self.core.mailbox,
            &self.core.config,
            &self.core.state(),
            self.core.mailbox.format_version(),
        )?;
        self.precheck = match need {
            Need::Flush => return Some(false),
            Need::Votes => return Some(self.vote()),
            Need::Upgrade => Some(self.start_upgrade()),
            Need::Page(partition, page) => Some(self.start_page_load(partition, page)),
            Need::Boundary(partition, offset) => Some(self.start_boundary_check(partition, offset)),
        };
        Some(true)
    }

    fn start_upgrade(&self) -> Precheck {
        let slot = Arc::new(Slot::new());
        let (core, reply) = (self.core.clone(), slot.clone());
        self.core.reactor.spawn(async move {
            reply.fill(core.upgrade(core.config.format_version).await);
        });
        Precheck::Upgrade(slot)
    }

    fn start_page_load(&self, partition: PartitionId, page: RunRef) -> Precheck {
        let slot = Arc::new(Slot::new());
        let (core, reply) = (self.core.clone(), slot.clone());
        self.core.reactor.spawn(async move {
            let loaded = load_page(&core, Class::Read, partition, &page).await;
            reply.fill(loaded.map_err(|error| error.of_fetch(partition, page.base_offset)));
        });
        Precheck::Page(slot)
    }

    fn start_boundary_check(&self, partition: PartitionId, offset: Offset) -> Precheck {
        let slot = Arc::new(Slot::new());
        let request = FetchRequest {
            until: Offset(u64::MAX),
            times: None,
            batches_max: u32::MAX,
            is_lookup: false,
            partition,
            from: ReadFrom::Offset(offset),
            bytes_max: 1,
            is_strict: false,
            level: ReadLevel::Flushed,
            past_watermark: true,
            wait: false,
            check: true,
            continues: false,
            remote: Default::default(),
            searched_to: Offset(0),
            for_history: false,
            promise: None,
            attempts: Attempts::default(),
            slot: slot.clone(),
        };
        serve_fetch(&self.core, request);
        Precheck::Boundary(partition, offset, slot)
    }

    /// Polls the precheck's I/O. Returns whether it has completed.
    fn finish_precheck(&mut self, precheck: Precheck) -> bool {
        let context = &mut Context::from_waker(Waker::noop());
        let result = match &precheck {
            Precheck::Upgrade(slot) => slot
                .poll(context)
                .map(|upgraded| upgraded.map_err(|error| ReplicaError::Upgrade(error.to_string()))),
            Precheck::Page(slot) => slot.poll(context).map(|loaded| Ok(loaded?)),
            Precheck::Boundary(partition, offset, slot) => {
                slot.poll(context).map(|found| self.accept_boundary(*partition, *offset, &found?))
            }
        };
        match result {
            Poll::Pending => self.precheck = Some(precheck),
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(error)) => self.refuse_first(error),
        }
        self.precheck.is_none()
    }

    fn accept_boundary(
        &self,
        partition: PartitionId,
        wanted: Offset,
        found: &Found,
    ) -> Result<(), ReplicaError> {
        if let Some(batch) =
            found.batches.first().map(|batch| batch.base_offset()).filter(|base| *base < wanted)
        {
            return Err(ReplicaError::InsideBatch { partition, wanted, batch });
        }
        if let Some(Queued { arrival: Arrival::Write(request), .. }) =
            self.core.state_mut().arrivals.front_mut()
        {
            let checked = request.replicas.iter_mut().filter(|ops| ops.partition == partition);
            checked.for_each(|ops| ops.removal = Some(Removal::TruncateChecked(wanted)));
        }
        Ok(())
    }

    fn refuse_first(&self, error: ReplicaError) {
        let mut state = self.core.state_mut();
        let Some(Queued { arrival, .. }) = state.arrivals.pop_front() else {
            unreachable!("nothing leaves the queue during a precheck")
        };
        state.arrival_bytes -= arrival.bytes_max();
        drop(state);
        match (arrival, error) {
            (Arrival::Write(request), error) => {
                request.slot.fill(Err(error));
                self.core.mailbox.release(request.budget);
            }
            (Arrival::Control(request), ReplicaError::Upgrade(reason)) => {
                refuse(request.reply, ControlError::Upgrade(reason));
            }
            _ => unreachable!("no other request has a precheck"),
        }
    }
}
