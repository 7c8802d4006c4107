//! Refused appends that no caller has seen. [`Partition::flush`](crate::Partition::flush) states the
//! contract, and `tests/engine/model/flush.rs` checks it.
//!
//! Every refusal carries a [`Receipt`], and counts as *unread* while it waits in its ticket. If the ticket is
//! dropped, the refusal becomes a *loss*, which has two effects that end separately:
//!
//! - A *fence* refuses later appends, so that the partition gets no unnoticed gap. It is lifted when a caller
//!   receives such a refusal.
//! - Flushes fail, as [`Unreported`] describes. A flush does not lift the fence, or retrying it would confirm
//!   the lost records.
//!
//! While nothing is lost, an append costs three atomic loads and takes no lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::ids::{PartitionId, ShardId};
use crate::mailbox::append::AppendError;
use crate::mailbox::slot::Receipt;
use crate::mailbox::unreported::{CallerThread, Unreported};
use crate::planted::{Planted, planted};

/// The unread refusals and the losses of one shard.
pub(crate) struct Losses {
    shard: ShardId,
    /// Grows with every loss. Each append records the value at the time it is made.
    epoch: AtomicU64,
    /// The number of fenced partitions.
    fences: AtomicUsize,
    partitions: Mutex<Partitions>,
}

#[derive(Default)]
struct Partitions {
    /// How many refusals are unread, and the cause of the latest.
    unread: BTreeMap<PartitionId, (usize, Arc<AppendError>)>,
    lost: BTreeMap<PartitionId, Loss>,
}

/// The losses of one partition.
struct Loss {
    /// Why the append that raised the latest fence was refused.
    cause: Arc<AppendError>,
    /// While the partition is fenced, the epoch at which that began.
    fence: Option<u64>,
    /// Queued appends made under an earlier epoch come after a lost one, even if the fence has been lifted.
    fences_before: u64,
    /// The epoch that the latest loss began.
    epoch: u64,
    unreported: Unreported,
}

/// Where an append was refused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusedBy {
    /// Refused before it was queued. The queued appends are older, and are still stored.
    Caller,
    /// Refused at the head of the shard's queue. The queued appends are newer.
    Shard,
}

/// A partition for which an append has records.
#[derive(Clone)]
pub(crate) struct Destination {
    pub losses: Arc<Losses>,
    pub partition: PartitionId,
    /// [`Losses::epoch`] when the caller made the append.
    pub epoch: u64,
}

impl Destination {
    /// Whether `error` leaves this partition without records that its caller may expect. An error that is
    /// harmless for one partition of an atomic append is not for the others.
    fn loses_records_by(&self, error: &AppendError) -> bool {
        match error {
            AppendError::UnexpectedOffset { partition, .. } | AppendError::NoSuchPartition(partition) => {
                *partition != self.partition
            }
            // A shard that has ended fails every later append and flush anyway.
            AppendError::Halted { shard, .. } => *shard != self.losses.shard,
            AppendError::Closed | AppendError::Forked => false,
            _ => true,
        }
    }
}

/// An error, with the receipt that tracks whether the caller receives it.
pub(crate) struct Refusal {
    pub error: AppendError,
    pub receipt: Box<dyn Receipt>,
}

impl Refusal {
    /// Refuses an append that `thread` made.
    pub(crate) fn new(
        error: AppendError,
        by: RefusedBy,
        thread: CallerThread,
        destinations: impl IntoIterator<Item = Destination>,
    ) -> Refusal {
        let losing = Vec::from_iter(destinations.into_iter().filter(|it| it.loses_records_by(&error)));
        Refusal::losing(error, by, thread, losing)
    }

    /// As [`new`](Self::new), where all of `destinations` lose records, whatever the error.
    pub(crate) fn losing(
        error: AppendError,
        by: RefusedBy,
        thread: CallerThread,
        destinations: Vec<Destination>,
    ) -> Refusal {
        let (cause, fenced) = match &error {
            AppendError::EarlierAppendLost { partition, cause } => (cause.clone(), Some(*partition)),
            error => (Arc::new(error.clone()), None),
        };
        let unread = |to: Destination| to.losses.clone().add_unread(to, &cause, by, fenced);
        let unread = destinations.into_iter().map(unread).collect();
        Refusal { error, receipt: Box::new(UnreadRefusal { cause, by, thread, unread }) }
    }

    /// Marks the refusal as received and returns its error, for a caller that has no ticket.
    pub(crate) fn received(mut self) -> AppendError {
        self.receipt.received();
        self.error
    }
}

impl Losses {
    pub(crate) fn new(shard: ShardId) -> Losses {
        Losses { shard, epoch: AtomicU64::new(0), fences: AtomicUsize::new(0), partitions: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Partitions> {
        // Nothing panics while it holds the lock.
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The epoch for a new append. Read it before [`check_new`](Self::check_new): a loss in between is then
    /// found by [`check_queued`](Self::check_queued).
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Refuses a new append to a fenced partition.
    pub(crate) fn check_new(&self, partition: PartitionId) -> Result<(), AppendError> {
        if self.fences.load(Ordering::Acquire) == 0 {
            return Ok(());
        }
        self.refuse_if(partition, |loss| loss.fence.is_some())
    }

    /// Refuses an append, made under `epoch`, that was queued after a lost one.
    pub(crate) fn check_queued(&self, partition: PartitionId, epoch: u64) -> Result<(), AppendError> {
        if epoch == self.epoch() {
            return Ok(());
        }
        self.refuse_if(partition, |loss| epoch < loss.fences_before)
    }

    fn refuse_if(&self, partition: PartitionId, fences: impl Fn(&Loss) -> bool) -> Result<(), AppendError> {
        let partitions = self.lock();
        let loss = partitions.lost.get(&partition).filter(|loss| fences(loss));
        loss.map_or(Ok(()), |loss| Err(lost(partition, &loss.cause)))
    }

    /// The error of a partition that is fenced or has an unread refusal, if there is one.
    pub(crate) fn unseen(&self) -> Option<AppendError> {
        let partitions = self.lock();
        let fenced = partitions.lost.iter().filter(|(_, loss)| loss.fence.is_some());
        let unread = partitions.unread.iter().map(|(partition, (_, cause))| lost(*partition, cause));
        fenced.map(|(partition, loss)| lost(*partition, &loss.cause)).chain(unread).next()
    }

    /// Starts a flush. Returns the epoch after which a loss fails it, even if another thread is told of that
    /// loss while this flush waits.
    pub(crate) fn begin_flush(&self, partition: PartitionId, thread: CallerThread) -> u64 {
        let partitions = self.lock();
        let is_due = |loss: &Loss| loss.fence.is_some() || loss.unreported.is_due(thread);
        if partitions.lost.get(&partition).is_some_and(is_due) { 0 } else { self.epoch() }
    }

    /// Ends a flush that began with `since`, once the shard has stored or refused all earlier appends.
    pub(crate) fn end_flush(
        &self,
        partition: PartitionId,
        thread: CallerThread,
        since: u64,
    ) -> Result<(), AppendError> {
        let mut partitions = self.lock();
        if let Some(loss) = partitions.lost.get_mut(&partition).filter(|loss| loss.epoch > since) {
            loss.unreported.reported_to(thread);
            return Err(lost(partition, &loss.cause));
        }
        partitions.unread.get(&partition).map_or(Ok(()), |(_, cause)| Err(lost(partition, cause)))
    }

    /// Records that `thread` knows of its losses in the partition, and lifts the fence.
    pub(crate) fn resume(&self, partition: PartitionId, thread: CallerThread) {
        if let Some(loss) = self.lock().lost.get_mut(&partition) {
            loss.unreported.forget(thread);
            self.lift_fence(loss);
        }
    }

    fn lift_fence(&self, loss: &mut Loss) {
        if loss.fence.take().is_some() {
            self.fences.fetch_sub(1, Ordering::Release);
        }
    }

    /// `fenced` is the partition whose earlier loss is the reason for the refusal, if that is the reason.
    fn add_unread(
        &self,
        to: Destination,
        cause: &Arc<AppendError>,
        by: RefusedBy,
        fenced: Option<PartitionId>,
    ) -> Unread {
        let mut partitions = self.lock();
        let (count, latest) = partitions.unread.entry(to.partition).or_insert((0, cause.clone()));
        (*count, *latest) = (*count + 1, cause.clone());
        let earlier = partitions.lost.get(&to.partition).filter(|_| fenced.is_some());
        let is_behind_fence = earlier.is_some_and(|loss| match by {
            RefusedBy::Caller => loss.fence.is_some() || fenced == Some(to.partition),
            RefusedBy::Shard => to.epoch < loss.fences_before,
        });
        Unread { reports_fence: earlier.and_then(|loss| loss.fence), is_behind_fence, to }
    }

    fn received(&self, unread: &Unread, thread: CallerThread) {
        let mut partitions = self.lock();
        partitions.remove_unread(unread.to.partition);
        let is_reported = |loss: &&mut Loss| loss.fence.is_some() && loss.fence == unread.reports_fence;
        if let Some(loss) = partitions.lost.get_mut(&unread.to.partition).filter(is_reported) {
            self.lift_fence(loss);
            if planted(Planted::AppendHidesLossFromFlush) {
                loss.unreported.reported_to(thread);
            }
        }
    }

    fn dropped(&self, unread: &Unread, refusal: &UnreadRefusal) {
        let (mut partitions, partition, cause) = (self.lock(), unread.to.partition, &refusal.cause);
        partitions.remove_unread(partition);
        if planted(Planted::AtomicRefusalHarmless) && is_about_another_partition(cause) {
            return;
        }
        let epoch = self.epoch() + 1;
        let loss = partitions.lost.entry(partition).or_insert_with(|| Loss {
            cause: cause.clone(),
            fence: None,
            fences_before: 0,
            epoch,
            unreported: Unreported::default(),
        });
        loss.epoch = epoch;
        loss.unreported.add(refusal.thread);
        let raises_fence = !unread.is_behind_fence && loss.fence.is_none();
        if raises_fence {
            (loss.fence, loss.cause) = (Some(epoch), cause.clone());
            self.fences.fetch_add(1, Ordering::Release);
        }
        if !unread.is_behind_fence && refusal.by == RefusedBy::Shard {
            loss.fences_before = epoch;
        }
        self.epoch.store(epoch, Ordering::Release);
        drop(partitions);
        if raises_fence {
            tracing::warn!(
                %partition, %cause,
                "an append whose ticket was dropped was refused; later appends to the partition are refused \
                 until a caller has received the error"
            );
        }
    }
}

impl Partitions {
    fn remove_unread(&mut self, partition: PartitionId) {
        match self.unread.get_mut(&partition) {
            Some((count @ 2.., _)) => *count -= 1,
            _ => _ = self.unread.remove(&partition),
        }
    }
}

fn lost(partition: PartitionId, cause: &Arc<AppendError>) -> AppendError {
    AppendError::EarlierAppendLost { partition, cause: cause.clone() }
}

/// Whether a loss with this cause is one that only an atomic append can have.
fn is_about_another_partition(cause: &AppendError) -> bool {
    use AppendError::{EmptyBatch, Halted, UnexpectedOffset};
    matches!(cause, EmptyBatch(_) | UnexpectedOffset { .. } | Halted { .. })
}

/// The receipt of a refusal.
struct UnreadRefusal {
    cause: Arc<AppendError>,
    by: RefusedBy,
    thread: CallerThread,
    unread: Vec<Unread>,
}

/// What a refusal means for one of its partitions.
struct Unread {
    to: Destination,
    /// The fence that is lifted if a caller receives the refusal.
    reports_fence: Option<u64>,
    /// The append was refused for an earlier loss of this partition, so dropping it raises no new fence.
    is_behind_fence: bool,
}

impl Receipt for UnreadRefusal {
    fn received(&mut self) {
        for (index, mut unread) in self.unread.drain(..).enumerate() {
            unread.reports_fence.take_if(|_| index > 0 && planted(Planted::OnlyFirstFenceLifted));
            unread.to.losses.received(&unread, self.thread);
        }
    }
}

impl Drop for UnreadRefusal {
    fn drop(&mut self) {
        self.unread.iter().for_each(|unread| unread.to.losses.dropped(unread, self));
    }
}
