//! How a partition reaches its tiered storage.

use std::sync::{Arc, OnceLock, Weak};

use thalweg::Partition;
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

    /// None for a partition that was never tiered, so that it does not depend on the object store.
    pub(super) async fn holding(&self, log: &Partition) -> Option<Arc<Tier>> {
        let tier = self.get()?;
        (tier.remote_range(log.id()).is_some() || log.describe().await?.config.tiered).then_some(tier)
    }
}
