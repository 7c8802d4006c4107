//! Compaction by key: only the last record of each key is kept.
//!
//! Offsets don't change: a compacted batch covers the same offsets as before, with fewer records. Records
//! without a key are kept. Opaque batches are read and rewritten through their format ([`OpaqueRecords`]),
//! and are kept unchanged if no format is configured.
//!
//! Compaction never removes a record for its age, because a reader could not tell that from a superseded one.
//! Retention does so by moving the log start.

use std::cell::Cell;

use rustc_hash::FxHashSet;

use crate::ids::Offset;
use crate::maintain::keys::Keys;
use crate::maintain::marks::Marks;
use crate::maintain::transactions::Transactions;
use crate::planted::{Planted, planted};
use crate::record::{
    AgeRule, BATCH_HEADER_BYTES, BatchHeader, BatchKind, BatchView, OpaqueBatch, OpaqueRecords,
    OpaqueTransaction, Remaining,
};
use crate::segment::ReadError;

/// Knows which records are superseded: by the last offsets of the keys that were scanned last, and by the
/// marks that earlier keys have left.
#[derive(Default)]
pub(super) struct KeyMap {
    last: Keys,
    /// The keys of the batches from this offset on were not scanned.
    end: Option<Offset>,
    superseded: Marks,
}

impl KeyMap {
    pub(super) fn new(keys_max: usize) -> KeyMap {
        KeyMap { last: Keys::new(keys_max), end: None, superseded: Marks::default() }
    }

    /// Records the keys of a batch. Batches must come in offset order. A batch that its format can't decode
    /// supersedes no earlier record, and [`compact_batch`] reports it.
    pub(super) fn note(
        &mut self,
        batch: &BatchView,
        format: Option<&dyn OpaqueRecords>,
    ) -> Result<(), ReadError> {
        if self.end.is_some() {
            return Ok(());
        }
        let BatchHeader { base_offset, offset_span, record_count, .. } = *batch.header();
        if !self.last.admit(base_offset, offset_span, record_count) {
            self.end = Some(batch.base_offset());
            return Ok(());
        }
        for_each_key(batch, format, |key, offset| self.note_key(key, offset))
    }

    /// Marks the records of a batch that the present keys supersede. Returns the memory of all marks.
    pub(super) fn mark(
        &mut self,
        batch: &BatchView,
        format: Option<&dyn OpaqueRecords>,
    ) -> Result<usize, ReadError> {
        for_each_key(batch, format, |key, offset| {
            if !self.is_last(key, offset) {
                self.superseded.insert(offset);
            }
        })?;
        Ok(self.superseded.bytes())
    }

    /// Makes room for the keys from [`end`](Self::end) on, and returns that offset. All batches before it
    /// must have been [marked](Self::mark).
    pub(super) fn forget_keys(&mut self) -> Option<Offset> {
        self.last.clear();
        self.end.take()
    }

    fn note_key(&mut self, key: &[u8], offset: Offset) {
        if !(planted(Planted::CompactionKeepsFirst) && self.last.get(key).is_some()) {
            self.last.insert(key, offset);
        }
    }

    /// The first offset whose keys were not scanned, if the scan stopped early. No record from there on may
    /// be removed: a tombstone there may be needed to delete an earlier value.
    pub(super) fn end(&self) -> Option<Offset> {
        self.end
    }

    /// Leaves the batches from `end` on to a later compaction.
    pub(super) fn stop_at(&mut self, end: Offset) {
        self.end.get_or_insert(end);
    }

    fn is_last(&self, key: &[u8], offset: Offset) -> bool {
        if self.superseded.contains(offset) {
            return false;
        } else if planted(Planted::CompactionKeepsFirst) {
            return self.last.get(key).is_none_or(|first| first >= offset);
        }
        self.last.get(key).is_none_or(|last| last <= offset)
    }
}

/// Visits the keys of a batch with their offsets. An opaque batch has none unless all of it can be decoded.
fn for_each_key(
    batch: &BatchView,
    format: Option<&dyn OpaqueRecords>,
    mut visit: impl FnMut(&[u8], Offset),
) -> Result<(), ReadError> {
    match (batch.header().kind, format) {
        (BatchKind::Records, _) => {
            for record in batch.records() {
                let record = record.map_err(|error| ReadError::new(batch.base_offset().0, error))?;
                if let Some(key) = record.key() {
                    visit(key, record.offset);
                }
            }
        }
        (BatchKind::Opaque, Some(format)) => {
            let (mut bytes, mut keys) = (Vec::new(), Vec::new());
            let visited = format.visit(&opaque(batch), &mut |record| {
                if let Some(key) = record.key {
                    keys.push((bytes.len()..bytes.len() + key.len(), record.offset_delta));
                    bytes.extend_from_slice(key);
                }
            });
            if visited.is_ok() && keys.iter().all(|(_, delta)| *delta < batch.header().offset_span) {
                for (key, delta) in keys {
                    visit(&bytes[key], batch.base_offset().plus(u64::from(delta)));
                }
            }
        }
        _ => {}
    }
    Ok(())
}

fn opaque(batch: &BatchView) -> OpaqueBatch<'_> {
    let BatchHeader { partition, base_offset, .. } = *batch.header();
    OpaqueBatch { partition, base_offset, body: batch.body() }
}

/// The batch's role in a transaction, if it belongs to one.
pub(super) fn transaction_of(
    batch: &BatchView,
    format: Option<&dyn OpaqueRecords>,
) -> Option<OpaqueTransaction> {
    format.filter(|_| batch.header().kind == BatchKind::Opaque)?.transaction(&opaque(batch))
}

/// What remains of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Keep {
    Whole,
    Part(BatchHeader, Vec<u8>),
    Nothing,
    /// The batch stays unchanged, because its format can't decode it. Holds the reason.
    Unread(String),
}

/// The inputs that decide whether compaction keeps a record.
pub(super) struct Rule {
    pub keys: KeyMap,
    pub transactions: Transactions,
    /// The last record always stays, or a reader that goes batch by batch would never reach this offset.
    pub log_end: Offset,
    /// Tombstones older than this are removed if they lie before `seen_to`, ms.
    pub tombstones_before_ms: i64,
    pub seen_to: Offset,
    /// The first batch that could not be decoded. Later tombstones stay, because the values that they delete
    /// may be in that batch, which must still be compacted if it becomes readable.
    pub unread_from: Cell<Offset>,
    /// The offset after the last tombstone that was dropped without being superseded.
    pub tombstones_end: Cell<Offset>,
    /// Tombstones before this offset are removed whatever their age. A gap replaces the log's last batch,
    /// unless that is opaque.
    pub erases_to: Offset,
    /// The first tombstone that was kept.
    pub first_tombstone: Cell<Offset>,
    pub age: AgeRule,
    /// The latest time that it may be now, ms. It decides which stored times are usable.
    pub now_ms: i64,
    /// Whether `seen_to` alone suffices to remove a tombstone that has no usable time.
    pub trusts_seen_to: bool,
}

impl Rule {
    /// The offset at which compaction stops, for a stretch that ends at `end`.
    pub(super) fn end(&self, end: Offset) -> Offset {
        self.keys.end().unwrap_or(end)
    }

    fn note_unread(&self, batch: &BatchView) {
        self.unread_from.set(self.unread_from.get().min(batch.base_offset()));
    }

    /// The time from which a record of this batch ages, if that is known.
    fn since_ms(&self, header: &BatchHeader, timestamp_ms: i64) -> Option<i64> {
        let timestamp_ms =
            if self.age == AgeRule::Timestamp { timestamp_ms } else { header.max_timestamp_ms };
        self.age.known_since_ms(timestamp_ms, header.arrival_ms(), self.now_ms)
    }

    /// Whether a tombstone or marker that lies before `seen_to` is old enough to be removed.
    fn is_old(&self, since_ms: Option<i64>) -> bool {
        since_ms.map_or(self.trusts_seen_to, |it| it < self.tombstones_before_ms)
    }

    /// Whether to drop a whole batch: it was aborted, or it is a transaction marker that is no longer needed.
    fn drops(&self, batch: &BatchView, part: OpaqueTransaction) -> bool {
        let (offset, header) = (batch.base_offset(), batch.header());
        let is_old = self.is_old(self.since_ms(header, header.max_timestamp_ms))
            && offset < self.unread_from.get().min(self.seen_to)
            && batch.end_offset() < self.log_end;
        (self.transactions.is_unused_marker(part) && is_old) || self.transactions.is_aborted(part, offset)
    }

    /// Whether to keep a record. Superseded values and old tombstones are removed.
    fn keeps(
        &self,
        key: Option<&[u8]>,
        offset: Offset,
        since_ms: Option<i64>,
        tombstone: bool,
        kind: BatchKind,
    ) -> bool {
        let is_needed = tombstone && offset >= self.unread_from.get().min(self.seen_to);
        let Some(key) = key else { return true };
        let old = self.is_old(since_ms) && !is_needed;
        let ends_log = offset.plus(1) == self.log_end;
        let of_age = (old || planted(Planted::TombstonesDroppedAtOnce)) && !ends_log;
        let must_stay = ends_log && kind == BatchKind::Opaque;
        let is_erased = offset < self.unread_from.get().min(self.erases_to) && !must_stay;
        let is_last = ends_log || self.keys.is_last(key, offset);
        let is_dropped = tombstone && (of_age || is_erased);
        if is_last && is_dropped {
            self.tombstones_end.set(self.tombstones_end.get().max(offset.plus(1)));
        } else if is_last && tombstone {
            self.first_tombstone.set(self.first_tombstone.get().min(offset));
        }
        is_last && !is_dropped
    }
}

/// Removes the records of a batch that `rule` does not keep.
pub(super) fn compact_batch(
    batch: &BatchView,
    rule: &Rule,
    format: Option<&dyn OpaqueRecords>,
) -> Result<Keep, ReadError> {
    if transaction_of(batch, format).is_some_and(|part| rule.drops(batch, part)) {
        return Ok(Keep::Nothing);
    }
    match (batch.header().kind, format) {
        // Like the last record, the last gap stays, so that a copy of the log learns where the log ends.
        (BatchKind::Records, _) if batch.is_gap() && batch.end_offset() < rule.log_end => Ok(Keep::Nothing),
        (BatchKind::Records, _) => compact_records(batch, rule),
        (BatchKind::Opaque, Some(format)) => {
            Ok(compact_opaque(batch, rule, format).unwrap_or_else(|reason| {
                rule.note_unread(batch);
                Keep::Unread(reason)
            }))
        }
        (BatchKind::Opaque, None) => {
            rule.note_unread(batch);
            Ok(Keep::Whole)
        }
        (BatchKind::Control | BatchKind::Unit(_), _) => Ok(Keep::Whole),
    }
}

/// As [`compact_batch`], for a batch in the caller's format.
///
/// # Errors
/// The reason why the batch must stay unchanged.
fn compact_opaque(batch: &BatchView, rule: &Rule, format: &dyn OpaqueRecords) -> Result<Keep, String> {
    let header = batch.header();
    let mut gone = FxHashSet::default();
    let (mut kept, mut beyond, mut max_timestamp_ms) = (0, None, None);
    format.visit(&opaque(batch), &mut |record| {
        let delta = record.offset_delta;
        let offset = header.base_offset.plus(u64::from(delta));
        let timestamp_ms =
            if record.timestamp_ms < 0 { header.max_timestamp_ms } else { record.timestamp_ms };
        let since_ms = rule.since_ms(header, timestamp_ms);
        if delta >= header.offset_span {
            beyond = Some(offset);
        } else if rule.keeps(record.key, offset, since_ms, record.tombstone, BatchKind::Opaque) {
            kept += 1;
            max_timestamp_ms = max_timestamp_ms.max(Some(timestamp_ms));
        } else {
            gone.insert(delta);
        }
    })?;
    if let Some(offset) = beyond {
        return Err(format!(
            "the batch ends at offset {}, but has a record at offset {offset}",
            header.end_offset()
        ));
    }
    if gone.is_empty() {
        return Ok(Keep::Whole);
    }
    let Some(body) = format.retain(&opaque(batch), &|delta| !gone.contains(&delta))? else {
        let lost = format!("the batch's format dropped all {kept} records that should remain");
        return if kept == 0 { Ok(Keep::Nothing) } else { Err(lost) };
    };
    let mut bytes = vec![0; BATCH_HEADER_BYTES];
    bytes.extend_from_slice(&body);
    let len = u32::try_from(bytes.len())
        .map_err(|_| format!("the compacted batch has an invalid size of {} B", bytes.len()))?;
    let max_timestamp_ms = max_timestamp_ms.unwrap_or(header.max_timestamp_ms);
    let mut header = BatchHeader { len, record_count: kept, max_timestamp_ms, ..*header };
    header.crc = header.seal(&mut bytes);
    Ok(Keep::Part(header, bytes))
}

fn compact_records(batch: &BatchView, rule: &Rule) -> Result<Keep, ReadError> {
    let header = batch.header();
    let mut bytes = vec![0; BATCH_HEADER_BYTES];
    let mut kept = Remaining::NONE;
    let mut rest = batch.body();
    for record in batch.records() {
        let record = record.map_err(|error| ReadError::new(batch.base_offset().0, error))?;
        let (raw, behind) = rest.split_at(record.encoded_len());
        rest = behind;
        let since_ms = rule.since_ms(header, record.timestamp_ms);
        if rule.keeps(record.key(), record.offset, since_ms, record.value().is_none(), BatchKind::Records) {
            bytes.extend_from_slice(raw);
            kept.add(record.timestamp_ms);
        }
    }
    if kept.count == header.record_count {
        return Ok(Keep::Whole);
    }
    if kept.count == 0 && batch.end_offset() < rule.log_end {
        return Ok(Keep::Nothing);
    }
    Ok(Keep::Part(header.reseal(kept, &mut bytes), bytes))
}

#[cfg(test)]
mod tests;
