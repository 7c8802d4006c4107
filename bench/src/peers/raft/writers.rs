//! The work that every engine gets: which writer saves to which group, and the entries that come first.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::Result;
use crate::load::Loaded;
use crate::peers::load::{BATCH_RECORDS, Load, WRITERS};
use crate::peers::{About, Subject};

/// The term and the vote of every hard state. Only its commit index changes.
pub(super) const TERM: u64 = 1;
pub(super) const VOTE: u64 = 1;

/// The logs of an engine's Raft groups, which are numbered from 0.
pub(super) trait Logs: Sync {
    /// Stores the group's next entry with a hard state that commits the entry before it, and returns when
    /// both are durable. Several threads may save to one group at once.
    fn save(&self, group: usize, record: &[u8]) -> Result<()>;

    /// Waits for the background work of a load that took `after`.
    fn settle(&self, after: Duration) -> Result<()> {
        let _ = after;
        Ok(())
    }
}

/// Blocking writers on one engine.
pub(super) struct Writers<L> {
    about: About,
    logs: L,
    groups: usize,
    /// Each writer's saves so far. They carry over, because one trial may be too short to reach every group.
    turns: Vec<AtomicUsize>,
}

impl<L: Logs> Writers<L> {
    pub(super) fn new(about: About, logs: L, groups: usize) -> Writers<L> {
        Writers { about, logs, groups, turns: (0..WRITERS).map(|_| AtomicUsize::new(0)).collect() }
    }

    fn save(&self, writers: usize, writer: usize, record: &[u8]) -> Result<()> {
        let turn = self.turns[writer].fetch_add(1, Ordering::Relaxed);
        self.logs.save(group_of(self.groups, writers, writer, turn), record)
    }
}

impl<L: Logs> Subject for Writers<L> {
    fn about(&self) -> About {
        self.about
    }

    fn run(&mut self, load: &Load) -> Result<Loaded> {
        load.on_threads(|writer, records| self.save(load.shape.callers, writer, records[0]))
    }

    fn rest(&self, after: Duration) -> Result<()> {
        self.logs.settle(after)
    }
}

/// The group of a writer's save number `turn`. Writers share a group only if there are too few groups.
fn group_of(groups: usize, writers: usize, writer: usize, turn: usize) -> usize {
    if groups <= writers {
        return writer % groups;
    }
    writer + writers * (turn % (groups - writer).div_ceil(writers))
}

/// The writes that give each new group `entries_each` entries: the group, and the indexes of one batch.
pub(super) fn batches(groups: usize, entries_each: u64) -> impl Iterator<Item = (usize, Range<u64>)> {
    let end = entries_each + 1;
    (1..end).step_by(BATCH_RECORDS).flat_map(move |first| {
        (0..groups).map(move |group| (group, first..end.min(first + BATCH_RECORDS as u64)))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_group_belongs_to_exactly_one_writer() {
        for (groups, writers) in [(1, 1), (100, 1), (100, 64), (1000, 64)] {
            let share = |writer: usize| -> BTreeSet<usize> {
                (0..groups).map(|turn| group_of(groups, writers, writer, turn)).collect()
            };
            let mut all: Vec<usize> = (0..writers).flat_map(share).collect();
            all.sort_unstable();
            assert_eq!(all, Vec::from_iter(0..groups));
        }
    }

    #[test]
    fn all_writers_share_a_single_group() {
        assert!((0..64).all(|writer| group_of(1, 64, writer, 7) == 0));
    }

    #[test]
    fn batches_cover_each_group_without_gaps() {
        assert_eq!(Vec::from_iter(batches(2, 70)), [(0, 1..65), (1, 1..65), (0, 65..71), (1, 65..71)]);
    }
}
