//! A group's place in the engine: loads its view, turns changes into writes, and reads entries back.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use thalweg::detail::ReplicaInfo;
use thalweg::internal::{PartitionExt, retry_fetch};
use thalweg::{AppendError, FetchOptions, LeaderEpoch, Log, Offset, PartitionConfig, PartitionId, Replica};
use thalweg_io::mutex::lock;

use crate::encoding::{decode, encode};
use crate::log::records::{FRAMING_BYTES, Kind, entry_record, fields, read_entry};
use crate::log::saving::Saving;
use crate::log::snapshot::Snapshot;
use crate::log::state_log::{Part, cost};
use crate::log::store::Shared;
use crate::log::view::{Removal, View};
use crate::planted::{Planted, planted};
use crate::wait::{block_on, wait};
use crate::{Entry, Error, HardState, Result};

/// Raft's terms are in the entries. The engine's epochs could not go back after a truncation.
pub(super) const BATCH_EPOCH: LeaderEpoch = LeaderEpoch(0);
/// What a write of one entry needs besides its data: a truncation and the hard state.
pub(super) const WRITE_OVERHEAD_BYTES: u64 = 4 * FRAMING_BYTES;
/// Bounds on the bytes of one fetch.
const FETCH_BYTES: (u64, u64) = (16 << 10, 1 << 20);

/// The replica of this name, with the stated `settings`. A new one goes to `shard`.
pub(super) async fn open_or_create(
    log: &Log,
    name: String,
    settings: PartitionConfig,
    shard: Option<usize>,
) -> Result<Replica> {
    let Ok(partition) = log.partition(&name) else {
        return Ok(log.create_replica(&name, settings, shard).await?);
    };
    partition.restate(settings).await?;
    Ok(partition.to_replica().await?)
}

pub(super) fn describe(replica: &Replica) -> Result<ReplicaInfo> {
    Ok(wait(replica.describe()).ok_or(AppendError::Closed)?)
}

/// Visits the offset, key and value of each record in `range` until `visit` returns false. It reads about
/// `bytes_hint` at a time. A missing offset, which a repair of the engine leaves, is an error.
pub(super) fn for_each_record(
    replica: &Replica,
    range: Range<u64>,
    bytes_hint: u64,
    mut visit: impl FnMut(u64, &[u8], &[u8]) -> Result<bool>,
) -> Result<()> {
    let bytes_max = bytes_hint.clamp(FETCH_BYTES.0, FETCH_BYTES.1) as u32;
    let options = FetchOptions { bytes_max, ..FetchOptions::default() };
    let missing =
        |offset| Error::CorruptRecord(format!("{}: offset {offset} is missing", replica.partition().name()));
    let mut next = range.start;
    while next < range.end {
        // A failed read stops the node.
        let fetched = block_on(retry_fetch(|| replica.fetch(Offset(next), options)))?;
        let before = next;
        for record in fetched.batches.iter().flat_map(fields) {
            let (offset, key, value) = record?;
            if offset != next {
                return Err(missing(next));
            }
            next += 1;
            if !visit(offset, key, value)? || next == range.end {
                return Ok(());
            }
        }
        if next == before {
            return Err(missing(next));
        }
    }
    Ok(())
}

pub(super) struct Disk {
    pub replica: Replica,
    pub shared: Arc<Shared>,
    /// The epoch of its shard's state log.
    pub epoch: LeaderEpoch,
    /// The replica's last version that is known to be durable.
    pub durable: Arc<AtomicU64>,
}

impl Disk {
    pub(super) fn partition(&self) -> PartitionId {
        self.replica.partition().id()
    }

    pub(super) fn shard(&self) -> usize {
        self.replica.partition().shard()
    }

    /// Builds a group's view from its state records and the ends of its replica.
    pub(super) fn load(&self, info: &ReplicaInfo) -> Result<View> {
        let record = |kind| lock(&self.shared.state_logs[self.shard()]).get(self.partition(), kind).cloned();
        let mut view = View { version: info.version, end: info.log_end.0, ..View::default() };
        view.metadata = record(Kind::Metadata).unwrap_or_default();
        if let Some(bytes) = record(Kind::HardState) {
            view.hard_state = decode("a hard state", &bytes)?;
        }
        if let Some(bytes) = record(Kind::Terms) {
            view.terms = decode("a term table", &bytes)?;
        }
        if let Some(bytes) = record(Kind::Identity) {
            view.identity.id = decode("a group's identity", &bytes)?;
        }
        let start = info.log_start.0;
        view.first = view.terms.compacted.map_or(start, |last| last.index.saturating_add(1));
        // The table is written before the entries of a save that takes several writes.
        view.dirty.terms = view.terms.is_sorted() && view.terms.truncate(view.end);
        let is_consistent = (start..=view.end).contains(&view.first)
            && view.terms.is_sorted()
            && (view.first == view.end || view.terms.get(view.first).is_some())
            && view.hard_state.commit <= view.last_index();
        if !is_consistent {
            let (name, end) = (self.replica.partition().name(), view.end);
            let reason =
                format!("{name} has entries {start}..{end}, which do not fit its hard state and terms");
            return Err(Error::CorruptRecord(reason));
        }
        if let Some(bytes) = record(Kind::Snapshot) {
            view.snapshot = Some(Snapshot::load(self, decode("a snapshot pointer", &bytes)?)?);
        }
        drop(self.replica.set_high_watermark(Offset(view.committed_end())));
        Ok(view)
    }

    /// Reads entries that are durable, until `take` returns false.
    pub(super) fn read(
        &self,
        range: Range<u64>,
        bytes_max: u64,
        mut take: impl FnMut(Entry) -> bool,
    ) -> Result<()> {
        let bytes_hint = bytes_max.min((range.end - range.start).saturating_mul(FETCH_BYTES.0));
        for_each_record(&self.replica, range, bytes_hint, |index, key, value| {
            Ok(take(read_entry(index, key, value)?))
        })
    }

    /// The writes that store a change which `view` has already. It is one, unless the entries are too many.
    /// After each of them the log is valid, with a prefix of the entries.
    pub(super) fn stage(
        &self,
        view: &mut View,
        mut removal: Option<Removal>,
        mut entries: &[Entry],
    ) -> Vec<Part> {
        let dirty = std::mem::take(&mut view.dirty);
        let pointer = view.snapshot.as_ref().filter(|_| dirty.snapshot).and_then(Snapshot::pointer);
        let mut records: Vec<(Kind, Bytes)> = Vec::new();
        records.extend(dirty.terms.then(|| (Kind::Terms, encode(&view.terms))));
        records.extend(dirty.metadata.then(|| (Kind::Metadata, view.metadata.clone())));
        records.extend(pointer.map(|pointer| (Kind::Snapshot, encode(&pointer))));
        records.extend(dirty.identity.then(|| (Kind::Identity, encode(&view.identity.id))));
        let mut parts = Vec::new();
        loop {
            let mut write = self.replica.write(self.epoch).if_version(view.version);
            view.version += 1;
            write = match removal.take() {
                Some(Removal::Truncate(end)) => write.truncate(Offset(end)),
                Some(Removal::Reset(start)) => write.reset(Offset(start)),
                None => write,
            };
            let mut room = self.shared.entry_bytes_max + FRAMING_BYTES;
            room = room.saturating_sub(records.iter().map(|(_, value)| cost(value)).sum());
            while let Some((entry, rest)) = entries.split_first()
                && let Some(left) = room.checked_sub(entry.size() + FRAMING_BYTES)
            {
                write = write.append_at(Offset(entry.index), BATCH_EPOCH, entry_record(entry));
                (entries, room) = (rest, left);
            }
            let end = view.end - entries.len() as u64;
            if dirty.hard_state {
                // A new log that starts later has committed nothing before its first entry.
                let last = if end == view.first && view.terms.compacted.is_none() { 0 } else { end - 1 };
                let vote = if planted(Planted::VoteLost) { 0 } else { view.hard_state.vote };
                let state = HardState { commit: view.hard_state.commit.min(last), vote, ..view.hard_state };
                records.push((Kind::HardState, encode(&state)));
            }
            let write = write.set_high_watermark(Offset(view.committed_end().min(end)));
            parts.push(Part { partition: self.partition(), write, records: std::mem::take(&mut records) });
            if entries.is_empty() {
                return parts;
            }
        }
    }

    /// Submits staged parts of groups on this shard.
    pub(super) fn submit(&self, parts: Vec<Part>, saving: &mut Saving) {
        lock(&self.shared.state_logs[self.shard()]).submit(parts, &mut saving.tickets);
    }

    pub(super) fn submit_freeing(&self, parts: Vec<Part>, saving: &mut Saving) {
        lock(&self.shared.state_logs[self.shard()]).submit_freeing(parts, &mut saving.tickets);
    }
}
