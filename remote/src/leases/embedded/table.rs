//! The flushed state: the current entries, and the recent changes for watches.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::leases;
use crate::leases::{Change, Entry, LeaseId, Listing, Revision};

/// Changes kept for watches; a watch that lags further restarts with a listing.
const RECENT_MAX: usize = 4096;
/// Most bytes of keys and values among them.
const RECENT_BYTES_MAX: usize = 16 << 20;

/// Keys with their values at one revision.
#[derive(Debug, Default)]
pub(super) struct Table {
    entries: BTreeMap<String, Entry>,
    revision: Revision,
    recent: VecDeque<Change>,
    recent_bytes: usize,
    /// Changes up to here are not among the recent ones any more.
    forgotten: Revision,
}

impl Table {
    /// The last change's revision.
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// Sets where the next change comes, after a restart; nothing before it is known one by one.
    pub(super) fn begin_at(&mut self, revision: Revision) {
        assert!(self.revision <= revision, "a change has been applied that is not in the log");
        (self.revision, self.forgotten) = (revision, revision);
        (self.recent, self.recent_bytes) = (VecDeque::new(), 0);
    }

    /// Applies flushed changes.
    pub(super) fn apply(&mut self, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            assert!(self.revision < change.revision(), "changes come in order");
            self.revision = change.revision();
            match &change {
                Change::Put(entry) => drop(self.entries.insert(entry.key.clone(), entry.clone())),
                Change::Deleted { key, .. } => drop(self.entries.remove(key)),
            }
            self.recent_bytes += bytes(&change);
            self.recent.push_back(change);
        }
        while self.recent.len() > RECENT_MAX || self.recent_bytes > RECENT_BYTES_MAX {
            let Some(oldest) = self.recent.pop_front() else { break };
            self.recent_bytes -= bytes(&oldest);
            self.forgotten = oldest.revision();
        }
    }

    /// What is there under a key.
    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// What is there under all keys that begin with `prefix`.
    pub(super) fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Entry> {
        let from = self.entries.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(_, entry)| entry).take_while(move |entry| entry.key.starts_with(prefix))
    }

    /// A copy of the entries under `prefix`.
    pub(super) fn list(&self, prefix: &str) -> Listing {
        Listing { revision: self.revision, entries: self.below(prefix).cloned().collect() }
    }

    /// Keys that go with a lease. Walks all entries: leases end rarely.
    pub(super) fn bound_to(&self, lease: LeaseId) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(move |entry| entry.lease == Some(lease))
    }

    /// Leases that have ended, and left keys behind: there were too many for one turn.
    pub(super) fn without_lease(&self) -> Vec<LeaseId> {
        let bound: BTreeSet<_> = self.entries.values().filter_map(|entry| entry.lease).collect();
        bound.into_iter().filter(|lease| self.get(&leases::key(*lease)).is_none()).collect()
    }

    /// Changes below `prefix` behind `after`; none if not all of them are known any more.
    pub(super) fn since(&self, prefix: &str, after: Revision) -> Option<Vec<Change>> {
        if after < self.forgotten {
            return None;
        }
        let first = self.recent.partition_point(|change| change.revision() <= after);
        let behind = self.recent.range(first..);
        Some(behind.filter(|change| change.key().starts_with(prefix)).cloned().collect())
    }
}

fn bytes(change: &Change) -> usize {
    let value = match change {
        Change::Put(entry) => entry.value.len(),
        Change::Deleted { .. } => 0,
    };
    change.key().len() + value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, revision: u64) -> Change {
        let (key, value) = (key.to_owned(), "v".into());
        Change::Put(Entry { key, value, revision: Revision(revision), lease: None })
    }

    #[test]
    fn who_is_too_far_behind_is_told_so() {
        let mut table = Table::default();
        table.apply((1..=RECENT_MAX as u64 + 1).map(|revision| put("/a", revision)));
        assert_eq!(table.since("/a", Revision(0)), None);
        assert_eq!(table.since("/a", Revision(1)).unwrap().len(), RECENT_MAX);
        assert_eq!(table.since("/b", Revision(1)), Some(vec![]));
    }

    #[test]
    fn a_listing_ends_with_its_prefix() {
        let mut table = Table::default();
        table.apply([put("/a/1", 1), put("/a", 2), put("/b", 3), put("/a/2", 4)]);
        let keys: Vec<_> = table.below("/a/").map(|entry| entry.key.as_str()).collect();
        assert_eq!(keys, ["/a/1", "/a/2"]);
    }
}
