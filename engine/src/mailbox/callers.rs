//! What a caller may do on its own thread while the shard sleeps.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use thalweg_io::priority;

use crate::ids::PartitionId;
use crate::mailbox::Mailbox;
use crate::mailbox::fetch::{FetchRequest, ReadFrom};
use crate::mailbox::query::PartitionInfo;

/// The steps of a shard that other threads can take while it lends its state.
pub(crate) trait CallerCommit: Send + Sync {
    /// Commits the queued requests, or else wakes the shard. Without `may_write`, it only admits appends.
    fn commit_here(&self, mailbox: &Mailbox, may_write: bool);

    /// Serves a fetch, or returns it if the shard has to serve it.
    fn fetch_here(&self, mailbox: &Mailbox, request: FetchRequest) -> Option<FetchRequest>;

    /// None if the shard has to describe the partition.
    fn describe_here(&self, _mailbox: &Mailbox, _id: PartitionId) -> Option<PartitionInfo> {
        None
    }
}

pub(crate) struct Callers {
    pub commit: OnceLock<Arc<dyn CallerCommit>>,
    /// Whether a caller has tried to commit since the shard last checked.
    hint: AtomicBool,
    shard_rank: AtomicI32,
    /// Counts lookups, and wraps around.
    lookups: AtomicU8,
}

impl Callers {
    pub(super) fn new() -> Callers {
        Callers {
            commit: OnceLock::new(),
            hint: AtomicBool::new(false),
            shard_rank: AtomicI32::new(i32::MIN),
            lookups: AtomicU8::new(0),
        }
    }

    /// None if this thread has to leave the work to the shard.
    fn steps(&self, mailbox: &Mailbox) -> Option<&dyn CallerCommit> {
        let commit = self.commit.get().filter(|_| !mailbox.origin.is_inherited())?;
        // If a thread of lower priority were preempted while it holds the state, the shard would stall.
        let is_weaker = priority::rank().is_some_and(|rank| rank < self.shard_rank.load(Ordering::Relaxed));
        (!is_weaker).then_some(commit.as_ref())
    }

    pub(super) fn commit_here(&self, mailbox: &Mailbox, may_write: bool) {
        let Some(steps) = self.steps(mailbox) else { return mailbox.wake() };
        self.hint.store(true, Ordering::Relaxed);
        steps.commit_here(mailbox, may_write);
    }

    /// Serves a lookup, or a fetch that is probably near the end. Returns any fetch that it leaves.
    pub(super) fn fetch_here(&self, mailbox: &Mailbox, request: FetchRequest) -> Option<FetchRequest> {
        let is_catching_up = request.for_history || request.promise.is_some();
        let may_serve = match request.is_lookup {
            true => self.may_look_up(),
            false => request.wait && matches!(request.from, ReadFrom::Offset(_)),
        };
        if is_catching_up || !may_serve {
            return Some(request);
        }
        let Some(steps) = self.steps(mailbox) else { return Some(request) };
        steps.fetch_here(mailbox, request)
    }

    pub(super) fn describe_here(&self, mailbox: &Mailbox, id: PartitionId) -> Option<PartitionInfo> {
        self.steps(mailbox).filter(|_| self.may_look_up())?.describe_here(mailbox, id)
    }

    /// One lookup in 256 goes to the shard, so that a task that polls with lookups yields to its executor.
    fn may_look_up(&self) -> bool {
        self.lookups.fetch_add(1, Ordering::Relaxed) != u8::MAX
    }

    /// Records the shard's priority, which can change at any time. Must be called on the shard's thread.
    pub(crate) fn note_shard_priority(&self) {
        self.shard_rank.store(priority::rank().unwrap_or(i32::MIN), Ordering::Relaxed);
    }

    /// Whether a caller has tried to commit since the last call.
    pub(crate) fn take_hint(&self) -> bool {
        self.hint.load(Ordering::Relaxed) && self.hint.swap(false, Ordering::Relaxed)
    }
}
