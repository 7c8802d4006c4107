//! Lease expiry times, by a monotonic clock. They are not persisted; the leases themselves are in the table.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::leases::{Change, LeaseId, keys};

/// Leases that run.
#[derive(Debug, Default)]
pub(super) struct Leases(BTreeMap<LeaseId, Running>);

#[derive(Debug)]
struct Running {
    ttl: Duration,
    ends: Instant,
}

/// The key of a lease's entry; its value is the time to live, ms.
pub(super) fn key(lease: LeaseId) -> String {
    format!("{}{:x}", keys::LEASES, lease.0)
}

impl Leases {
    /// Follows flushed changes: a lease runs from when its entry is there, after a restart too.
    pub(super) fn follow<'a>(&mut self, changes: impl IntoIterator<Item = &'a Change>, now: Instant) {
        for change in changes {
            let Some(id) = change.key().strip_prefix(keys::LEASES) else { continue };
            let Ok(id) = u64::from_str_radix(id, 16).map(LeaseId) else { continue };
            let ttl = match change {
                Change::Put(entry) => std::str::from_utf8(&entry.value).ok().and_then(|ms| ms.parse().ok()),
                Change::Deleted { .. } => None,
            };
            match ttl.map(Duration::from_millis) {
                Some(ttl) => drop(self.0.insert(id, Running { ttl, ends: now + ttl })),
                None => drop(self.0.remove(&id)),
            }
        }
    }

    /// Gives a lease its whole time again.
    pub(super) fn renew(&mut self, lease: LeaseId, now: Instant) {
        if let Some(running) = self.0.get_mut(&lease) {
            running.ends = now + running.ttl;
        }
    }

    /// Leases whose time is over.
    pub(super) fn over(&self, now: Instant) -> Vec<LeaseId> {
        self.0.iter().filter(|(_, running)| running.ends <= now).map(|(id, _)| *id).collect()
    }

    /// When the next one ends.
    pub(super) fn next_end(&self) -> Option<Instant> {
        self.0.values().map(|running| running.ends).min()
    }
}
