//! The followers for which a leader keeps entries.
//!
//! A follower that is sent a snapshot needs the entries after it. If the leader compacts them meanwhile, the
//! follower needs another snapshot, and so on for as long as the load lasts.

use std::collections::BTreeMap;

use raft::ProgressTracker;

/// The followers that have responded recently.
#[derive(Default)]
pub(super) struct Followers(BTreeMap<u64, Follower>);

#[derive(Default)]
struct Follower {
    silent_ticks: u64,
    /// The index of the snapshot that it is receiving or catching up from.
    snapshot: Option<u64>,
}

impl Followers {
    pub(super) fn responded(&mut self, id: u64) {
        self.0.entry(id).or_default().silent_ticks = 0;
    }

    /// An earlier snapshot may still arrive, so its index stays for as long as the log has the next entry.
    pub(super) fn sent_snapshot(&mut self, id: u64, index: u64, first_index: u64) {
        let snapshot = &mut self.0.entry(id).or_default().snapshot;
        *snapshot = snapshot.filter(|earlier| earlier + 1 >= first_index).or(Some(index));
    }

    /// Forgets the followers that are silent for `timeout_ticks`. A follower does not respond while it
    /// handles a snapshot, so it gets `snapshot_timeout_ticks` until it has reached the index `caught_up`.
    pub(super) fn tick(
        &mut self,
        progress: &ProgressTracker,
        caught_up: u64,
        (timeout_ticks, snapshot_timeout_ticks): (u64, u64),
    ) {
        self.0.retain(|id, follower| {
            let Some(progress) = progress.get(*id) else { return false };
            follower.snapshot.take_if(|index| progress.matched >= caught_up.max(*index));
            follower.silent_ticks += 1;
            follower.silent_ticks <= follower.snapshot.map_or(timeout_ticks, |_| snapshot_timeout_ticks)
        });
    }

    /// Each follower, and the index after which it needs the entries.
    pub(super) fn positions(&self, progress: &ProgressTracker) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().filter_map(move |(id, follower)| {
            Some((*id, progress.get(*id)?.matched.max(follower.snapshot.unwrap_or(0))))
        })
    }
}
