//! The partitions of one shard, in memory.
//!
//! An idle partition costs its entry in the table, its name, and 72 bytes for each of its runs
//! in memory. `docs/internals/memory.md` gives the numbers, and a test checks them.

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use rustc_hash::{FxHashMap, FxHashSet};

use crate::config::StoredSettings;
use crate::ids::{Offset, PartitionId, WalPosition, WalSequence};
use crate::mailbox::hold::RetentionHold;
use crate::mailbox::watermarks::Watermarks;
use crate::record::cut::Expected;
use crate::record::{Size, Spread, TimeRange};
use crate::state::replica::ReplicaState;
use crate::state::runs::Runs;
use crate::state::tail_times::TailTimes;
use crate::wal::group::Placed;

/// A batch that is still in the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TailEntry {
    pub base_offset: Offset,
    pub position: WalPosition,
    pub max_timestamp_ms: i64,
    pub spread: Spread,
    /// Its offsets. A truncation inside a unit leaves fewer than its header has.
    pub span: u32,
    pub len: u32,
    /// The bytes that a reader gets for it. It exceeds `len` exactly if the batch is a compressed unit.
    pub unpacked_len: u32,
}

/// The highest arrival that an unsealed batch has recorded. A [`TailEntry`] has no room for its own.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HighestArrival {
    ms: i64,
    /// Where that batch starts.
    offset: Offset,
}

impl HighestArrival {
    /// Its time, unless `entry` has arrived later.
    pub(crate) fn since(&self, entry: &TailEntry) -> Option<i64> {
        (entry.base_offset <= self.offset).then_some(self.ms)
    }
}

impl TailEntry {
    pub(crate) fn may_overlap(&self, times: TimeRange) -> bool {
        times.may_overlap(self.max_timestamp_ms, self.spread)
    }

    pub(crate) fn is_unit(&self) -> bool {
        self.unpacked_len != self.len
    }

    pub(crate) fn expected(&self) -> Expected {
        Expected { base: self.base_offset, end: self.end_offset(), batches: 1, may_end_later: self.is_unit() }
    }

    pub(crate) fn end_offset(&self) -> Offset {
        self.base_offset.plus(u64::from(self.span))
    }
}

impl From<&Placed> for TailEntry {
    fn from(placed: &Placed) -> TailEntry {
        let Placed { base_offset, position, max_timestamp_ms, spread, span, len, unpacked_len, .. } = *placed;
        TailEntry { base_offset, position, max_timestamp_ms, spread, span, len, unpacked_len }
    }
}

/// The size of `count` consecutive entries of a tail.
#[derive(Clone, Copy, Debug)]
struct TailSum {
    first: WalPosition,
    last: WalPosition,
    count: usize,
    size: Size,
}

/// One partition.
#[derive(Debug)]
pub(crate) struct Partition {
    pub name: Arc<str>,
    pub config: Arc<StoredSettings>,
    /// First offset kept.
    pub log_start: Offset,
    /// Offset after the last record that readers of flushed records may see.
    pub flushed: Offset,
    /// The next offset to give out.
    pub log_end: Offset,
    /// Batches in the WAL, or sealed and still in the tail cache; in offset order.
    pub tail: VecDeque<TailEntry>,
    pub tail_times: TailTimes,
    /// The last sum, so that the next adds only the new batches.
    tail_sum: Cell<Option<TailSum>>,
    /// The last recorded arrival among the batches that have entered the tail, ms, or 0.
    pub arrival_ms: i64,
    pub highest_arrival: HighestArrival,
    pub runs: Runs,
    /// The last WAL file that lists this partition in its own `touched`.
    pub touched: WalSequence,
    /// Offsets below it have been compacted by key.
    pub compacted_to: Offset,
    /// The offset after the last tombstone that compaction has dropped.
    pub tombstones_end: Offset,
    /// See [`clean_end`](Self::clean_end). Unlike `compacted_to`, it rises only once the values are gone.
    clean_to: Offset,
    /// The offsets that other threads read without sending a request to the shard.
    shown: Option<Watermarks>,
    /// The partition's deletion is in flight. It accepts nothing new, and is kept until that is durable.
    pub deleting: bool,
    /// The partition's last records have their offsets, but are not in the tail yet.
    pub is_in_open_group: bool,
    /// Whether a reader that does not wait for the sync has fetched from it lately.
    pub has_early_readers: bool,
    /// Whether an appender is its only writer.
    pub has_appender: bool,
    pub replica: Option<Box<ReplicaState>>,
}

impl Partition {
    pub(crate) fn new(name: Arc<str>, config: Arc<StoredSettings>, log_start: Offset) -> Partition {
        Partition {
            name,
            config,
            log_start,
            flushed: log_start,
            log_end: log_start,
            tail: VecDeque::new(),
            tail_times: TailTimes::default(),
            tail_sum: Cell::new(None),
            arrival_ms: 0,
            highest_arrival: HighestArrival::default(),
            runs: Runs::default(),
            touched: WalSequence(0),
            compacted_to: Offset(0),
            tombstones_end: Offset(0),
            clean_to: Offset(0),
            shown: None,
            deleting: false,
            is_in_open_group: false,
            has_early_readers: false,
            has_appender: false,
            replica: None,
        }
    }

    pub(crate) fn push_tail(&mut self, placed: &Placed) {
        if self.tail.is_empty() {
            self.tail_times = TailTimes::default();
        }
        self.tail_times.add(placed.max_timestamp_ms);
        self.tail.push_back(TailEntry::from(placed));
        // The last one, not the largest, so that a time from a wrong clock does not stay.
        self.arrival_ms = placed.arrival_ms.unwrap_or(self.arrival_ms);
        let highest = self.highest_arrival;
        if highest.ms > 0 && (highest.offset < self.sealed_end() || highest.offset >= placed.base_offset) {
            // Its batch was sealed or truncated.
            self.highest_arrival = HighestArrival::default();
        }
        if let Some(ms) = placed.arrival_ms.filter(|it| *it >= self.highest_arrival.ms) {
            self.highest_arrival = HighestArrival { ms, offset: placed.base_offset };
        }
    }

    /// Offset after the last run.
    pub(crate) fn sealed_end(&self) -> Offset {
        self.runs.last().map_or(self.log_start, |run| run.end_offset.max(self.log_start))
    }

    /// Whether all of a batch is in a segment too, or trimmed. The log start offset may lie inside
    /// a batch, which is then kept whole.
    pub(crate) fn is_sealed(&self, entry: &TailEntry) -> bool {
        entry.end_offset() <= self.sealed_end()
    }

    /// Whether the partition is compacted by key, or was in the past.
    pub(crate) fn is_compacted(&self) -> bool {
        self.config.compact || self.compacted_to > Offset(0)
    }

    /// The offset before which no tombstone has a value left on disk.
    pub(crate) fn clean_end(&self) -> Offset {
        self.clean_to.max(self.log_start)
    }

    /// Raises the [clean end](Self::clean_end). It must also cover the tombstones that tiered storage or an
    /// earlier process has dropped, or no replay could pass their offsets.
    pub(crate) fn note_clean_to(&mut self, end: Offset) {
        self.clean_to = self.clean_to.max(end);
    }

    /// A shared handle through which other threads read the partition's offsets without a request.
    pub(crate) fn extent(&mut self) -> Watermarks {
        let offsets = self.offsets();
        self.shown.get_or_insert_with(|| Watermarks::new(offsets)).clone()
    }

    /// Takes over the watermarks of an earlier state of the same partition.
    pub(crate) fn succeed(&mut self, earlier: &Partition) {
        self.shown.clone_from(&earlier.shown);
        self.show();
    }

    fn offsets(&self) -> [Offset; 4] {
        [self.log_start, self.high_watermark(), self.flushed, self.log_end]
    }

    /// Publishes the offsets to the shared watermarks. Must be called whenever one of them changes.
    pub(crate) fn show(&self) {
        if let Some(shown) = &self.shown {
            shown.show(self.offsets());
        }
    }

    /// Publishes the first readable offset, local or remote. Must be called when it may have changed.
    pub(crate) fn show_first(&self, first: Offset) {
        if let Some(shown) = &self.shown {
            shown.show_first(first);
        }
    }

    pub(crate) fn show_retention_hold(&self, hold: Option<RetentionHold>) {
        if let Some(shown) = &self.shown {
            shown.show_retention_hold(hold);
        }
    }

    /// Asserts the invariants that hold between any two turns.
    pub(crate) fn check(&self) {
        assert!(self.log_start <= self.flushed);
        assert!(self.flushed <= self.log_end);
        debug_assert!(self.runs.windows(2).all(|pair| pair[0].end_offset <= pair[1].base_offset));
    }

    /// Estimates the size of the records from `from` on, assuming that each run has a uniform density.
    pub(crate) fn size_from(&self, from: Offset) -> Size {
        let mut size = self.unsealed_size(from);
        for run in self.runs.iter().rev().take_while(|run| run.end_offset > from) {
            size.bytes += run.bytes - run.bytes_before(from);
            size.unpacked_bytes += run.unpacked_bytes() - run.share_before(run.unpacked_bytes(), from);
        }
        size
    }

    /// The size of the records in segments and in the WAL.
    pub(crate) fn size(&self) -> Size {
        let Size { bytes, unpacked_bytes } = self.unsealed_size(Offset(0));
        Size { bytes: self.runs.bytes() + bytes, unpacked_bytes: self.runs.unpacked_bytes() + unpacked_bytes }
    }

    fn unsealed_size(&self, from: Offset) -> Size {
        let from = from.max(self.sealed_end());
        let entries = self.tail.partition_point(|entry| entry.end_offset() <= from)..self.tail.len();
        let position = |index: usize| self.tail.get(index).map(|entry| entry.position);
        let (Some(first), Some(last)) = (position(entries.start), self.tail.back()) else {
            return Size::default();
        };
        // No position is used twice, so an earlier sum holds while the tail has both of its ends.
        let holds =
            |sum: &TailSum| sum.first == first && position(entries.start + sum.count - 1) == Some(sum.last);
        let (count, mut size) =
            self.tail_sum.get().filter(holds).map(|it| (it.count, it.size)).unwrap_or_default();
        for entry in self.tail.range(entries.start + count..) {
            size.bytes += u64::from(entry.len);
            size.unpacked_bytes += u64::from(entry.unpacked_len);
        }
        self.tail_sum.set(Some(TailSum { first, last: last.position, count: entries.len(), size }));
        size
    }
}

/// All partitions of a shard.
#[derive(Default)]
pub(crate) struct Partitions {
    by_id: FxHashMap<PartitionId, Partition>,
    /// The same ids in order, so that the partitions can be visited in steps.
    ids: BTreeSet<PartitionId>,
    /// The distinct configurations. There are few, so partitions share them.
    configs: FxHashSet<Arc<StoredSettings>>,
    configuring: FxHashMap<PartitionId, Configuring>,
}

/// A partition's changes of settings that are admitted, and not durable yet.
#[derive(Default)]
struct Configuring {
    changes: usize,
    /// The settings after the last of them.
    config: StoredSettings,
}

impl Partitions {
    pub(crate) fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.by_id.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.by_id.get_mut(&id)
    }

    /// The partition, unless it is being deleted.
    pub(crate) fn get_open(&self, id: PartitionId) -> Option<&Partition> {
        self.get(id).filter(|partition| !partition.deleting)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.by_id.iter().map(|(id, partition)| (*id, partition))
    }

    /// The partitions with ids from `first` on, in order.
    pub(crate) fn range(&self, first: PartitionId) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.ids.range(first..).filter_map(|id| Some((*id, self.by_id.get(id)?)))
    }

    /// All partitions, in no particular order.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (PartitionId, &mut Partition)> {
        self.by_id.iter_mut().map(|(id, partition)| (*id, partition))
    }

    /// Whether any partition may be compacted by key.
    pub(crate) fn has_compacted(&self) -> bool {
        self.configs.iter().any(|config| config.compact)
    }

    /// The partitions that are local only because nobody has stated `tiered`, apart from replicas.
    pub(crate) fn undecided(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        let may_exist = self.configs.iter().any(|config| config.is_undecided());
        self.iter().take_while(move |_| may_exist).filter(|(id, partition)| {
            let config = self.config_in_flight(*id).unwrap_or(&partition.config);
            config.is_undecided() && partition.replica.is_none() && !partition.deleting
        })
    }

    /// Whether any partition may have a retention by age, on disk or in tiered storage.
    pub(crate) fn may_expire_by_age(&self) -> bool {
        self.configs.iter().any(|config| config.retention.age_max_ms.is_some() || config.tiered)
    }

    pub(crate) fn remove(&mut self, id: PartitionId) -> Option<Partition> {
        self.ids.remove(&id);
        self.by_id.remove(&id)
    }

    pub(crate) fn insert(
        &mut self,
        id: PartitionId,
        name: Arc<str>,
        config: StoredSettings,
        log_start: Offset,
    ) {
        let config = self.share(config);
        self.ids.insert(id);
        self.by_id.insert(id, Partition::new(name, config, log_start));
    }

    /// The settings that a further change must build on, if an earlier one is in flight.
    pub(crate) fn config_in_flight(&self, id: PartitionId) -> Option<&StoredSettings> {
        self.configuring.get(&id).map(|it| &it.config)
    }

    pub(crate) fn start_configuring(&mut self, id: PartitionId, config: StoredSettings) {
        let configuring = self.configuring.entry(id).or_default();
        configuring.changes += 1;
        configuring.config = config;
    }

    pub(crate) fn end_configuring(&mut self, id: PartitionId) {
        let configuring = self.configuring.get_mut(&id).expect("a durable change was admitted before");
        configuring.changes -= 1;
        if configuring.changes == 0 {
            self.configuring.remove(&id);
        }
    }

    pub(crate) fn configure(&mut self, id: PartitionId, config: StoredSettings) {
        let config = self.share(config);
        if let Some(partition) = self.by_id.get_mut(&id) {
            partition.config = config;
        }
    }

    fn share(&mut self, config: StoredSettings) -> Arc<StoredSettings> {
        if let Some(known) = self.configs.get(&config) {
            return known.clone();
        }
        if self.configs.len() == self.configs.capacity() {
            self.configs.retain(|known| Arc::strong_count(known) > 1);
        }
        let config = Arc::new(config);
        self.configs.insert(config.clone());
        config
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_size_follows_appends_trims_and_truncations(
            steps in prop::collection::vec((0..6u8, 1..1000u32), 1..200),
        ) {
            let mut partition = Partition::new("p".into(), Arc::default(), Offset(0));
            for (index, (step, len)) in steps.into_iter().enumerate() {
                match step {
                    0 => _ = partition.tail.pop_front(),
                    1 => _ = partition.tail.pop_back(),
                    2 | 3 => {
                        let bytes: u64 = partition.tail.iter().map(|entry| u64::from(entry.len)).sum();
                        prop_assert_eq!(partition.size().bytes, bytes);
                    }
                    _ => partition.tail.push_back(TailEntry {
                        base_offset: partition.tail.back().map_or(Offset(0), TailEntry::end_offset),
                        position: WalPosition(index as u64),
                        max_timestamp_ms: 0,
                        spread: Spread::UNKNOWN,
                        span: 1,
                        len,
                        unpacked_len: len,
                    }),
                }
            }
        }
    }
}
