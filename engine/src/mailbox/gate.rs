//! Holds back the appends to tiered partitions while their upload backlog is at its limit.
//!
//! They wait here, outside the shards' queues, so that the other partitions go on. A request also waits if an
//! earlier one for any of its partitions does, which keeps each partition's order.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use rustc_hash::FxHashSet;
use smallvec::SmallVec;
use thalweg_io::mutex::lock;

use crate::ids::PartitionId;
use crate::mailbox::append::AppendError;
use crate::mailbox::fetch::ReadFrom;
use crate::mailbox::request::Request;
use crate::mailbox::{Mailbox, Waiting};

/// The most memory that waiting requests may take. A caller that drops its tickets gets no backpressure.
const HELD_BYTES_MAX: u64 = 1 << 30;
/// What a waiting request takes besides its records, bytes.
const REQUEST_BYTES: u64 = 512;

/// Sends a request that may go on.
type Release = Box<dyn FnOnce() + Send>;

/// What a request means for the gate.
pub(crate) struct Passage {
    pub partitions: SmallVec<PartitionId, 1>,
    /// The size of its records. A request without records waits only to keep its place.
    pub bytes: u64,
}

impl Passage {
    /// None if the request never waits for uploads.
    #[cold]
    fn of(request: &Request) -> Option<Passage> {
        let (partitions, bytes) = match request {
            Request::Append(append) => (append.parts.iter().map(|it| it.partition).collect(), append.budget),
            Request::Write(write) => {
                let has_records = write.replicas.iter().any(|it| !it.batches.is_empty());
                let bytes = if has_records { write.budget } else { 0 };
                (write.replicas.iter().map(|it| it.partition).collect(), bytes)
            }
            Request::Appender(request) => ([request.partition()].into(), 0),
            Request::Fetch(fetch) if fetch.from == ReadFrom::Latest => ([fetch.partition].into(), 0),
            // A trim or a deletion may be what ends the wait.
            Request::Control(_) | Request::Fetch(_) | Request::Query(_) => return None,
        };
        Some(Passage { partitions, bytes })
    }
}

#[derive(Default)]
struct Inner {
    /// The partitions that may take no more records.
    full: FxHashSet<PartitionId>,
    /// Set if uploads will not resume. Appends to `full` then fail instead of waiting.
    stopped: Option<AppendError>,
    held: VecDeque<(Passage, Release)>,
    held_partitions: FxHashSet<PartitionId>,
    held_bytes: u64,
    has_ended: bool,
}

impl Inner {
    fn is_waiting(&self, id: PartitionId) -> bool {
        self.stopped.is_none() && self.full.contains(&id)
    }

    fn blocks(&self, passage: &Passage) -> bool {
        let blocks = |id| self.held_partitions.contains(id) || passage.bytes > 0 && self.is_waiting(*id);
        passage.partitions.iter().any(blocks)
    }

    fn send_or_hold(&mut self, passage: Passage, release: Release) {
        if !self.blocks(&passage) {
            return release();
        }
        self.held_bytes += passage.bytes + REQUEST_BYTES;
        self.held_partitions.extend(&passage.partitions);
        self.held.push_back((passage, release));
    }
}

/// One for all shards of a log, because an atomic append waits as a whole.
#[derive(Default)]
pub(crate) struct UploadGate {
    /// Whether any partition is full. Until then, requests take no lock.
    is_active: AtomicBool,
    /// It is taken before the lock that orders atomic appends.
    inner: Mutex<Inner>,
    /// A copy of `full` and `stopped` for the shards, which must not wait for `inner`.
    refused: Mutex<Option<(FxHashSet<PartitionId>, AppendError)>>,
    /// Why all tiered partitions refuse appends. The flag lets an owner's appends skip the lock.
    not_owner: (AtomicBool, Mutex<Option<Arc<str>>>),
}

impl UploadGate {
    pub(crate) fn set_not_owner(&self, reason: Option<Arc<str>>) {
        let mut held = lock(&self.not_owner.1);
        self.not_owner.0.store(reason.is_some(), Ordering::Release);
        *held = reason;
    }

    /// Calls `release` now, or once the request may go on.
    pub(crate) fn pass(&self, passage: Passage, release: Release) {
        lock(&self.inner).send_or_hold(passage, release);
    }

    /// Whether an append to this partition would wait.
    pub(crate) fn holds(&self, partition: PartitionId) -> bool {
        lock(&self.inner).blocks(&Passage { partitions: [partition].into(), bytes: 1 })
    }

    fn check_room(&self, partitions: SmallVec<PartitionId, 1>) -> Result<(), AppendError> {
        let inner = lock(&self.inner);
        let is_refused = inner.held_bytes > HELD_BYTES_MAX && inner.blocks(&Passage { partitions, bytes: 1 });
        if is_refused { Err(AppendError::UploadBacklog { limit: HELD_BYTES_MAX }) } else { Ok(()) }
    }

    /// Holds the appenders that have opened since the last [`set`](Self::set).
    pub(crate) fn hold_appenders(&self, mailbox: &Mailbox) {
        let inner = lock(&self.inner);
        mailbox.appenders.hold(|id| inner.is_waiting(id));
    }

    /// Refuses records for a full partition whose uploads have stopped.
    pub(crate) fn check(&self, partition: PartitionId) -> Result<(), AppendError> {
        let refused = lock(&self.refused);
        refused.as_ref().filter(|(full, _)| full.contains(&partition)).map_or(Ok(()), |it| Err(it.1.clone()))
    }

    /// Replaces the full partitions, and sends the requests that need no longer wait.
    pub(crate) fn set<'a>(
        &self,
        full: FxHashSet<PartitionId>,
        stopped: Option<AppendError>,
        mailboxes: impl Iterator<Item = &'a Arc<Mailbox>>,
    ) {
        let inner = &mut *lock(&self.inner);
        let full = if inner.has_ended { FxHashSet::default() } else { full };
        if full.is_empty() && inner.full.is_empty() {
            return;
        }
        *lock(&self.refused) = stopped.clone().map(|error| (full.clone(), error));
        (inner.full, inner.stopped, inner.held_bytes) = (full, stopped, 0);
        inner.held_partitions.clear();
        for (passage, release) in std::mem::take(&mut inner.held) {
            inner.send_or_hold(passage, release);
        }
        for mailbox in mailboxes {
            mailbox.appenders.hold(|id| inner.is_waiting(id));
            mailbox.wake();
        }
        // Last, so that no new request passes one that has waited.
        self.is_active.store(!inner.full.is_empty(), Ordering::Release);
    }

    /// Sends all requests that wait, and holds no more, because the log is closing.
    pub(crate) fn end<'a>(&self, mailboxes: impl Iterator<Item = &'a Arc<Mailbox>>) {
        lock(&self.inner).has_ended = true;
        self.set(FxHashSet::default(), None, mailboxes);
    }
}

impl Mailbox {
    /// The log's gate, while any partition is full. A forked child must not lock it.
    #[inline]
    pub(crate) fn active_gate(&self) -> Option<&UploadGate> {
        let gate = self.gate.get()?;
        (gate.is_active.load(Ordering::Acquire) && !self.origin.is_inherited()).then_some(&**gate)
    }

    /// Why the data directory does not own its store. None for an owner, and for a log without a store.
    #[inline]
    pub(crate) fn not_owner(&self) -> Option<Arc<str>> {
        let (is_set, reason) = &self.gate.get()?.not_owner;
        if is_set.load(Ordering::Acquire) { lock(reason).clone() } else { None }
    }

    /// Refuses records for a tiered partition of a directory that does not own its store.
    #[inline]
    pub(crate) fn check_owner(&self, is_tiered: bool) -> Result<(), AppendError> {
        let reason = if is_tiered { self.not_owner() } else { None };
        reason.map_or(Ok(()), |reason| Err(AppendError::NotOwner(reason)))
    }

    /// Refuses a new append that would wait, while those that wait hold too much memory. Call it before
    /// sending: a later refusal would also fail the older appends.
    pub(crate) fn check_held(
        &self,
        partitions: impl IntoIterator<Item = PartitionId>,
    ) -> Result<(), AppendError> {
        self.active_gate().map_or(Ok(()), |gate| gate.check_room(partitions.into_iter().collect()))
    }

    /// As [`send`](Self::send), after any requests for the same partitions that wait for uploads. If the
    /// shard has ended, it refuses the request.
    #[inline]
    pub(crate) fn send_in_order(self: &Arc<Self>, request: Request) -> Option<Arc<Waiting>> {
        let Some((gate, passage)) = self.active_gate().and_then(|it| Some((it, Passage::of(&request)?)))
        else {
            return self.send_or_refuse(request);
        };
        let mailbox = self.clone();
        gate.pass(passage, Box::new(move || drop(mailbox.send_or_refuse(request))));
        None
    }

    fn send_or_refuse(self: &Arc<Self>, request: Request) -> Option<Arc<Waiting>> {
        self.send(request).map_err(|(request, error)| request.refuse(error)).ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_limit_refuses_only_new_appends_that_would_wait() {
        let (gate, [full, other]) = (UploadGate::default(), [0, 1].map(PartitionId));
        let (sender, sent) = std::sync::mpsc::channel();
        gate.set(FxHashSet::from_iter([full]), None, std::iter::empty());
        for bytes in [HELD_BYTES_MAX, 0] {
            let (passage, sender) = (Passage { partitions: [full].into(), bytes }, sender.clone());
            gate.pass(passage, Box::new(move || sender.send(bytes).unwrap()));
        }
        assert!(matches!(gate.check_room([other, full].into()), Err(AppendError::UploadBacklog { .. })));
        assert!(gate.check_room([other].into()).is_ok() && sent.try_recv().is_err());
        gate.end(std::iter::empty());
        assert_eq!(Vec::from_iter(sent.try_iter()), [HELD_BYTES_MAX, 0]);
        assert!(gate.check_room([full].into()).is_ok());
    }
}
