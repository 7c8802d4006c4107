//! How a partition reaches its tiered storage.

use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use thalweg::internal::PartitionExt;
use thalweg::{Offset, Partition};
use thalweg_remote::modes::{Components, SegmentBackend, WalBackend, WalError, WriteThrough};
use thalweg_remote::tier::Tier;

/// Tiered storage may start after the partitions open, and stops before they close. Clones share the link.
#[derive(Clone, Default)]
pub(crate) struct TierLink(Arc<OnceLock<Weak<Tier>>>);

impl TierLink {
    pub(super) fn to(tier: &Arc<Tier>) -> TierLink {
        TierLink(Arc::new(Arc::downgrade(tier).into()))
    }

    pub(crate) fn connect(&self, tier: &Arc<Tier>) {
        self.0.get_or_init(|| Arc::downgrade(tier));
    }

    pub(super) fn get(&self) -> Option<Arc<Tier>> {
        self.0.get()?.upgrade()
    }

    /// The components of a local partition that `wal` commits.
    pub(crate) fn components(&self, wal: impl WalBackend) -> Components {
        Components::new(Arc::new(wal), Arc::new(self.clone()), Arc::new(WriteThrough::default()))
    }

    /// None for a partition that was never tiered, so that it does not depend on the object store.
    pub(super) async fn holding(&self, log: &Partition) -> Option<Arc<Tier>> {
        let tier = self.get()?;
        (tier.remote_range(log.id()).is_some() || log.describe().await?.config.tiered).then_some(tier)
    }
}

/// The segments on disk, and those of a tiered partition in the store.
impl SegmentBackend for TierLink {
    fn trim<'a>(&'a self, partition: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>> {
        Box::pin(async move {
            if let Some(tier) = self.holding(partition).await {
                tier.trim(partition.id(), to).await?;
            }
            Ok(partition.save_and_trim(to).await.map(drop)?)
        })
    }
}
