//! The derived states of a shard's partitions.

use std::sync::Arc;

use rustc_hash::FxHashMap;

use crate::ids::{Offset, PartitionId};
use crate::record::DerivedState;

#[derive(Default)]
pub(crate) struct DerivedStates {
    by_id: FxHashMap<PartitionId, Arc<dyn DerivedState>>,
    /// The name prefix of the partitions that will get a derived state.
    pub prefix: Option<&'static str>,
}

impl DerivedStates {
    pub(crate) fn get(&self, id: PartitionId) -> Option<&Arc<dyn DerivedState>> {
        self.by_id.get(&id)
    }

    pub(crate) fn insert(&mut self, id: PartitionId, state: Arc<dyn DerivedState>) {
        self.by_id.insert(id, state);
    }

    pub(crate) fn delete(&mut self, id: PartitionId) {
        if let Some(state) = self.by_id.remove(&id) {
            state.deleted();
        }
    }

    pub(crate) fn is_announced(&self, name: &str) -> bool {
        self.prefix.is_some_and(|prefix| name.starts_with(prefix))
    }

    /// How far records may be removed, up to `wanted`.
    pub(crate) fn removable_to(&self, id: PartitionId, name: &str, wanted: Offset) -> Offset {
        match self.get(id) {
            Some(state) => state.removable_to(wanted).min(wanted),
            None if self.is_announced(name) => Offset(0),
            None => wanted,
        }
    }
}
