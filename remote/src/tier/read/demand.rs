//! What readers have fetched lately.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use thalweg::detail::FileNumber;
use thalweg::internal::record::TimeRange;
use thalweg::{Offset, PartitionId};
use tokio::time::Instant;

/// A reader is forgotten after one or two such periods without a fetch.
const PERIOD: Duration = Duration::from_secs(15);
/// A period ends early when it has this many entries of one kind.
const ENTRIES_MAX: usize = 64 << 10;
/// An object is read for all its partitions only if at least one partition in this many has a reader.
const SHARED_ONE_IN: u64 = 8;
/// In addition, this many readers must have reached the object, or the object before it.
const SHARED_READERS: usize = 4;

/// The read-ahead of a sequential reader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ahead {
    /// How far the requests have come: the first offset of a run, and bytes of that run.
    pub requested: (Offset, u64),
    /// The first offset of the last run whose index was requested before its records.
    pub indexed: Offset,
    /// How many bytes the requests may be ahead of the reader.
    pub window: u64,
    /// The reader needs no record from this offset on.
    pub until: Offset,
    /// The times of the records that it needs.
    pub times: TimeRange,
}

#[derive(Default)]
struct Period {
    partitions: HashSet<PartitionId>,
    /// The first few partitions that were read in each object.
    objects: HashMap<FileNumber, Vec<PartitionId>>,
    /// Where fetches would continue.
    positions: HashMap<(PartitionId, Offset), Ahead>,
    /// How many of those positions have a read-ahead.
    sequential: usize,
}

pub(super) struct Demand {
    current: Period,
    previous: Period,
    since: Instant,
}

impl Demand {
    pub(super) fn new() -> Demand {
        Demand { current: Period::default(), previous: Period::default(), since: Instant::now() }
    }

    /// Notes that a partition is read in an object.
    pub(super) fn note(&mut self, partition: PartitionId, file: FileNumber) {
        let age = self.since.elapsed();
        if age >= PERIOD || self.current.positions.len().max(self.current.objects.len()) >= ENTRIES_MAX {
            let ended = std::mem::take(&mut self.current);
            (self.previous, self.since) =
                (if age < 2 * PERIOD { ended } else { Period::default() }, Instant::now());
        }
        self.current.partitions.insert(partition);
        let earlier = || self.previous.objects.remove(&file).unwrap_or_default();
        let readers = self.current.objects.entry(file).or_insert_with(earlier);
        if readers.len() < SHARED_READERS && !readers.contains(&partition) {
            readers.push(partition);
        }
    }

    /// An estimate of how many readers share the cache.
    pub(super) fn readers(&self) -> u64 {
        let partitions = self.current.partitions.len().max(self.previous.partitions.len());
        partitions.max(self.current.sequential + self.previous.sequential).max(1) as u64
    }

    /// Whether other readers are likely to want the neighbours of a run, in an object that has `runs` runs.
    pub(super) fn is_shared(&self, file: FileNumber, runs: u32) -> bool {
        let readers = |file| self.current.objects.get(&file).map_or(0, Vec::len);
        // A replay reads objects in order, and its partitions reach the next one at different times.
        let is_next = readers(FileNumber(file.0.wrapping_sub(1))) >= SHARED_READERS;
        runs > 1
            && (is_next || readers(file) >= SHARED_READERS.min(runs as usize))
            && self.readers() * SHARED_ONE_IN >= runs.into()
    }

    /// The read-ahead of the fetch that has ended at `from`, if there was one.
    pub(super) fn take(&mut self, partition: PartitionId, from: Offset) -> Option<Ahead> {
        [&mut self.current, &mut self.previous].into_iter().find_map(|period| {
            let ahead = period.positions.remove(&(partition, from))?;
            period.sequential -= usize::from(ahead.window > 0);
            Some(ahead)
        })
    }

    pub(super) fn remember(&mut self, partition: PartitionId, next: Offset, ahead: Ahead) {
        self.take(partition, next);
        self.current.positions.insert((partition, next), ahead);
        self.current.sequential += usize::from(ahead.window > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_object_is_shared_while_enough_of_its_partitions_are_read_in_it() {
        let (mut demand, file) = (Demand::new(), FileNumber(1));
        (0..20).for_each(|id| demand.note(PartitionId(id), FileNumber(100 + u64::from(id))));
        (0..3).for_each(|id| demand.note(PartitionId(id), file));
        assert!(demand.is_shared(file, 3) && !demand.is_shared(file, 100), "most readers are elsewhere");
        demand.note(PartitionId(3), file);
        assert!(demand.is_shared(file, 160) && !demand.is_shared(file, 161));
        demand.note(PartitionId(4), FileNumber(2));
        assert!(demand.is_shared(FileNumber(2), 160) && !demand.is_shared(FileNumber(3), 160));
        tokio::time::advance(2 * PERIOD).await;
        demand.note(PartitionId(0), file);
        assert!(demand.readers() == 1 && !demand.is_shared(file, 2));
    }
}
