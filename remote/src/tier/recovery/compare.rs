//! Compares a partition's records on disk with those in the store.

use std::ops::Range;

use thalweg::internal::record::cut_before;
use thalweg::internal::{PartitionExt, RemoteFrom};
use thalweg::{BatchView, FetchOptions, Offset, Partition, PartitionInfo};

use crate::store::ObjectStore;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::TieredPartition;
use crate::tier::manifest::index::Index;
use crate::tier::read::ranges::batches_before;

/// How the records of two sides compare at some offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// The last of them is the same, and so the earlier ones are.
    Same,
    /// The sides have diverged at this offset.
    DiffersFrom(Offset),
    /// There is no such offset, or one side has trimmed, compacted or lost the record.
    Unknown,
}

/// A partition on disk, and the store's entry of the same name.
pub(super) struct Pair<'a> {
    pub store: &'a dyn ObjectStore,
    pub index: &'a Index,
    pub meta: &'a TieredPartition,
    pub partition: &'a Partition,
    pub info: &'a PartitionInfo,
}

impl Pair<'_> {
    pub(super) async fn compare(&self, offsets: Range<Offset>) -> Result<Comparison, TierError> {
        if offsets.is_empty() {
            return Ok(Comparison::Unknown);
        }
        let last = offsets.end - 1;
        match self.differs_at(last).await? {
            None => return Ok(Comparison::Unknown),
            Some(false) => return Ok(Comparison::Same),
            Some(true) => {}
        }
        // Compaction may hide a difference, and the store cannot be compared before its start.
        let first = offsets.start.max(self.meta.start);
        let mut low = first;
        let mut high = if self.info.config.compact { first } else { last };
        while low < high {
            let middle = low.plus((high.0 - low.0) / 2);
            if self.differs_at(middle).await? == Some(true) {
                high = middle;
            } else {
                low = middle.plus(1);
            }
        }
        Ok(Comparison::DiffersFrom(if low == first { offsets.start } else { low }))
    }

    /// The store's batches up to the one with `offset`. None of them if they cannot be read.
    async fn stored_batches(&self, offset: Offset) -> Result<Vec<BatchView>, TierError> {
        let reading = async {
            let from = RemoteFrom::Offset(offset);
            let Some(found) = self.index.locate(self.meta.id, from, Default::default()).await? else {
                return Ok(Vec::new());
            };
            batches_before(self.store, &found.object.meta, &found.placed.run, offset.plus(1)).await
        };
        match reading.await {
            Err(error) if error.is_unreadable() => Ok(Vec::new()),
            read => Ok(read?),
        }
    }

    /// Whether the two sides have different batches at `offset`. None if that cannot be told.
    async fn differs_at(&self, offset: Offset) -> Result<Option<bool>, TierError> {
        let stored = self.stored_batches(offset).await?;
        let own = self.partition.fetch_uncommitted(offset, FetchOptions::default()).await?.batches;
        let has_offset = |batch: &&BatchView| batch.base_offset() <= offset && offset < batch.end_offset();
        let (Some(own), Some(stored)) = (own.iter().find(has_offset), stored.iter().find(has_offset)) else {
            return Ok(None);
        };
        // Either side may have cut the trimmed records off.
        let start = self.meta.start.max(self.info.local_start).min(offset);
        let own = cut_before(own, start).unwrap_or_else(|| own.clone());
        let stored = cut_before(stored, start).unwrap_or_else(|| stored.clone());
        // Compaction removes records from a batch, and on disk it also joins batches.
        if own.base_offset() != stored.base_offset() || own.end_offset() != stored.end_offset() {
            return Ok(if self.info.config.compact { None } else { Some(true) });
        }
        if own.header().record_count != stored.header().record_count {
            return Ok(None);
        }
        let is_same_time = own.header().max_timestamp_ms == stored.header().max_timestamp_ms;
        Ok(Some(!is_same_time || own.body() != stored.body()))
    }
}
