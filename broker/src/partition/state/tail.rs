//! The batches of a replica that are not in its table of committed batches yet. A truncation can still remove
//! them.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use thalweg::OpaqueTransaction::Abort;

use crate::batch::{BatchHeader, transaction_part};

/// The most batches that `later` holds, in case a load is stuck.
const LATER_BATCHES_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Tail {
    /// The offsets whose batches the tail has seen, without a gap. The range starts where the table ends.
    offsets: Range<u64>,
    /// The batches that have a producer id: base offset, header, and whether the batch is an abort marker.
    pub batches: VecDeque<(u64, BatchHeader, bool)>,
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
        self.batches.iter().map(|(_, header, _)| header).rfind(|it| it.producer_id == producer)
    }

    pub(super) fn producers_with_markers(&self) -> BTreeSet<i64> {
        self.batches.iter().filter(|(_, it, _)| it.is_control()).map(|(_, it, _)| it.producer_id).collect()
    }

    pub(super) fn restart_at(&mut self, offset: u64) {
        *self = Tail { offsets: offset..offset, generation: self.generation + 1, ..Tail::default() };
    }

    /// Adds a batch that the engine is writing, or keeps it in `later` if a gap precedes it.
    pub(super) fn report(&mut self, offsets: Range<u64>, body: &[u8]) {
        if offsets.start <= self.end() {
            return self.push(offsets, body);
        }
        let later = self.later.get_or_insert_default();
        if later.end() != offsets.start || later.batches.len() >= LATER_BATCHES_MAX {
            later.restart_at(offsets.start);
        }
        later.push(offsets, body);
    }

    /// Adds a batch if it continues the tail, and ignores it otherwise.
    pub(super) fn push(&mut self, offsets: Range<u64>, body: &[u8]) {
        if !offsets.contains(&self.offsets.end) {
            return;
        }
        // Any program can append to the engine's partition, so the body may not be a Kafka batch.
        let span = i32::try_from(offsets.end - offsets.start).unwrap_or(0);
        let fits = |it: &BatchHeader| it.last_offset_delta == span - 1 && (1..=span).contains(&it.count);
        let header = BatchHeader::read(body).ok().filter(|it| it.is_idempotent() && fits(it));
        let is_abort =
            |it: &BatchHeader| it.is_control() && matches!(transaction_part(body), Some(Abort { .. }));
        self.batches.extend(header.map(|header| (offsets.start, header, is_abort(&header))));
        self.unsaved_bytes += body.len() as u64;
        self.offsets.end = offsets.end;
        if let Some(later) = self.later.take_if(|later| later.offsets.start <= offsets.end) {
            self.offsets.end = offsets.end.max(later.end());
            self.batches.extend(later.batches.into_iter().filter(|(offset, ..)| *offset >= offsets.end));
        }
    }

    /// Moves the end to `offset`, past batches that can't be read.
    pub(super) fn skip_to(&mut self, offset: u64) {
        self.offsets.end = self.offsets.end.max(offset);
    }

    pub(super) fn truncate(&mut self, end: u64) {
        self.offsets.end = end.clamp(self.offsets.start, self.offsets.end);
        self.batches.truncate(self.batches.partition_point(|(offset, ..)| *offset < end));
        (self.generation, self.later) = (self.generation + 1, None);
    }

    /// Removes the batches that begin before `end`, and passes them to `each`. Returns the tail's new start.
    pub(super) fn drain(&mut self, end: u64, mut each: impl FnMut(u64, &BatchHeader, bool)) -> u64 {
        let mut start = end.clamp(self.offsets.start, self.offsets.end);
        while let Some((offset, header, is_abort)) = self.batches.pop_front_if(|(offset, ..)| *offset < start)
        {
            each(offset, &header, is_abort);
            start = start.max(offset + u64::from(header.last_offset_delta.unsigned_abs()) + 1);
        }
        self.offsets = start..self.offsets.end.max(start);
        start
    }
}
