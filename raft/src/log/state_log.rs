//! One shard's state records: hard states, term tables and snapshot pointers of its groups.
//!
//! All live records are in memory. When the log has grown, they are written again and the rest is trimmed.
//! The engine's compaction is not used, because it would also rewrite the entries that share its segments.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use thalweg::detail::WriteResult;
use thalweg::{LeaderEpoch, Offset, PartitionId, Record, Replica, ReplicaWrite, Ticket};

use crate::Result;
use crate::encoding::decode;
use crate::log::disk::{BATCH_EPOCH, describe, for_each_record};
use crate::log::fencing::Probe;
use crate::log::records::{FRAMING_BYTES, Key, Kind, state_record};
use crate::wait::wait;

/// A checkpoint is due when this many times the live bytes were written since the last.
const GROWTH_MAX: u64 = 4;
/// A state log of this size is quick to replay, and needs no checkpoint.
const SMALL_BYTES: u64 = 1 << 20;

/// One group's part of a write.
pub(super) struct Part {
    pub partition: PartitionId,
    pub write: ReplicaWrite,
    pub records: Vec<(Kind, Bytes)>,
}

impl Part {
    fn bytes(&self) -> u64 {
        self.write.encoded_len_max() + self.records.iter().map(|(_, value)| cost(value)).sum::<u64>()
    }
}

pub(super) fn cost(value: &Bytes) -> u64 {
    value.len() as u64 + FRAMING_BYTES
}

pub(super) struct StateLog {
    replica: Replica,
    /// Each opening takes a new one, which fences the writes of earlier stores.
    pub epoch: LeaderEpoch,
    version: u64,
    end: u64,
    live: BTreeMap<Key, Bytes>,
    live_bytes: u64,
    /// Since the last checkpoint began.
    written_bytes: u64,
    /// The last write of a checkpoint, and the offset of its first.
    checkpoint: Option<(Ticket<WriteResult>, u64)>,
    /// The most bytes of one write.
    limit: u64,
}

impl StateLog {
    /// Reads the records of the partitions in `groups`.
    pub(super) fn open(replica: Replica, groups: &BTreeSet<PartitionId>, limit: u64) -> Result<StateLog> {
        // Writes that an earlier store still has queued end before this one, and its later ones are refused.
        let epoch = LeaderEpoch(describe(&replica)?.epoch.0.saturating_add(1));
        wait(replica.write(epoch).set_high_watermark(Offset(u64::MAX)).submit())?;
        let info = describe(&replica)?;
        let (version, end, live) = (info.version, info.log_end.0, BTreeMap::new());
        let mut log = StateLog {
            replica,
            epoch,
            version,
            end,
            live,
            live_bytes: 0,
            written_bytes: 0,
            checkpoint: None,
            limit,
        };
        for_each_record(&log.replica.clone(), info.log_start.0..end, u64::MAX, |_, key, value| {
            let key: Key = decode("the key of a state record", key)?;
            log.remember(key, Bytes::copy_from_slice(value));
            Ok(true)
        })?;
        let removed: BTreeSet<_> =
            log.live.keys().map(|(id, _)| *id).filter(|id| !groups.contains(id)).collect();
        removed.into_iter().for_each(|partition| log.forget(partition));
        Ok(log)
    }

    pub(super) fn probe(&self) -> Probe {
        Probe::send(&self.replica, self.epoch, self.version)
    }

    pub(super) fn get(&self, partition: PartitionId, kind: Kind) -> Option<&Bytes> {
        self.live.get(&(partition, kind))
    }

    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = &Bytes> {
        self.live.iter().filter(move |(key, _)| key.1 == kind).map(|(_, value)| value)
    }

    /// Leaves a removed group out of the next checkpoint.
    pub(super) fn forget(&mut self, partition: PartitionId) {
        let records =
            self.live.extract_if((partition, Kind::HardState)..=(partition, Kind::Identity), |_, _| true);
        self.live_bytes -= records.map(|(_, value)| cost(&value)).sum::<u64>();
    }

    fn remember(&mut self, key: Key, value: Bytes) {
        (self.live_bytes, self.written_bytes) =
            (self.live_bytes + cost(&value), self.written_bytes + cost(&value));
        self.live_bytes -= self.live.insert(key, value).as_ref().map_or(0, cost);
    }

    /// Submits the parts in order, in as few atomic writes as they fit in.
    pub(super) fn submit(&mut self, parts: Vec<Part>, tickets: &mut Vec<Ticket<WriteResult>>) {
        self.submit_freeing(parts, tickets);
        self.maintain();
    }

    /// The same without a checkpoint. A full disk would refuse that, and with it all later writes.
    pub(super) fn submit_freeing(&mut self, parts: Vec<Part>, tickets: &mut Vec<Ticket<WriteResult>>) {
        let (mut writes, mut records, mut bytes, mut last) = (Vec::new(), Vec::new(), 0, None);
        for part in parts {
            if last.is_some_and(|last| last == part.partition || bytes + part.bytes() > self.limit) {
                tickets.push(self.send(std::mem::take(&mut writes), std::mem::take(&mut records)));
                bytes = 0;
            }
            (bytes, last) = (bytes + part.bytes(), Some(part.partition));
            for (kind, value) in part.records {
                self.remember((part.partition, kind), value.clone());
                records.push(state_record((part.partition, kind), value));
            }
            writes.push(part.write);
        }
        tickets.push(self.send(writes, records));
    }

    /// Each write expects the one before it, so that no record is stored after one that was refused.
    fn send(&mut self, mut writes: Vec<ReplicaWrite>, records: Vec<Record>) -> Ticket<WriteResult> {
        if !records.is_empty() {
            let (write, at) = (self.replica.write(self.epoch).if_version(self.version), Offset(self.end));
            (self.end, self.version) = (self.end + records.len() as u64, self.version + 1);
            writes.push(write.append_at(at, BATCH_EPOCH, records));
        }
        ReplicaWrite::submit_all(writes)
    }

    /// Starts a checkpoint that is due, or trims the log before one that is durable.
    fn maintain(&mut self) {
        if let Some((ticket, start)) = self.checkpoint.take_if(|(ticket, _)| ticket.is_ready())
            && wait(ticket).is_ok()
        {
            // If it is refused, the next checkpoint's trim covers it.
            drop(self.replica.partition().trim(Offset(start)));
        }
        let due_bytes = (GROWTH_MAX * self.live_bytes).max(self.limit.min(SMALL_BYTES));
        if self.checkpoint.is_some() || self.written_bytes < due_bytes {
            return;
        }
        let (start, mut records, mut bytes) = (self.end, Vec::new(), 0);
        for (key, value) in self.live.clone() {
            if bytes + cost(&value) > self.limit {
                drop(self.send(Vec::new(), std::mem::take(&mut records)));
                bytes = 0;
            }
            bytes += cost(&value);
            records.push(state_record(key, value));
        }
        (self.checkpoint, self.written_bytes) = (Some((self.send(Vec::new(), records), start)), 0);
    }
}
