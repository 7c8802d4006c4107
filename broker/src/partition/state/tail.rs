//! The batches of a replica that are not in its table of committed batches yet. A truncation can still remove
//! them.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use thalweg::internal::OpaqueTransaction::Abort;

use crate::batch::{BatchHeader, transaction_part};
use crate::producers::IDLE_MS_MAX;

/// The most batches that `later` holds, in case a load is stuck.
const LATER_BATCHES_MAX: usize = 10_000;

/// A batch that has a producer id.
pub(super) struct TailBatch {
    pub offset: u64,
    pub header: BatchHeader,
    /// Whether it is an abort marker.
    pub is_abort: bool,
    /// When it reached its leader, if it is read or copied rather than new.
    arrived_ms: Option<i64>,
}

impl TailBatch {
    /// When its producer counts as seen. If old batches counted as new, a replica that catches up would fill
    /// the broker with producers that cannot make room. Releases before 0.1.3 stored no arrival, so the time
    /// is never early enough to expire the producer at once.
    pub(super) fn seen_ms(&self, now_ms: i64) -> i64 {
        self.arrived_ms.map_or(now_ms, |it| it.clamp(now_ms - IDLE_MS_MAX / 2, now_ms))
    }
}

/// A batch stores its arrival if that is later than its timestamps.
pub(super) fn arrived_ms(stored: &thalweg::internal::record::BatchHeader) -> i64 {
    stored.base_timestamp_ms.max(stored.max_timestamp_ms)
}

#[derive(Default)]
pub(super) struct Tail {
    /// The offsets whose batches the tail has seen, without a gap. The range starts where the table ends.
    offsets: Range<u64>,
    pub batches: VecDeque<TailBatch>,
    /// Incremented by a truncation or a restart, so that a load discards the batches that it was reading.
    pub generation: u64,
    /// Bytes of all batches since the last snapshot.
    pub unsaved_bytes: u64,
    /// The newest batches that the engine reported after a gap. They join the tail when a load has read the
    /// gap. Without them, a load would never catch up with constant appends.
    later: Option<Box<Tail>>,
}

impl Tail {
    pub(super) fn end(&self) -> u64 {
        self.offsets.end
    }

    /// The header of a producer's last batch.
    pub(super) fn last_of(&self, producer: i64) -> Option<&BatchHeader> {
        self.batches.iter().map(|it| &it.header).rfind(|it| it.producer_id == producer)
    }

    pub(super) fn producers_with_markers(&self) -> BTreeSet<i64> {
        self.batches.iter().filter(|it| it.header.is_control()).map(|it| it.header.producer_id).collect()
    }

    pub(super) fn restart_at(&mut self, offset: u64) {
        *self = Tail { offsets: offset..offset, generation: self.generation + 1, ..Tail::default() };
    }

    /// Adds a batch that the engine is writing, or keeps it in `later` if a gap precedes it.
    pub(super) fn report(&mut self, offsets: Range<u64>, body: &[u8], arrived_ms: Option<i64>) {
        if offsets.start <= self.end() {
            return self.push(offsets, body, arrived_ms);
        }
        let later = self.later.get_or_insert_default();
        if later.end() != offsets.start || later.batches.len() >= LATER_BATCHES_MAX {
            later.restart_at(offsets.start);
        }
        later.push(offsets, body, arrived_ms);
    }

    /// Adds a batch if it continues the tail, and ignores it otherwise.
    pub(super) fn push(&mut self, offsets: Range<u64>, body: &[u8], arrived_ms: Option<i64>) {
        if !offsets.contains(&self.offsets.end) {
            return;
        }
        // Any program can append to the engine's partition, so the body may not be a Kafka batch.
        let span = i32::try_from(offsets.end - offsets.start).unwrap_or(0);
        let fits = |it: &BatchHeader| it.last_offset_delta == span - 1 && (1..=span).contains(&it.count);
        let header = BatchHeader::read(body).ok().filter(|it| it.is_idempotent() && fits(it));
        let is_abort =
            |it: &BatchHeader| it.is_control() && matches!(transaction_part(body), Some(Abort { .. }));
        let batch =
            |header| TailBatch { offset: offsets.start, header, is_abort: is_abort(&header), arrived_ms };
        self.batches.extend(header.map(batch));
        self.unsaved_bytes += body.len() as u64;
        self.offsets.end = offsets.end;
        if let Some(later) = self.later.take_if(|later| later.offsets.start <= offsets.end) {
            self.offsets.end = offsets.end.max(later.end());
            self.batches.extend(later.batches.into_iter().filter(|it| it.offset >= offsets.end));
        }
    }

    /// Moves the end to `offset`, past batches that can't be read.
    pub(super) fn skip_to(&mut self, offset: u64) {
        self.offsets.end = self.offsets.end.max(offset);
    }

    pub(super) fn truncate(&mut self, end: u64) {
        self.offsets.end = end.clamp(self.offsets.start, self.offsets.end);
        self.batches.truncate(self.batches.partition_point(|it| it.offset < end));
        (self.generation, self.later) = (self.generation + 1, None);
    }

    /// Removes the batches that begin before `end`, and passes them to `each`. Returns the tail's new start.
    pub(super) fn drain(&mut self, end: u64, mut each: impl FnMut(&TailBatch)) -> u64 {
        let mut start = end.clamp(self.offsets.start, self.offsets.end);
        while let Some(batch) = self.batches.pop_front_if(|it| it.offset < start) {
            each(&batch);
            start = start.max(batch.offset + u64::from(batch.header.last_offset_delta.unsigned_abs()) + 1);
        }
        self.offsets = start..self.offsets.end.max(start);
        start
    }
}
