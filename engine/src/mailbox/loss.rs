//! Refused appends that no caller has seen, for the engine and for the logs that are built on it.
//! [`Partition::flush`](crate::Partition::flush) states the rule, and `tests/engine/model/flush.rs` checks
//! it.
//!
//! A refusal is [`Unread`] while it waits in its ticket. If the ticket is dropped, it becomes a *loss*:
//!
//! - Refusals are numbered, and a [`Mark`] is the latest number at some moment. A flush fails if a refusal
//!   after its mark is unread or lost. So a partition keeps one number for all its losses, and nothing for a
//!   mark.
//! - A *fence* refuses later appends, so that the partition gets no unnoticed gap. It is lifted by a
//!   `resume`, or when a caller receives such a refusal. Otherwise one cancelled append on a full disk would
//!   permanently stop a program that never flushes.
//!
//! While nothing is lost, an append costs three atomic loads and takes no lock.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use thalweg_io::mutex::lock;

use crate::planted::{Planted, planted};

/// The number of the latest refusal or opening. All logs share it, so that a mark means the same moment to
/// each partition of an atomic append, and a mark from before a reopening is recognised.
static LATEST: AtomicU64 = AtomicU64::new(0);

fn next_number() -> u64 {
    LATEST.fetch_add(1, Ordering::AcqRel) + 1
}

/// The moment from which a [flush](crate::Partition::flush_since) covers appends.
///
/// Get one from [`Partition::mark`](crate::Partition::mark) or [`resume`](crate::Partition::resume). It is a
/// plain value, which holds for all partitions of its log until the log is closed. The default is the
/// opening.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let mark: detail::Mark = orders.mark();
/// drop(orders.append("buy 5"));
/// orders.flush_since(mark).wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark(u64);

/// A mark as a number, for C. The opening is 0.
#[must_use]
pub fn mark_to_bits(mark: Mark) -> u64 {
    mark.0
}

/// The inverse of [`mark_to_bits`].
#[must_use]
pub fn mark_from_bits(bits: u64) -> Mark {
    Mark(bits)
}

/// A log's error for a refused append.
pub trait Cause: Clone + Display {
    /// What identifies a partition of that log.
    type Partition: Clone + Ord + Display;

    /// The error that reports a loss.
    fn lost(partition: Self::Partition, cause: Arc<Self>) -> Self;

    /// The arguments of [`lost`](Self::lost), if that made this error.
    fn as_lost(&self) -> Option<(&Self::Partition, &Arc<Self>)>;

    /// The error for a mark that was not taken since the opening.
    fn stale_mark() -> Self;
}

/// The unread refusals and the losses of some partitions.
pub struct Losses<E: Cause> {
    opening: Mark,
    /// Grows with every loss. Each append records the value at the time it is made.
    epoch: AtomicU64,
    /// The number of fenced partitions.
    fences: AtomicUsize,
    partitions: Mutex<Partitions<E>>,
}

struct Partitions<E: Cause> {
    /// The cause of each unread refusal, by its partition and number.
    unread: BTreeMap<(E::Partition, u64), Arc<E>>,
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
    /// The highest number of a lost refusal. Every mark below it fails permanently.
    latest: u64,
    /// Whether a caller has resumed since the last loss.
    is_resumed: bool,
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
        let opening = Mark(next_number());
        Losses { opening, epoch: AtomicU64::new(0), fences: AtomicUsize::new(0), partitions }
    }
}

impl<E: Cause> Losses<E> {
    fn lock(&self) -> MutexGuard<'_, Partitions<E>> {
        // Nothing panics while it holds the lock.
        lock(&self.partitions)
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

    /// A mark after all refusals so far. It takes no lock.
    pub fn mark(&self) -> Mark {
        Mark(LATEST.load(Ordering::Acquire))
    }

    /// The result of a flush whose earlier appends have all been stored or refused.
    pub fn check_flush(&self, partition: &E::Partition, since: Mark) -> Result<(), E> {
        // The losses of an earlier opening are unknown, so its marks confirm nothing.
        if since != Mark::default() && !(self.opening.0..=self.mark().0).contains(&since.0) {
            return Err(E::stale_mark());
        }
        let partitions = self.lock();
        partitions.fail_if(partition, |loss| loss.latest > since.0)?;
        let later = (partition.clone(), since.0 + 1)..=(partition.clone(), u64::MAX);
        partitions.unread.range(later).next().map_or(Ok(()), |(_, cause)| Err(lost(partition, cause)))
    }

    /// The result of closing the log.
    pub fn check_close(&self) -> Result<(), E> {
        let partitions = self.lock();
        let unresumed = partitions.lost.iter().filter(|(_, loss)| !loss.is_resumed);
        let unread = partitions.unread.iter().map(|((partition, _), cause)| lost(partition, cause));
        let mut errors = unresumed.map(|(partition, loss)| lost(partition, &loss.cause)).chain(unread);
        errors.next().map_or(Ok(()), Err)
    }

    /// Accepts the partition's losses and lifts its fence. Returns a mark after them.
    pub fn resume(&self, partition: &E::Partition) -> Mark {
        let mut partitions = self.lock();
        let mark = self.mark();
        if let Some(loss) = partitions.lost.get_mut(partition) {
            assert!(loss.latest <= mark.0, "a new mark has not failed");
            loss.is_resumed = true;
            self.lift_fence(loss);
        }
        mark
    }

    /// Forgets the refusals and the losses of a deleted partition, which no caller can resume.
    pub(crate) fn forget(&self, partition: &E::Partition) {
        let mut partitions = self.lock();
        let own = (partition.clone(), 0)..=(partition.clone(), u64::MAX);
        partitions.unread.extract_if(own, |_, _| true).for_each(drop);
        if let Some(mut loss) = partitions.lost.remove(partition) {
            self.lift_fence(&mut loss);
        }
    }

    fn lift_fence(&self, loss: &mut Loss<E>) {
        if loss.fence.take().is_some() {
            let fences = self.fences.fetch_sub(1, Ordering::Release);
            assert!(fences > 0, "each fence is counted");
        }
    }

    /// Records that `error` has left the partition without the records of an append.
    pub fn refuse(self: &Arc<Self>, partition: E::Partition, error: &E, by: RefusedBy) -> Unread<E> {
        let reported = error.as_lost();
        let cause = reported.map_or_else(|| Arc::new(error.clone()), |(_, cause)| cause.clone());
        let mut partitions = self.lock();
        let number = next_number();
        partitions.unread.insert((partition.clone(), number), cause);
        let earlier = partitions.lost.get(&partition).filter(|_| reported.is_some());
        let is_behind_fence = earlier.is_some_and(|loss| match by {
            RefusedBy::Caller => loss.fence.is_some() || reported.is_some_and(|(of, _)| *of == partition),
            RefusedBy::Shard(epoch) => epoch < loss.fences_before,
        });
        let reports_fence = earlier.and_then(|loss| loss.fence);
        Unread {
            losses: self.clone(),
            partition,
            number,
            by,
            reports_fence,
            is_behind_fence,
            is_received: false,
        }
    }
}

impl<E: Cause> Partitions<E> {
    fn fail_if(&self, partition: &E::Partition, fails: impl FnOnce(&Loss<E>) -> bool) -> Result<(), E> {
        let Some(loss) = self.lost.get(partition) else { return Ok(()) };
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
    number: u64,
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
    fn lose(&self, partitions: &mut Partitions<E>, cause: &Arc<E>) -> bool {
        let losses = &self.losses;
        let epoch = losses.epoch() + 1;
        let loss = partitions.lost.entry(self.partition.clone()).or_insert_with(|| Loss {
            cause: cause.clone(),
            fence: None,
            fences_before: 0,
            latest: 0,
            is_resumed: false,
        });
        loss.latest = loss.latest.max(self.number);
        loss.is_resumed = false;
        let raises_fence = !self.is_behind_fence && loss.fence.is_none();
        if raises_fence {
            loss.fence = Some(epoch);
            loss.cause = cause.clone();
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
        // The entry is gone if the partition was deleted.
        let Some(cause) = partitions.unread.remove(&(self.partition.clone(), self.number)) else { return };
        if self.is_received {
            let is_reported = |loss: &&mut Loss<E>| loss.fence.is_some() && loss.fence == self.reports_fence;
            if let Some(loss) = partitions.lost.get_mut(&self.partition).filter(is_reported) {
                self.losses.lift_fence(loss);
                if planted(Planted::AppendHidesLossFromFlush) {
                    loss.latest = 0;
                }
            }
        } else if self.lose(&mut partitions, &cause) {
            drop(partitions);
            tracing::warn!(
                partition = %self.partition, %cause,
                "an append whose ticket was dropped was refused; later appends to the partition are refused \
                 until a caller has received the error"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::PartitionId;
    use crate::mailbox::append::AppendError;

    #[test]
    fn any_number_of_losses_and_marks_takes_one_entry() {
        let losses = Arc::new(Losses::<AppendError>::default());
        let id = PartitionId(1);
        let mut failed = Vec::new();
        for _ in 0..10_000 {
            failed.push(losses.resume(&id));
            drop(losses.refuse(id, &AppendError::KeyRequired(id), RefusedBy::Caller));
        }
        assert_eq!(losses.check_flush(&id, losses.resume(&id)), Ok(()));
        assert!(failed.into_iter().all(|mark| losses.check_flush(&id, mark).is_err()));
        let partitions = losses.lock();
        assert!(partitions.lost.len() == 1 && partitions.unread.is_empty());
    }
}
