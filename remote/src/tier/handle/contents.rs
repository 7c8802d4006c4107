//! What a [`Tier`] tells about the partitions in its store.

use std::collections::BTreeMap;
use std::ops::Range;

use thalweg::internal::RemoteFrom;
use thalweg::internal::segment::Run;
use thalweg::{LeaderEpoch, Offset, PartitionId};

use super::Tier;
use crate::store::StoreError;
use crate::tier::manifest::catalog::Placed;
use crate::tier::manifest::index::Located;
use crate::tier::read::ranges;

impl Tier {
    /// The stored run that has `offset`, or else the next one.
    pub(crate) async fn run_at(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Option<Run>, StoreError> {
        Ok(self.locate(partition, offset).await?.map(|found| found.placed.run))
    }

    /// The run or the page that has `offset`.
    pub(super) fn in_root(&self, partition: PartitionId, offset: Offset) -> Option<Placed> {
        self.catalog.read().locate(partition, RemoteFrom::Offset(offset))
    }

    pub(super) async fn locate(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Option<Located>, StoreError> {
        self.index.locate(partition, RemoteFrom::Offset(offset), Default::default()).await
    }

    /// The offsets that the store has of a partition.
    #[must_use]
    pub fn remote_range(&self, partition: PartitionId) -> Option<Range<Offset>> {
        self.catalog.read().of_id(partition).map(|kept| kept.meta.start..kept.end())
    }

    /// The number of the manifest's current version.
    pub(crate) fn version(&self) -> u64 {
        self.catalog.read().number
    }

    /// Where each partition ends in the store, by name.
    pub(crate) fn ends(&self) -> BTreeMap<String, Offset> {
        self.catalog.read().partitions.values().map(|it| (it.meta.name.clone(), it.end())).collect()
    }

    /// Where each of a partition's runs and index pages ends.
    pub(crate) fn run_ends(&self, partition: PartitionId) -> Vec<Offset> {
        let catalog = self.catalog.read();
        catalog.of_id(partition).iter().flat_map(|it| &it.runs).map(|it| it.run.end_offset).collect()
    }

    /// The leader epoch of the stored batch that ends at `end`, if there is one.
    pub(crate) async fn epoch_before(
        &self,
        partition: PartitionId,
        end: Offset,
    ) -> Result<Option<LeaderEpoch>, StoreError> {
        let Some(found) = self.locate(partition, Offset(end.0.saturating_sub(1))).await? else {
            return Ok(None);
        };
        let batches =
            ranges::batches_before(&*self.store, &found.object.meta, &found.placed.run, end).await?;
        Ok(batches.iter().find(|batch| batch.end_offset() == end).map(|batch| batch.header().leader_epoch))
    }
}
