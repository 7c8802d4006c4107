//! An atomic append: all of its batches are stored or none, even after a crash.
//!
//! On one shard, the batches share a commit group, which is atomic. Across shards, the shards first vote
//! (`append/vote.rs`). Then each writes its part in one group, with a `Joint` control that lists the shards.
//! A part is published only when all parts are durable, and later groups of its shard wait too. After a
//! crash, the append is kept if every listed shard has its part (`open::decide_atomics`). Otherwise each
//! shard truncates its WAL before the part's group, which is safe because nothing from that group on was
//! acknowledged.
//!
//! Such a truncation also removes later atomic appends, and so truncates their other shards. Therefore a part
//! counts as durable only once nothing before it can be truncated, and no group holds parts of two
//! cross-shard appends. Atomic appends are thus decided in one global order.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use thalweg_io::mutex::lock;

use crate::ids::ShardId;
use crate::mailbox::Mailbox;
use crate::mailbox::append::{AppendError, Appended};
use crate::mailbox::chain::Place;
use crate::mailbox::refusal::{Destination, ErrorReply, GrowingRefusal};
use crate::mailbox::request::Part;
use crate::mailbox::slot::Slot;

/// The slot for the result of an atomic append.
pub(crate) type AtomicSlot = Arc<Slot<Result<Vec<Appended>, AppendError>>>;

/// An atomic append in flight, shared by its parts.
pub(crate) struct AtomicAppend {
    /// The append's sequence number, if it spans shards.
    pub transaction: u64,
    /// Every shard that has a part.
    pub shards: Vec<ShardId>,
    /// The mailboxes of those shards, which may have to be woken to publish.
    pub mailboxes: Vec<Arc<Mailbox>>,
    /// The partition of each batch. Empty for the append of a guest, which tracks its own losses.
    destinations: Vec<Destination>,
    state: Mutex<State>,
    /// Shards that have yet to approve their parts. An append on one shard needs no vote.
    votes_left: AtomicU32,
    parts_left: AtomicU32,
    unpublished: AtomicU32,
}

struct State {
    appended: Vec<Option<Appended>>,
    failed: Option<AppendError>,
    slot: Option<AtomicSlot>,
    /// Set by the first failure.
    refusal: Option<GrowingRefusal>,
}

impl AtomicAppend {
    pub(crate) fn new(
        transaction: u64,
        mailboxes: Vec<Arc<Mailbox>>,
        batches: usize,
        destinations: Vec<Destination>,
        slot: AtomicSlot,
    ) -> Arc<AtomicAppend> {
        let shards: Vec<_> = mailboxes.iter().map(|mailbox| mailbox.shard()).collect();
        Arc::new(AtomicAppend {
            transaction,
            votes_left: AtomicU32::new(if shards.len() > 1 { shards.len() as u32 } else { 0 }),
            parts_left: AtomicU32::new(shards.len() as u32),
            unpublished: AtomicU32::new(shards.len() as u32),
            shards,
            mailboxes,
            state: Mutex::new(State {
                appended: vec![None; batches],
                failed: None,
                slot: Some(slot),
                refusal: None,
            }),
            destinations,
        })
    }

    /// Records that one shard has approved its part.
    pub(crate) fn approve(&self) {
        if self.votes_left.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.mailboxes.iter().for_each(|mailbox| mailbox.wake());
        }
    }

    /// Whether the shards may write their parts.
    pub(crate) fn is_approved(&self) -> bool {
        self.votes_left.load(Ordering::Acquire) == 0
    }

    /// Whether every part is durable, or a part has failed.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_decided() || self.state().failed.is_some()
    }

    /// Whether every part is durable.
    pub(crate) fn is_decided(&self) -> bool {
        self.parts_left.load(Ordering::Acquire) == 0
    }

    /// Whether the append touches more than one shard.
    pub(crate) fn spans_shards(&self) -> bool {
        self.shards.len() > 1
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// One shard's part of an atomic append.
#[derive(Clone)]
pub(crate) struct AtomicPart {
    pub atomic: Arc<AtomicAppend>,
    /// For each of the shard's batches, its index in the append as the caller gave it.
    pub indexes: Arc<[usize]>,
}

impl AtomicPart {
    /// Records that the part is durable at these offsets. Returns whether it was the last part.
    pub(crate) fn durable(&self, appended: impl Iterator<Item = Appended>) -> bool {
        let mut state = self.atomic.state();
        for (index, appended) in self.indexes.iter().zip(appended) {
            state.appended[*index] = Some(appended);
        }
        let parts_left = self.atomic.parts_left.fetch_sub(1, Ordering::AcqRel);
        assert!(parts_left > 0, "a part becomes durable once");
        let last = parts_left == 1;
        if last && self.atomic.spans_shards() {
            drop(state);
            self.atomic.mailboxes.iter().for_each(|mailbox| mailbox.wake());
        }
        last
    }

    /// Records that this shard has published its part, after all parts became durable. The last shard to do
    /// so responds to the caller, who can then read the whole append.
    pub(crate) fn published(&self) {
        assert!(self.atomic.is_decided(), "a part is published only after all parts are durable");
        if self.atomic.unpublished.fetch_sub(1, Ordering::AcqRel) > 1 {
            return;
        }
        let mut state = self.atomic.state();
        if let Some(slot) = state.slot.take() {
            slot.fill(Ok(state.appended.iter().flatten().copied().collect()));
        }
    }

    /// Fails this part, and with it the whole append.
    pub(crate) fn fail(&self, error: AppendError) {
        if let Some(reply) = self.fail_quietly(&error) {
            reply.send(error);
        }
    }

    /// As [`fail`](Self::fail), but returns where to send the error, if it is the append's first.
    pub(crate) fn fail_quietly(&self, error: &AppendError) -> Option<ErrorReply> {
        let mut state = self.atomic.state();
        let (first_error, slot) =
            (state.failed.get_or_insert_with(|| error.clone()).clone(), state.slot.take());
        if let Some(slot) = &slot {
            state.refusal = Some(GrowingRefusal::of(slot));
        }
        // During a vote, each shard adds its partitions when it reaches its part: a loss refuses all that is
        // queued, and another shard may still have older appends.
        let is_voting = !self.atomic.is_approved();
        let is_due =
            |(index, _): &(usize, _)| if is_voting { self.indexes.contains(index) } else { slot.is_some() };
        let destinations =
            self.atomic.destinations.iter().enumerate().filter(is_due).map(|(_, to)| to.clone());
        // Under the lock, so that a shard that sees the failure also sees the loss.
        state
            .refusal
            .iter()
            .for_each(|refusal| refusal.add(&first_error, &Vec::from_iter(destinations.clone())));
        let reply = slot.map(ErrorReply::to);
        drop(state);
        self.atomic.mailboxes.iter().for_each(|mailbox| mailbox.wake());
        reply
    }

    /// The first error of any part.
    pub(crate) fn failure(&self) -> Option<AppendError> {
        self.atomic.state().failed.clone()
    }
}

/// An atomic append before it is split by shard.
pub(crate) struct AtomicRequest {
    pub parts: Vec<Part>,
    /// The partitions that have records in it.
    pub destinations: Vec<Destination>,
    /// Set for the append of a guest.
    pub place: Option<Place>,
    pub slot: AtomicSlot,
}
