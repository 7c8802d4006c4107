//! The protocol by which a sleeping shard lends its state to callers. A model checks its interleavings.
//!
//! 1. An idle shard announces that it sleeps, checks its mailbox, [lends](Handover::lend) and sleeps. It
//!    [reclaims](Handover::reclaim) the loan before it does anything else.
//! 2. A caller queues its request without waking the shard, and [begins](Handover::begin) a commit group
//!    under the lock.
//! 3. The caller writes the group without the lock. The shard may wake meanwhile, serve reads and time the
//!    write out. It may lend again, with the group.
//! 4. The caller [finishes](Handover::finish) the group under the lock. If the shard has its state, or the
//!    write has failed, the caller leaves the result for the shard.
//!
//! After steps 2 and 4 the caller wakes the shard if it has left any work.

use std::io;
use std::sync::PoisonError;

use super::Mutex;
use crate::planted::{Planted, planted};

/// What a shard lends: the steps of a commit before and after its write.
pub(super) trait Commit {
    type Write;

    /// Forms a group of the queued requests, if no group is in flight and they need nothing else.
    fn begin(&mut self) -> Option<Self::Write>;

    /// Publishes the group, which is durable.
    fn finish(&mut self);

    /// Whether there is work that only the shard can do.
    fn needs_shard(&self) -> bool;
}

/// Whether the caller has to wake the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Wake {
    Needed,
    NotNeeded,
}

impl Wake {
    fn of(loan: &impl Commit) -> Wake {
        if loan.needs_shard() { Wake::Needed } else { Wake::NotNeeded }
    }
}

/// The shard has to fail the requests of a caller that panics.
struct WakeOnPanic<F: Fn()>(F);

impl<F: Fn()> Drop for WakeOnPanic<F> {
    fn drop(&mut self) {
        std::thread::panicking().then(&self.0);
    }
}

struct Inner<T> {
    loan: Option<T>,
    /// The result of a caller's write, until the shard takes it.
    result: Option<io::Result<()>>,
}

pub(super) struct Handover<T>(Mutex<Inner<T>>);

impl<T> Default for Handover<T> {
    fn default() -> Handover<T> {
        Handover(Mutex::new(Inner { loan: None, result: None }))
    }
}

impl<T: Commit> Handover<T> {
    fn with<R>(&self, step: impl FnOnce(&mut Inner<T>) -> R) -> R {
        // `reclaim` reports a panic.
        step(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn lend(&self, loan: T) {
        self.with(|inner| assert!(inner.loan.replace(loan).is_none(), "a shard lends its state once"));
    }

    /// Waits for a caller's step, but not for its write. An error if a caller has panicked in a step.
    pub(super) fn reclaim(&self) -> Result<T, T> {
        let take = |inner: &mut Inner<T>| inner.loan.take().expect("only the shard ends its loan");
        match self.0.lock() {
            Ok(mut inner) => Ok(take(&mut inner)),
            Err(poisoned) => Err(take(&mut poisoned.into_inner())),
        }
    }

    pub(super) fn has_result(&self) -> bool {
        self.with(|inner| inner.result.is_some())
    }

    pub(super) fn take_result(&self) -> Option<io::Result<()>> {
        self.with(|inner| inner.result.take())
    }

    /// Never waits: under contention the shard's group commit is faster.
    pub(super) fn begin(&self) -> (Option<T::Write>, Wake) {
        let Ok(mut inner) = self.0.try_lock() else { return (None, Wake::Needed) };
        let Some(loan) = &mut inner.loan else { return (None, Wake::Needed) };
        (loan.begin(), Wake::of(loan))
    }

    pub(super) fn finish(&self, result: io::Result<()>) -> Wake {
        self.with(|inner| match &mut inner.loan {
            Some(loan) if result.is_ok() || planted(Planted::CallerIgnoresFailedWrite) => {
                loan.finish();
                Wake::of(loan)
            }
            _ => {
                inner.result = Some(result);
                Wake::Needed
            }
        })
    }

    /// Steps 2 to 4.
    pub(super) fn commit(&self, write: impl FnOnce(T::Write) -> io::Result<()>, wake_shard: impl Fn()) {
        let _on_panic = WakeOnPanic(&wake_shard);
        let wake_if = |wake| (wake == Wake::Needed).then(&wake_shard);
        let (begun, wake) = self.begin();
        wake_if(wake);
        if let Some(begun) = begun {
            wake_if(self.finish(write(begun)));
        }
    }
}
