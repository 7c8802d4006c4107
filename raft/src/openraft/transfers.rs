//! Tells a leader's state machine that its network is sending a snapshot.
//!
//! openraft keeps the entries that it is streaming to a follower, but not those after a snapshot in transit.
//! It purges when the state machine reports a new snapshot, so the state machine delays that report.

use std::sync::{Arc, Weak};

/// Counts the snapshots in transit, as its weak references.
#[derive(Clone, Default)]
pub(super) struct Transfers(Arc<()>);

impl Transfers {
    /// The transfer lasts until the result is dropped.
    pub(super) fn start(&self) -> Weak<()> {
        Arc::downgrade(&self.0)
    }

    pub(super) fn is_any_running(&self) -> bool {
        Arc::weak_count(&self.0) > 0
    }
}
