//! Refused appends that no caller has seen, for the engine and for the logs that are built on it.
//! [`Partition::flush`](crate::Partition::flush) states the rule, and `tests/engine/model/flush.rs` checks
//! it.
//!
//! A refusal is [`Unread`] while it waits in its ticket. If the ticket is dropped, it becomes a *loss*:
//!
//! - Flushes fail until their callers resume, as [`Owners`] describes.
//! - A *fence* refuses later appends, so that the partition gets no unnoticed gap. It is lifted by a
//!   `resume`, or when a caller receives such a refusal. Otherwise one cancelled append on a full disk would
//!   stop a program that never flushes for good.
//!
//! While nothing is lost, an append costs three atomic loads and takes no lock.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::mailbox::owners::{Caller, Owners};
use crate::planted::{Planted, planted};

/// A log's error for a refused append.
pub trait Cause: Clone + Display {
    /// What identifies a partition of that log.
    type Partition: Clone + Ord + Display;

    /// The error that reports a loss.
    fn lost(partition: Self::Partition, cause: Arc<Self>) -> Self;

    /// The arguments of [`lost`](Self::lost), if that made this error.
    fn as_lost(&self) -> Option<(&Self::Partition, &Arc<Self>)>;
}

/// The unread refusals and the losses of some partitions.
pub struct Losses<E: Cause> {
    /// Grows with every loss. Each append records the value at the time it is made.
    epoch: AtomicU64,
    /// The number of fenced partitions.
    fences: AtomicUsize,
    partitions: Mutex<Partitions<E>>,
}

struct Partitions<E: Cause> {
    /// How many refusals are unread, and the cause of the latest.
    unread: BTreeMap<E::Partition, (usize, Arc<E>)>,
    lost: BTreeMap<E::Partition, Loss<E>>,
}

/// The losses of one partition.
struct Loss<E> {
    /// Why the append that raised the latest fence was refused.
    cause: Arc<E>,
    /// While the partition is fenced, the epoch at which that began.
    fence: Option<u64>,
    /// Queued appends made under an earlier epoch come after a lost one, even if the fence has been lifted.
    fences_before: u64,
    owners: Owners,
}

/// Where an append was refused.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusedBy {
    /// Refused before it was queued. The queued appends are older, and are still stored.
    Caller,
    /// Refused at the head of the shard's queue, after it was made under this epoch. The queued appends are
    /// newer.
    Shard(u64),
}

impl<E: Cause> Default for Losses<E> {
    fn default() -> Self {
        let partitions = Mutex::new(Partitions { unread: BTreeMap::new(), lost: BTreeMap::new() });
        Losses { epoch: AtomicU64::new(0), fences: AtomicUsize::new(0), partitions }
    }
}

impl<E: Cause> Losses<E> {
    fn lock(&self) -> MutexGuard<'_, Partitions<E>> {
        // Nothing panics while it holds the lock.
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The epoch for a new append. Read it before [`check_new`](Self::check_new): a loss in between is then
    /// found by [`check_queued`](Self::check_queued).
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Refuses a new append to a fenced partition.
    pub fn check_new(&self, partition: &E::Partition) -> Result<(), E> {
        if self.fences.load(Ordering::Acquire) == 0 {
            return Ok(());
        }
        self.lock().fail_if(partition, |loss| loss.fence.is_some())
    }

    /// Refuses an append, made under `epoch`, that was queued after a lost one.
    pub(crate) fn check_queued(&self, partition: &E::Partition, epoch: u64) -> Result<(), E> {
        if epoch == self.epoch() {
            return Ok(());
        }
        self.lock().fail_if(partition, |loss| epoch < loss.fences_before)
    }

    /// The result of a flush whose earlier appends have all been stored or refused. Call it on the thread
    /// that gets the result: a task that has moved while it waited will resume there.
    pub fn check_flush(&self, partition: &E::Partition, caller: Caller) -> Result<(), E> {
        let mut partitions = self.lock();
        partitions.fail_if(partition, |loss| loss.owners.fails_flush(caller))?;
        partitions.unread.get(partition).map_or(Ok(()), |(_, cause)| Err(lost(partition, cause)))
    }

    /// The result of closing the log on this thread.
    pub fn check_close(&self) -> Result<(), E> {
        let partitions = self.lock();
        let unresumed = partitions.lost.iter().filter(|(_, loss)| loss.owners.fails_close());
        let unread = partitions.unread.iter().map(|(partition, (_, cause))| lost(partition, cause));
        let mut errors = unresumed.map(|(partition, loss)| lost(partition, &loss.cause)).chain(unread);
        errors.next().map_or(Ok(()), Err)
    }

    /// Records that `caller` knows of the partition's losses, and lifts the fence.
    pub fn resume(&self, partition: &E::Partition, caller: Caller) {
        if let Some(loss) = self.lock().lost.get_mut(partition) {
            loss.owners.resume(caller);
            self.lift_fence(loss);
        }
    }

    /// Forgets the losses of a deleted partition, which nobody can resume.
    pub(crate) fn forget(&self, partition: &E::Partition) {
        if let Some(mut loss) = self.lock().lost.remove(partition) {
            self.lift_fence(&mut loss);
        }
    }

    fn lift_fence(&self, loss: &mut Loss<E>) {
        if loss.fence.take().is_some() {
            self.fences.fetch_sub(1, Ordering::Release);
        }
    }

    /// Records that `error` has left the partition without the records of an append of `owner`.
    pub fn refuse(
        self: &Arc<Self>,
        partition: E::Partition,
        owner: Caller,
        error: &E,
        by: RefusedBy,
    ) -> Unread<E> {
        let reported = error.as_lost();
        let cause = reported.map_or_else(|| Arc::new(error.clone()), |(_, cause)| cause.clone());
        let mut partitions = self.lock();
        let (count, latest) = partitions.unread.entry(partition.clone()).or_insert((0, cause.clone()));
        (*count, *latest) = (*count + 1, cause.clone());
        let earlier = partitions.lost.get(&partition).filter(|_| reported.is_some());
        let is_behind_fence = earlier.is_some_and(|loss| match by {
            RefusedBy::Caller => loss.fence.is_some() || reported.is_some_and(|(of, _)| *of == partition),
            RefusedBy::Shard(epoch) => epoch < loss.fences_before,
        });
        let (losses, reports_fence) = (self.clone(), earlier.and_then(|loss| loss.fence));
        Unread { losses, partition, owner, cause, by, reports_fence, is_behind_fence, is_received: false }
    }
}

impl<E: Cause> Partitions<E> {
    fn fail_if(
        &mut self,
        partition: &E::Partition,
        fails: impl FnOnce(&mut Loss<E>) -> bool,
    ) -> Result<(), E> {
        let Some(loss) = self.lost.get_mut(partition) else { return Ok(()) };
        if fails(loss) { Err(lost(partition, &loss.cause)) } else { Ok(()) }
    }
}

fn lost<E: Cause>(partition: &E::Partition, cause: &Arc<E>) -> E {
    E::lost(partition.clone(), cause.clone())
}

/// A refusal that no caller has received yet, for one of its partitions. Dropping it is a loss.
pub struct Unread<E: Cause> {
    losses: Arc<Losses<E>>,
    partition: E::Partition,
    owner: Caller,
    cause: Arc<E>,
    by: RefusedBy,
    /// The fence that is lifted if a caller receives the refusal.
    pub(super) reports_fence: Option<u64>,
    /// The append was refused for an earlier loss of this partition, so dropping it raises no new fence.
    is_behind_fence: bool,
    is_received: bool,
}

impl<E: Cause> Unread<E> {
    /// Records that a caller has received the refusal.
    pub fn received(mut self) {
        self.is_received = true;
    }

    /// Records the loss. Returns whether it has raised a fence.
    fn lose(&self, partitions: &mut Partitions<E>) -> bool {
        let (losses, epoch) = (&self.losses, self.losses.epoch() + 1);
        let loss = partitions.lost.entry(self.partition.clone()).or_insert_with(|| Loss {
            cause: self.cause.clone(),
            fence: None,
            fences_before: 0,
            owners: Owners::default(),
        });
        loss.owners.lose(self.owner);
        let raises_fence = !self.is_behind_fence && loss.fence.is_none();
        if raises_fence {
            (loss.fence, loss.cause) = (Some(epoch), self.cause.clone());
            losses.fences.fetch_add(1, Ordering::Release);
        }
        if !self.is_behind_fence && self.by != RefusedBy::Caller {
            loss.fences_before = epoch;
        }
        losses.epoch.store(epoch, Ordering::Release);
        raises_fence
    }
}

impl<E: Cause> Drop for Unread<E> {
    fn drop(&mut self) {
        let mut partitions = self.losses.lock();
        match partitions.unread.get_mut(&self.partition) {
            Some((count @ 2.., _)) => *count -= 1,
            _ => _ = partitions.unread.remove(&self.partition),
        }
        if self.is_received {
            let is_reported = |loss: &&mut Loss<E>| loss.fence.is_some() && loss.fence == self.reports_fence;
            if let Some(loss) = partitions.lost.get_mut(&self.partition).filter(is_reported) {
                self.losses.lift_fence(loss);
                if planted(Planted::AppendHidesLossFromFlush) {
                    loss.owners.resume(self.owner);
                }
            }
        } else if self.lose(&mut partitions) {
            drop(partitions);
            tracing::warn!(
                partition = %self.partition, cause = %self.cause,
                "an append whose ticket was dropped was refused; later appends to the partition are refused \
                 until a caller has received the error"
            );
        }
    }
}
