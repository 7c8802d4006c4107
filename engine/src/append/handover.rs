//! The protocol by which a sleeping shard lends its state to callers. A model checks its interleavings.
//!
//! 1. An idle shard announces that it sleeps, checks its mailbox, [lends](Handover::lend) and sleeps. It
//!    [reclaims](Handover::reclaim) the loan before it does anything else.
//! 2. A caller queues its request without waking the shard, and [begins](Handover::begin) a commit group
//!    under the lock. If the group should wait for more callers, the first one waits without the lock and
//!    then begins it, unless another has.
//! 3. The caller writes the group without the lock. The shard may wake meanwhile, serve reads and time the
//!    write out. It may lend again, with the group.
//! 4. The caller [finishes](Handover::finish) the group under the lock. If the shard has its state, or the
//!    write has failed, the caller leaves the result for the shard.
//!
//! After steps 2 and 4 the caller wakes the shard if it has left any work.
//!
//! A caller that waits only for its offset takes step 2 alone, and leaves an open group for the shard to
//! write. For such callers, the shard also lends its state while it has a write of its own in flight.
//!
//! A reader [visits](Handover::visit) the loan to fetch from memory. Waking the shard for that would take the
//! state from the callers after each of their commits.

use std::io;
use std::sync::PoisonError;

use thalweg_io::Nanos;

use super::Mutex;
use crate::planted::{Planted, planted};

/// What a caller is ready to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It must not wait for the disk, so it only gives appends their offsets.
    Admit,
    Write,
    /// It has waited for more callers, and begins their group if that is still to do.
    EndGathering,
}

/// What a caller has to do next.
pub(super) enum Step<W> {
    Write(W),
    /// Wait for more callers until then, and come back.
    Gather(Nanos),
    Done,
}

/// What a shard lends: the steps of a commit before and after its write.
pub(super) trait Commit {
    type Write;

    /// Forms a group of the queued requests, if no group is in flight and they need nothing else.
    fn begin(&mut self, role: Role) -> Step<Self::Write>;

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

    /// Does not wait for the lock: under contention the shard's group commit is faster.
    pub(super) fn begin(&self, role: Role) -> (Step<T::Write>, Wake) {
        // A gathering often ends because another caller is beginning the group, and has the lock.
        let inner = if role == Role::EndGathering { self.0.lock().ok() } else { self.0.try_lock().ok() };
        let Some(mut inner) = inner else { return (Step::Done, Wake::Needed) };
        let Some(loan) = &mut inner.loan else { return (Step::Done, Wake::Needed) };
        (loan.begin(role), Wake::of(loan))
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

    /// Runs `step` if the state is lent and no other thread is using it.
    pub(super) fn visit(&self, step: impl FnOnce(&mut T), wake_shard: impl Fn()) {
        let _on_panic = WakeOnPanic(&wake_shard);
        let wake = self.0.try_lock().ok().and_then(|mut inner| {
            let loan = inner.loan.as_mut()?;
            step(loan);
            Some(Wake::of(loan))
        });
        (wake == Some(Wake::Needed)).then(&wake_shard);
    }

    /// Steps 2 to 4.
    pub(super) fn commit(
        &self,
        mut role: Role,
        gather: impl Fn(Nanos),
        write: impl FnOnce(T::Write) -> io::Result<()>,
        wake_shard: impl Fn(),
    ) {
        let _on_panic = WakeOnPanic(&wake_shard);
        let wake_if = |wake| _ = (wake == Wake::Needed).then(&wake_shard);
        loop {
            let (step, wake) = self.begin(role);
            wake_if(wake);
            match step {
                Step::Write(begun) => return wake_if(self.finish(write(begun))),
                Step::Gather(until) => gather(until),
                Step::Done => return,
            }
            role = Role::EndGathering;
        }
    }
}
