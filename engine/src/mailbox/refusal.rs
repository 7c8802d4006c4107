//! A refused append on its way to its caller, and the partitions that lose records if it never gets there.

use std::sync::{Arc, Mutex};

use thalweg_io::mutex::lock;

use crate::ids::{PartitionId, ShardId};
use crate::mailbox::append::AppendError;
use crate::mailbox::loss::{Cause, Losses, RefusedBy, Unread};
use crate::mailbox::slot::{Receipt, Slot};
use crate::planted::{Planted, planted};

/// The losses of one shard.
pub(crate) type ShardLosses = Losses<AppendError>;

impl Cause for AppendError {
    type Partition = PartitionId;

    fn lost(partition: PartitionId, cause: Arc<AppendError>) -> AppendError {
        AppendError::EarlierAppendLost { partition, cause }
    }

    fn as_lost(&self) -> Option<(&PartitionId, &Arc<AppendError>)> {
        let AppendError::EarlierAppendLost { partition, cause } = self else { return None };
        Some((partition, cause))
    }

    fn stale_mark() -> AppendError {
        AppendError::StaleMark
    }
}

/// A partition for which an append has records.
#[derive(Clone)]
pub(crate) struct Destination {
    pub losses: Arc<ShardLosses>,
    pub shard: ShardId,
    pub partition: PartitionId,
    /// [`Losses::epoch`] when the append was made.
    pub epoch: u64,
}

impl Destination {
    /// Whether `error` leaves this partition without records that its caller may expect. An error that is
    /// harmless for one partition of an atomic append is not for the others.
    fn loses_records_by(&self, error: &AppendError) -> bool {
        let loses_for_another = !planted(Planted::AtomicRefusalHarmless);
        match error {
            AppendError::UnexpectedOffset { partition, .. } | AppendError::NoSuchPartition(partition) => {
                *partition != self.partition && loses_for_another
            }
            AppendError::EmptyBatch(_) => loses_for_another,
            // A shard that has ended fails every later append and flush anyway.
            AppendError::Halted { shard, .. } => *shard != self.shard && loses_for_another,
            AppendError::Closed | AppendError::Forked => false,
            _ => true,
        }
    }

    fn refuse(&self, error: &AppendError, by: RefusedBy) -> Unread<AppendError> {
        self.losses.refuse(self.partition, error, by)
    }
}

/// The receipt of a refusal, which is a loss in each of its partitions unless a caller receives it.
pub(crate) struct Refusal(Vec<Unread<AppendError>>);

impl Refusal {
    /// Refuses an append before it is queued.
    pub(crate) fn by_caller(error: &AppendError, destinations: &[Destination]) -> Refusal {
        let losing = destinations.iter().filter(|to| to.loses_records_by(error));
        Refusal::losing(error, losing)
    }

    /// As [`by_caller`](Self::by_caller), where all of `destinations` lose records, whatever the error.
    pub(crate) fn losing<'a>(
        error: &AppendError,
        destinations: impl Iterator<Item = &'a Destination>,
    ) -> Refusal {
        Refusal(destinations.map(|to| to.refuse(error, RefusedBy::Caller)).collect())
    }

    /// Refuses an append at the head of its shard's queue.
    pub(crate) fn by_shard(error: &AppendError, destinations: &[Destination]) -> Refusal {
        let losing = destinations.iter().filter(|to| to.loses_records_by(error));
        Refusal(losing.map(|to| to.refuse(error, RefusedBy::Shard(to.epoch))).collect())
    }
}

impl Receipt for Refusal {
    fn received(&mut self) {
        for (index, mut unread) in self.0.drain(..).enumerate() {
            unread.reports_fence.take_if(|_| index > 0 && planted(Planted::OnlyFirstFenceLifted));
            unread.received();
        }
    }
}

/// The refusal of an atomic append, to which each shard adds its partitions.
#[derive(Clone)]
pub(crate) struct GrowingRefusal(Arc<Mutex<Growing>>);

enum Growing {
    Unread(Refusal),
    Received,
    Lost,
}

/// The ticket's part of a [`GrowingRefusal`].
struct GrowingReceipt(GrowingRefusal);

impl GrowingRefusal {
    /// Gives `slot` the receipt of a refusal that has no partitions yet.
    pub(crate) fn of<T>(slot: &Slot<T>) -> GrowingRefusal {
        let refusal = GrowingRefusal(Arc::new(Mutex::new(Growing::Unread(Refusal(Vec::new())))));
        slot.track(GrowingReceipt(refusal.clone()));
        refusal
    }

    /// As [`Refusal::by_shard`].
    pub(crate) fn add(&self, error: &AppendError, destinations: &[Destination]) {
        match &mut *lock(&self.0) {
            Growing::Unread(refusal) => refusal.0.extend(Refusal::by_shard(error, destinations).0),
            Growing::Received => Refusal::by_shard(error, destinations).received(),
            Growing::Lost => drop(Refusal::by_shard(error, destinations)),
        }
    }
}

impl Receipt for GrowingReceipt {
    fn received(&mut self) {
        let mut growing = lock(&self.0.0);
        if let Growing::Unread(mut refusal) = std::mem::replace(&mut *growing, Growing::Received) {
            refusal.received();
        }
    }
}

impl Drop for GrowingReceipt {
    fn drop(&mut self) {
        let mut growing = lock(&self.0.0);
        if let Growing::Unread(_) = *growing {
            *growing = Growing::Lost;
        }
    }
}

/// Sends the error of a refused request. It does not keep the slot alive, so a ticket that is dropped before
/// the error is sent is a loss from that moment on.
#[must_use = "the caller waits until the error is sent"]
pub(crate) struct ErrorReply(Box<dyn FnOnce(AppendError) + Send>);

impl ErrorReply {
    pub(crate) fn to<T, E>(slot: Arc<Slot<Result<T, E>>>) -> ErrorReply
    where
        T: Send + 'static,
        E: From<AppendError> + Send + 'static,
    {
        let slot = Arc::downgrade(&slot);
        ErrorReply(Box::new(move |error| {
            if let Some(slot) = slot.upgrade() {
                slot.fill(Err(error.into()));
            }
        }))
    }

    pub(crate) fn send(self, error: AppendError) {
        self.0(error);
    }
}
