//! Applies committed changes to the parts of the broker that follow the metadata log.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use thalweg_cluster::image::{Image, NodeId};
use thalweg_io::mutex::lock;

use crate::metadata::command::Values;
use crate::metadata::journal::Target;
use crate::metadata::{Change, Found, Journal, JournalError};

/// State in memory that follows the metadata log. It gets all changes in order, and ignores others' keys.
pub(crate) trait View: Send + Sync + 'static {
    /// Applies committed changes. It must not block.
    fn apply(&self, changes: &[Change]) -> Result<(), JournalError>;

    /// On a single broker, reserves what the changes need before they are written. An error cancels them.
    fn prepare<'a>(&'a self, _changes: &'a [Change]) -> BoxFuture<'a, Result<(), JournalError>> {
        Box::pin(async { Ok(()) })
    }

    /// On a single broker, does the I/O that follows from `apply`, before the next command is validated.
    fn finish(&self) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(async { Ok(()) })
    }
}

/// What the handles of one metadata log share.
#[derive(Default)]
pub(super) struct Applied {
    state: Mutex<State>,
    /// A single broker's command holds it from its validation until the views have finished.
    pub turn: Arc<tokio::sync::Mutex<()>>,
    /// Counts the commits of a single broker's commands.
    pub commits: AtomicU64,
    /// The end offset of the last write that a leader has appended without counting its replicas.
    pub urgent_end: AtomicU64,
}

pub(super) struct State {
    views: Vec<Weak<dyn View>>,
    /// What a single broker validates against. In a cluster, the node has these two.
    pub values: Values,
    pub image: Image,
}

impl Default for State {
    fn default() -> State {
        State { views: Vec::new(), values: Values::new(), image: Image::of_single_node(0) }
    }
}

impl Applied {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn views(&self) -> Vec<Arc<dyn View>> {
        self.lock().views.iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn update(&self, changes: &[Change]) {
        let values = &mut self.lock().values;
        for Change { key, value } in changes {
            match value {
                Some(value) => values.insert(key.clone(), value.clone()),
                None => values.remove(key),
            };
        }
    }
}

impl Journal {
    /// Sets the id of a single broker, which replica assignments are checked against.
    pub(crate) fn set_node_id(&self, id: NodeId) {
        self.applied.lock().image = Image::of_single_node(id);
    }

    /// Moves the keys with these prefixes from `found` to the state that commands see, and returns them.
    pub(crate) fn adopt(&self, found: &mut Found, prefixes: &[&str]) -> Vec<Change> {
        let changes = found.take_where(|key| prefixes.iter().any(|prefix| key.starts_with(prefix)));
        self.applied.update(&changes);
        changes
    }

    /// Passes all later changes to a view, for as long as it exists.
    pub(crate) fn subscribe(&self, view: &Arc<impl View>) {
        self.applied.lock().views.push(Arc::downgrade(view) as _);
    }

    pub(crate) fn apply(&self, changes: &[Change]) -> Result<(), JournalError> {
        self.applied.views().iter().try_for_each(|view| view.apply(changes))
    }

    /// The value of a key in this broker's copy, which in a cluster may be outdated.
    pub(crate) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        match &self.target {
            Target::Cluster(node) => node.metadata().get(key),
            _ => serde_json::from_slice(self.applied.lock().values.get(key)?).ok(),
        }
    }
}
