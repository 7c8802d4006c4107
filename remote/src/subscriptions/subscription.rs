//! One named cursor on one partition.

use std::ops::Range;
use std::sync::Arc;

use thalweg::internal::subscribed;
use thalweg::{AppendError, Offset, Partition, ReadFrom, Reader};
use thalweg_io::fork::Origin;

use super::cursors::chosen_since;
use super::{CursorStore, LogError, Move, Operation};

const NAME_BYTES_MAX: usize = 249;

/// A named, durable position in a partition. Records between the last checkpoint and a crash are read again.
/// It does not hold back retention. Cheap to clone.
#[derive(Clone)]
pub struct Subscription {
    store: Arc<dyn CursorStore>,
    name: Arc<str>,
    partition: Partition,
    origin: Origin,
}

impl Subscription {
    pub(crate) fn new(store: Arc<dyn CursorStore>, name: &str, partition: Partition) -> Subscription {
        Subscription { store, name: name.into(), partition, origin: Origin::current() }
    }

    /// The next offset to read; none before the first checkpoint.
    pub fn position(&self) -> Operation<Option<Offset>> {
        self.apply(Move::Nowhere)
    }

    /// A reader from the position, or from the start of the partition. It fails if records after the position
    /// were trimmed. To go on without them, [`seek`](Self::seek), or use [`Reader::skip_trimmed`].
    ///
    /// # Errors
    /// [`LogError::MissedTombstones`] if compaction has dropped a tombstone after the position.
    pub fn reader(&self) -> Operation<Reader> {
        let this = self.clone();
        Operation::new(async move {
            // First, so that the cursor's check covers every tombstone that the reader is not told of.
            let info = this.partition.describe().await;
            let position = this.apply(Move::Resume).await?;
            this.check_within(position.unwrap_or_default()).await?;
            let since = this.store.replay(&this.name, &this.partition).unwrap_or_else(|| {
                Arc::new(chosen_since(position.unwrap_or_default(), info.as_ref()).0.into())
            });
            let reader = this.partition.read(position.map_or(ReadFrom::Earliest, ReadFrom::Offset));
            Ok(subscribed(reader, since))
        })
    }

    /// Records that everything before `next` is processed, and returns the position. That never moves back:
    /// a late or repeated checkpoint changes nothing. Each call waits for a sync, so a consumer that must
    /// keep up makes one after many records or some time.
    pub fn checkpoint(&self, next: Offset) -> Operation<Offset> {
        let moving = self.apply(Move::Forward(next));
        Operation::new(async move { Ok(moving.await?.unwrap_or(next)) })
    }

    /// Sets the position, also to an earlier one.
    pub fn seek(&self, next: Offset) -> Operation<()> {
        let moving = self.apply(Move::To(next));
        Operation::new(async move { moving.await.map(drop) })
    }

    /// Removes the cursor.
    pub fn delete(&self) -> Operation<()> {
        let deleting = self.apply(Move::Delete);
        Operation::new(async move { deleting.await.map(drop) })
    }

    /// How many readable offsets lie after the position.
    pub fn lag(&self) -> Operation<u64> {
        let this = self.clone();
        Operation::new(async move {
            let (position, readable) = (this.position().await?, this.readable().await?);
            Ok(readable.end.0.saturating_sub(position.unwrap_or_default().max(readable.start).0))
        })
    }

    fn apply(&self, change: Move) -> Operation<Option<Offset>> {
        let this = self.clone();
        Operation::new(async move {
            if this.origin.is_inherited() {
                return Err(this.partition.named(AppendError::Forked).into());
            }
            if !(1..=NAME_BYTES_MAX).contains(&this.name.len()) || this.name.contains(char::is_control) {
                return Err(LogError::BadName(this.name.to_string()));
            }
            if let Move::Forward(offset) | Move::To(offset) = change {
                this.check_within(offset).await?;
            }
            this.store.apply(&this.name, &this.partition, change).await
        })
    }

    async fn readable(&self) -> Result<Range<Offset>, LogError> {
        let Some(marks) = self.partition.watermarks().await else {
            // A guest of a shared log has none. In any other log, this says why.
            let info = self.partition.info().await?;
            return Ok(info.log_start..info.flushed);
        };
        Ok(marks.log_start()..marks.high_watermark())
    }

    /// A cursor beyond the durable end would skip the records that get those offsets after a crash.
    async fn check_within(&self, offset: Offset) -> Result<(), LogError> {
        let end = self.readable().await?.end;
        if offset <= end {
            return Ok(());
        }
        let (subscription, partition) = (self.name.clone(), self.partition.name().to_owned());
        Err(LogError::BeyondEnd { subscription, partition, offset, end })
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Subscription({:?}, of {:?})", self.name, self.partition.name())
    }
}
