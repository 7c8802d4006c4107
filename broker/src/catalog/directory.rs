//! The topics as the group coordinator sees them.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use uuid::Uuid;

use super::registry::{Catalog, Known};
use crate::groups::Topics;

/// `__consumer_offsets` can be subscribed to by its name, but matches no pattern.
struct Directory(Arc<RwLock<Known>>);

impl Catalog {
    /// A view that follows this catalog.
    pub(crate) fn directory(&self) -> Box<dyn Topics> {
        Box::new(Directory(self.known.clone()))
    }
}

impl Directory {
    fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Topics for Directory {
    fn version(&self) -> u64 {
        self.read().version
    }

    fn find(&self, name: &str) -> Option<(Uuid, i32)> {
        let known = self.read();
        let view = known.offsets_topic.as_ref().filter(|view| &*view.name == name);
        known.by_name.get(name).or(view).map(|topic| (topic.id, topic.partitions.len() as i32))
    }

    fn name(&self, id: Uuid) -> Option<Arc<str>> {
        let known = self.read();
        let view = known.offsets_topic.as_ref().filter(|view| view.id == id);
        known.names.get(&id).or(view.map(|view| &view.name)).cloned()
    }

    fn names(&self) -> Vec<Arc<str>> {
        self.read().by_name.keys().cloned().collect()
    }
}
