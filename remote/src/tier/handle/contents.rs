//! What a [`Tier`] tells about the partitions in its store.

use std::collections::BTreeMap;
use std::ops::Range;

use thalweg::{LeaderEpoch, Offset, Partition, PartitionId, StateSnapshot};

use super::Tier;
use crate::store::StoreError;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::object_name;
use crate::tier::read::ranges;

impl Tier {
    /// The offsets that the store has of a partition.
    #[must_use]
    pub fn remote_range(&self, partition: PartitionId) -> Option<Range<Offset>> {
        self.catalog.read().of_id(partition).map(|kept| kept.meta.start..kept.end())
    }

    /// If the object with the record at `offset` no longer exists, the end of the partition's records in it.
    /// This tells a lost object from an outage.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn end_of_lost_run(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Option<Offset>, TierError> {
        self.check_process()?;
        let locate = || self.catalog.read().locate(partition, thalweg::RemoteFrom::Offset(offset));
        let Some(placed) = locate() else { return Ok(None) };
        if self.store.info(&object_name(placed.file)).await?.is_some() {
            return Ok(None);
        }
        // A merge may have replaced the object.
        self.refresh().await?;
        Ok((locate() == Some(placed)).then_some(placed.run.end_offset))
    }

    /// Whether the store is known to have a snapshot of a partition's derived state.
    #[must_use]
    pub fn has_state_snapshot(&self, partition: &Partition) -> bool {
        self.archive.snapshot(partition.name()).is_some()
    }

    /// The store's latest snapshot of a partition's [derived state](thalweg::DerivedState), or a cached one
    /// that reaches `wanted`. If it ends earlier, the partition can read what the store has after it.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn state_snapshot(
        &self,
        partition: &Partition,
        wanted: Offset,
    ) -> Result<Option<StateSnapshot>, TierError> {
        self.check_process()?;
        let (id, name) = (partition.id(), partition.name());
        if self.shared.roles.is_some() && self.remote_range(id).is_none_or(|range| range.end < wanted) {
            self.refresh().await?;
        }
        // A snapshot of this name would be that of a deleted partition.
        if self.remote_range(id).is_none() {
            return Ok(None);
        }
        if self.archive.end(name) < wanted {
            self.archive.refresh().await?;
        }
        if self.shared.roles.is_some() {
            self.attach(partition).await;
        }
        Ok(self.archive.snapshot(name))
    }

    /// Where each partition ends in the store, by name.
    pub(crate) fn ends(&self) -> BTreeMap<String, Offset> {
        self.catalog.read().partitions.values().map(|it| (it.meta.name.clone(), it.end())).collect()
    }

    /// Where each of a partition's runs ends.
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
        let found = {
            let (catalog, last) = (self.catalog.read(), Offset(end.0.saturating_sub(1)));
            let placed = catalog.locate(partition, thalweg::RemoteFrom::Offset(last));
            placed.and_then(|placed| Some((placed.run, catalog.objects.get(&placed.file)?.meta)))
        };
        let Some((run, object)) = found else { return Ok(None) };
        let index = ranges::index(&*self.store, &object, &run).await?;
        let entry = Vec::from_iter(index.into_iter().find(|entry| entry.end_offset >= end));
        let batches = ranges::batches(&*self.store, object.file, run.partition, &entry).await?;
        Ok(batches.iter().find(|batch| batch.end_offset() == end).map(|batch| batch.header().leader_epoch))
    }
}
