//! What a replica should hold, and the comparison with what it does.

use std::collections::BTreeMap;

use thalweg::detail::ReplicaInfo;
use thalweg::{Batch, BatchView, FetchError, FetchOptions, Offset, OwnedShard, Record, Replica};

/// Keys of a compacted replica.
const KEYS: u64 = 5;

/// One batch. Its contents follow from `id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Written {
    pub base: u64,
    pub span: u32,
    pub epoch: u32,
    pub id: u64,
    /// Bytes of each record; none for a gap.
    pub len: Option<usize>,
}

impl Written {
    pub(super) fn end(&self) -> u64 {
        self.base + u64::from(self.span)
    }

    fn key(&self, offset: u64) -> u64 {
        (self.id + offset) % KEYS
    }

    fn value(&self, offset: u64) -> Option<Vec<u8>> {
        let mut value = vec![self.id as u8; self.len?.max(16)];
        value[..16].copy_from_slice([self.id.to_le_bytes(), offset.to_le_bytes()].as_flattened());
        Some(value)
    }

    /// None for a gap.
    pub(super) fn batch(&self) -> Option<Batch> {
        let record = |offset| Some(Record::new(self.value(offset)?).with_key(self.key(offset).to_string()));
        (self.base..self.end()).map(record).collect::<Option<_>>().map(Batch::Many)
    }
}

/// One replica after some number of writes.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub start: u64,
    pub end: u64,
    /// By first offset. Trimmed ones stay, for readers that are behind.
    pub batches: BTreeMap<u64, Written>,
}

impl Model {
    pub(super) fn truncate(&mut self, end: u64) {
        self.batches.retain(|_, batch| batch.end() <= end);
        self.end = self.end.min(end);
    }

    pub(super) fn last_epoch(&self) -> u32 {
        self.batches.last_key_value().map_or(0, |(_, batch)| batch.epoch)
    }

    /// Checks a batch that was read. Returns the offsets of its records.
    pub(super) fn check_batch(&self, found: &BatchView) -> Result<Vec<u64>, String> {
        let header = found.header();
        let written = self.batches.get(&header.base_offset.0);
        let written = written.filter(|it| (it.span, it.epoch) == (header.offset_span, header.leader_epoch.0));
        let written = written.ok_or_else(|| format!("{header:?} was not written, or was truncated"))?;
        let check = |record: Result<thalweg::RecordView<'_>, _>| {
            let record = record.map_err(|error| format!("{error}"))?;
            let is_right = record.value() == written.value(record.offset.0).as_deref();
            is_right.then_some(record.offset.0).ok_or_else(|| format!("{written:?} has other contents"))
        };
        found.records().map(check).collect()
    }

    /// Compares a whole replica. Retention and compaction may have removed records below `committed`.
    pub(super) fn check(&self, found: &Found, kind: Maintenance, committed: u64) -> Result<(), String> {
        let Found { info, start, batches } = found;
        let start_max = if kind == Maintenance::Retention { self.start.max(committed) } else { self.start };
        if info.log_end.0 != self.end || !(self.start..=start_max).contains(start) {
            return Err(format!("it spans {start}..{}, not {}..{}", info.log_end, self.start, self.end));
        }
        let mut offsets = Vec::new();
        for batch in batches {
            offsets.extend(self.check_batch(batch)?);
        }
        if !offsets.is_sorted_by(|a, b| a < b) {
            return Err(format!("offsets are repeated or out of order: {offsets:?}"));
        }
        let with_records = self.batches.values().filter(|batch| batch.len.is_some());
        let records = with_records.flat_map(|batch| (batch.base..batch.end()).map(|at| (batch.key(at), at)));
        let records: Vec<_> = records.filter(|(_, offset)| offset >= start).collect();
        let latest: BTreeMap<_, _> = records.iter().copied().filter(|(_, at)| *at < committed).collect();
        for (key, offset) in records {
            let may_go =
                kind == Maintenance::Compaction && latest.get(&key).is_some_and(|last| offset < *last);
            if !may_go && offsets.binary_search(&offset).is_err() {
                return Err(format!("offset {offset} is missing"));
            }
        }
        self.check_epochs(info)
    }

    fn check_epochs(&self, info: &ReplicaInfo) -> Result<(), String> {
        let epoch_at = |offset: u64| {
            info.epochs.iter().rfind(|(_, start)| start.0 <= offset).map_or(0, |(epoch, _)| epoch.0)
        };
        let mut kept = self.batches.values().filter(|batch| batch.base >= info.log_start.0);
        let is_beyond = info.epochs.last().is_some_and(|(_, start)| *start >= info.log_end);
        match kept.find(|batch| epoch_at(batch.base) != batch.epoch) {
            None if !is_beyond => Ok(()),
            wrong => Err(format!("the epochs {:?} do not fit {wrong:?}", info.epochs)),
        }
    }
}

/// What the background does to a replica besides sealing and merging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Maintenance {
    None,
    Retention,
    Compaction,
}

/// A replica as it was read.
pub(super) struct Found {
    pub info: ReplicaInfo,
    /// Where the last attempt to read began: retention may overtake a reader.
    start: u64,
    batches: Vec<BatchView>,
}

/// Reads all of a replica, also above its high watermark.
pub(super) fn read(shard: &mut OwnedShard, replica: &Replica) -> Found {
    let info = shard.block_on(replica.describe()).expect("I1: a replica is gone");
    let (mut start, mut next, mut batches) = (info.log_start.0, info.log_start, Vec::new());
    while next < info.log_end {
        match shard.block_on(replica.fetch(next, FetchOptions::default())) {
            Ok(fetched) => {
                assert!(fetched.next > next, "I1: a fetch from {next} makes no progress");
                next = fetched.next;
                batches.extend(fetched.batches);
            }
            Err(FetchError::BelowLogStart { log_start: Offset(moved), .. }) => {
                (start, next) = (moved, Offset(moved));
                batches.clear();
            }
            Err(error) => panic!("I1: {error}"),
        }
    }
    Found { info, start, batches }
}
