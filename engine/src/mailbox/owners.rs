//! Who has yet to resume after a lost append.
//!
//! An append is a plain call, so all that is known of its caller is the thread and the handle. Either may be
//! shared: tasks share a thread, and threads share a handle. A loss therefore leaves several *ties*, such as
//! "same thread" and "same handle". A flush fails while it has one of them, and a `resume` removes exactly
//! those that it has. So a `resume` always helps its own caller, and takes no tie from a different one.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

/// The most owners of one partition that are told apart. Those that never resume leave their entries.
const OWNERS_MAX: usize = 1024;

/// Numbers threads and handles in the order in which they appear.
fn next_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Unlike `std::thread::current`, it works while the thread exits.
fn thread_id() -> u64 {
    thread_local! {
        static ID: Cell<u64> = const { Cell::new(0) };
    }
    if ID.get() == 0 {
        ID.set(next_id());
    }
    ID.get()
}

/// Identifies a partition's handle: its own id, that of the handle it was cloned from, and that of the one
/// before. A clone gets a new id. Handles that were looked up count as clones of handle 0.
#[derive(Debug)]
pub struct HandleId([u64; 3]);

impl Default for HandleId {
    fn default() -> HandleId {
        HandleId([next_id(), 0, 0])
    }
}

impl Clone for HandleId {
    fn clone(&self) -> HandleId {
        HandleId([next_id(), self.0[0], self.0[1]])
    }
}

impl HandleId {
    /// The same identity, unlike a clone.
    #[must_use]
    pub fn same(&self) -> HandleId {
        HandleId(self.0)
    }

    /// This handle on the calling thread.
    #[must_use]
    pub fn caller(&self) -> Caller {
        Caller { thread: thread_id(), handle: self.0[0], original: self.0[1] }
    }

    /// The handle that this one was cloned from, for a call that makes programs clone their handles.
    pub(crate) fn original(&self) -> HandleId {
        HandleId([self.0[1], self.0[2], 0])
    }
}

/// The thread and the handle of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    thread: u64,
    handle: u64,
    /// The handle that `handle` was cloned from.
    original: u64,
}

/// A set of the constants below.
type Ties = u8;

const THREAD: Ties = 1;
const HANDLE: Ties = 1 << 1;
const THREAD_AND_HANDLE: Ties = 1 << 2;
// A program may append through a temporary clone, flush through one, or both.
const ORIGINAL: Ties = 1 << 3;
const CLONE: Ties = 1 << 4;
const SIBLING: Ties = 1 << 5;
/// One thread may flush for all, so any flush has this tie until one has failed, or the owner's thread has
/// resumed.
const UNREPORTED: Ties = 1 << 6;

impl Caller {
    fn ties_to(self, owner: Caller) -> Ties {
        let (is_thread, is_handle) = (self.thread == owner.thread, self.handle == owner.handle);
        let is_original = self.handle == owner.original;
        let ties = [
            (THREAD | UNREPORTED, is_thread),
            (HANDLE | ORIGINAL | CLONE, is_handle),
            (THREAD_AND_HANDLE, is_thread && is_handle),
            (ORIGINAL | SIBLING, is_original),
            (CLONE, self.original == owner.handle),
            (SIBLING, self.original == owner.original),
        ];
        ties.into_iter().filter(|(_, holds)| *holds).fold(0, |all, (ties, _)| all | ties)
    }
}

/// The callers that have lost appends to one partition, or have been told of a loss, and have not resumed.
#[derive(Debug, Default)]
pub(super) struct Owners {
    /// Each owner, with the ties that no `resume` has removed.
    owners: Vec<(Caller, Ties)>,
    /// The last caller that resumed. Every flush fails while there has been none since the latest loss.
    resumed_by: Option<Caller>,
    /// When there are too many owners, all threads and handles so far become owners, so that none is missed.
    all_below: u64,
    /// Those of them that have resumed since.
    resumed_ids: BTreeSet<u64>,
}

impl Owners {
    /// Records that an append of `owner` was lost.
    pub(super) fn lose(&mut self, owner: Caller) {
        self.resumed_by = None;
        self.add(owner, owner.ties_to(owner));
    }

    fn add(&mut self, owner: Caller, ties: Ties) {
        if let Some((_, left)) = self.owners.iter_mut().find(|(known, _)| *known == owner) {
            return *left |= ties;
        }
        if self.owners.len() == OWNERS_MAX {
            *self = Owners { all_below: next_id(), resumed_by: self.resumed_by, ..Owners::default() };
        }
        self.owners.push((owner, ties));
    }

    fn must_resume(&self, id: u64) -> bool {
        id < self.all_below && !self.resumed_ids.contains(&id)
    }

    /// Whether a flush of `caller` fails. If so, it goes on failing until that caller resumes.
    pub(super) fn fails_flush(&mut self, caller: Caller) -> bool {
        let unreported = if self.resumed_by == Some(caller) { 0 } else { UNREPORTED };
        let of_owner = |(owner, left): &(Caller, Ties)| left & (caller.ties_to(*owner) | unreported);
        let ties = self.owners.iter().map(of_owner).fold(0, |all, ties| all | ties);
        let is_unresumed = self.resumed_by.is_none();
        if ties == 0 && !is_unresumed && !self.must_resume(caller.thread) && !self.must_resume(caller.handle)
        {
            return false;
        }
        self.owners.iter_mut().for_each(|(_, left)| *left &= !UNREPORTED);
        // A caller that only repeats its flush must not fail the others that share its handle.
        if is_unresumed || ties & THREAD_AND_HANDLE == 0 {
            self.add(caller, HANDLE | THREAD_AND_HANDLE);
        }
        true
    }

    /// Whether closing the log on this thread fails.
    pub(super) fn fails_close(&self) -> bool {
        let thread = thread_id();
        let is_own = |(owner, left): &(Caller, Ties)| owner.thread == thread && left & THREAD != 0;
        self.resumed_by.is_none() || self.must_resume(thread) || self.owners.iter().any(is_own)
    }

    pub(super) fn resume(&mut self, caller: Caller) {
        self.resumed_by = Some(caller);
        self.resumed_ids.extend([caller.thread, caller.handle].into_iter().filter(|id| *id < self.all_below));
        self.owners.retain_mut(|(owner, left)| {
            *left &= !caller.ties_to(*owner);
            *left != 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on(thread: u64, handle: &HandleId) -> Caller {
        Caller { thread, ..handle.caller() }
    }

    /// Whether the flush fails after a loss and a `resume`. The flusher's own `resume` must always help.
    #[track_caller]
    fn fails(loser: Caller, resumer: Caller, flusher: Caller) -> bool {
        let mut owners = Owners::default();
        owners.lose(loser);
        owners.resume(resumer);
        let fails = owners.fails_flush(flusher);
        assert_eq!(owners.fails_flush(flusher), fails, "a repeated flush has the same result");
        owners.resume(flusher);
        assert!(!owners.fails_flush(flusher));
        fails
    }

    #[test]
    fn only_the_owner_resumes_for_itself() {
        let (root, looked_up) = (HandleId::default(), HandleId::default());
        let (own, other) = (root.clone(), root.clone());
        for (handle, resumer) in [(&own, &other), (&own, &root), (&root, &other), (&root, &looked_up)] {
            assert!(fails(on(1, handle), on(1, resumer), on(1, handle)), "tasks on one thread");
            assert!(fails(on(1, handle), on(1, resumer), on(2, handle)), "a task that moves");
        }
        for resumer in [&other, &looked_up] {
            for (loser, flusher) in [(&own.clone(), &own), (&own, &own.clone()), (&own.clone(), &own.clone())]
            {
                assert!(fails(on(1, loser), on(1, resumer), on(1, flusher)), "temporary clones");
            }
        }
        assert!(fails(on(1, &root), on(2, &root), on(1, &root)), "threads that share a handle");
        assert!(fails(on(1, &root), on(2, &root), on(1, &looked_up)), "the owner's thread");
        assert!(fails(on(1, &root), on(2, &root), on(3, &root)), "a thread that flushes for all");
    }

    #[test]
    fn those_that_have_lost_nothing_go_on() {
        let root = HandleId::default();
        let (own, other) = (root.clone(), root.clone());
        for flusher in [on(1, &own), on(1, &other), on(2, &other), on(3, &root)] {
            assert!(!fails(on(1, &own), on(1, &own), flusher), "the owner has resumed");
        }
        for thread in [1, 2] {
            assert!(!fails(on(1, &own), on(thread, &other), on(thread, &other)));
        }
        assert!(!fails(on(1, &own), on(1, &root), on(2, &root.clone())), "a restarted worker");
        let lookup = || on(1, &HandleId::default());
        assert!(!fails(lookup(), lookup(), lookup()));
    }

    #[test]
    fn a_caller_that_never_resumes_fails_the_others_only_once() {
        let (root, mut owners) = (HandleId::default(), Owners::default());
        owners.lose(on(1, &root));
        owners.resume(on(2, &root));
        for _ in 0..3 {
            assert!(owners.fails_flush(on(1, &root)) && !owners.fails_flush(on(2, &root)));
        }
    }

    #[test]
    fn no_owner_is_forgotten_at_the_bound() {
        let (root, mut owners) = (HandleId::default(), Owners::default());
        let tasks = vec![root.clone(); 3 * OWNERS_MAX];
        tasks.iter().for_each(|task| owners.lose(task.caller()));
        for task in &tasks {
            assert!(owners.fails_flush(task.caller()) && owners.owners.len() <= OWNERS_MAX);
            owners.resume(task.caller());
            assert!(!owners.fails_flush(task.caller()));
        }
        assert!(!owners.fails_flush(root.clone().caller()) && !owners.fails_close());
    }
}
