//! State that a program derives from a partition's batches, and that must outlive them.

use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;

use crate::ids::Offset;
use crate::record::BatchHeader;

/// A [`DerivedState`] as of an offset, in the program's own encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateSnapshot {
    /// The state reflects exactly the batches that begin before this offset, all of which are committed.
    pub end: Offset,
    /// The encoded state.
    pub bytes: Bytes,
}

impl StateSnapshot {
    /// The state `bytes` as of `end`.
    #[must_use]
    pub fn new(end: Offset, bytes: Bytes) -> StateSnapshot {
        StateSnapshot { end, bytes }
    }
}

/// What a transaction's marker does in its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MarkerEffect {
    /// It ends a transaction that has records here, so consumers and retention wait for it.
    EndsRecords,
    /// The transaction has no records here, or has a marker already.
    Nothing,
}

/// State that a program derives from the batches of one partition, such as its producers' sequence numbers.
/// The program stores the snapshots, and the engine removes no record until a snapshot covers it.
///
/// The first six methods run on the shard's thread or on that of a blocking append, and must not block.
pub trait DerivedState: Send + Sync {
    /// A batch is being written. `body` is empty for the engine's own records. Gaps are not reported.
    fn appended(&self, offsets: Range<Offset>, body: &[u8]);

    /// As [`appended`](Self::appended), for the copy of a batch that may have arrived long ago.
    fn copied(&self, offsets: Range<Offset>, body: &[u8], _original: &BatchHeader) {
        self.appended(offsets, body);
    }

    /// The batches from `end` on were removed.
    fn truncated(&self, end: Offset);

    /// The partition no longer exists.
    fn deleted(&self);

    /// Called when retention or compaction wants to remove records before `wanted`. Returns the offset before
    /// which it may remove them. If that is below `wanted`, the program should store a snapshot soon.
    fn removable_to(&self, wanted: Offset) -> Offset;

    /// Whether retention may remove records that tiered storage does not have. A replica that leaves this
    /// decision to its leader returns false, and is trimmed by the program.
    fn allows_retention(&self) -> bool {
        true
    }

    /// Where the oldest open transaction starts. Retention deletes nothing from there on, except the local
    /// copy of what tiered storage has.
    fn first_open(&self) -> Option<Offset> {
        None
    }

    /// What a batch that is about to be appended would do, if it is a transaction's marker. The shard asks on
    /// its own thread while space is short, so this must not block.
    fn marker_effect(&self, _body: &[u8]) -> Option<MarkerEffect> {
        None
    }

    /// Stores a snapshot unless one covers `end`. Resolves to whether records before `end` may be removed.
    fn save(&self, end: Offset) -> Pin<Box<dyn Future<Output = bool> + Send + '_>>;

    /// The state as of the high watermark, for tiered storage. None while it is not known.
    fn snapshot(&self) -> Option<StateSnapshot>;
}
