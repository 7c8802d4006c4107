//! The records of a Fetch response that is being sent. The log still has them, so a slow consumer needs no
//! memory for them.
//!
//! If a read waits for the response's memory, the response drops its unsent records, and keeps their offsets
//! and checksums. It reads them again in pieces, each when the socket has room. If retention, compaction or a
//! new leader has changed them meanwhile, the response cannot be completed, and the consumer fetches again.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use crc32c::{crc32c_append, crc32c_combine};
use thalweg::{FetchOptions, Offset};

use crate::partition::{Isolation, ReadOutcome, ReadReplica};
use crate::transport::fetch_memory::{ALIGNMENT_BYTES, ASSURED_BYTES, FetchPools};
use crate::transport::pieces::Pieces;
use crate::transport::pool::Held;

/// Records are kept for as long as it takes to send them at this rate. A faster consumer causes no second
/// read, and a slower one causes reads at no more than this rate.
const KEPT_BYTES_PER_MS: usize = 20_000;
/// So many of the next bytes are never dropped. Once the socket has taken them, it has room for more.
const NEXT_BYTES: usize = 4 << 10;

/// A position in a partition's batches as they are sent: `skip` bytes after the start of that with `offset`.
#[derive(Clone)]
pub(crate) struct Cursor {
    pub replica: ReadReplica,
    pub offset: Offset,
    pub skip: usize,
}

/// Bytes that have to be read again, and the other fields of the response that follow them.
struct Dropped {
    start: Cursor,
    len: usize,
    checksum: u32,
    fields: Bytes,
}

/// The dropped records are no longer in the log as they were, or their read has failed.
#[derive(Debug, thiserror::Error)]
#[error("the client was reading a response slowly, and its records have changed or cannot be read again")]
pub(crate) struct Changed;

/// What belongs to the pieces of a response. It is empty for a response without reserved records.
#[derive(Default)]
pub(crate) struct Unsent {
    memory: Vec<Held>,
    /// The size of the pieces before any was written.
    len: usize,
    /// Where the pieces have records, in order.
    spans: Vec<(Range<usize>, Cursor)>,
    /// What follows the pieces.
    dropped: VecDeque<Dropped>,
}

impl std::fmt::Debug for Unsent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Unsent").field("memory", &self.memory).finish_non_exhaustive()
    }
}

impl Unsent {
    pub(crate) fn new(pieces: &[Bytes], spans: Vec<(Range<usize>, Cursor)>, memory: Vec<Held>) -> Unsent {
        Unsent { memory, len: pieces.iter().map(Bytes::len).sum(), spans, dropped: VecDeque::new() }
    }

    /// The memory that replaces the records once they are dropped.
    pub(crate) fn dropped_bytes(&self) -> usize {
        self.spans.len() * size_of::<Dropped>()
    }

    pub(crate) fn holds_memory(&self) -> bool {
        !self.memory.is_empty()
    }

    pub(crate) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Resolves when the records, which were read at this time, should be dropped.
    pub(crate) async fn wanted(&self, pools: &FetchPools, read_at: Instant) {
        let skipped = self.spans.first().map_or(0, |(_, cursor)| cursor.skip);
        let kept_ms = (skipped + self.len).div_ceil(KEPT_BYTES_PER_MS);
        tokio::time::sleep_until((read_at + Duration::from_millis(kept_ms as u64)).into()).await;
        pools.wanted(&self.memory).await;
    }

    /// Frees the records and their reservations. Returns a copy of the next bytes to write.
    pub(crate) fn drop_records(&mut self, mut pieces: Pieces) -> Pieces {
        let mut spans = std::mem::take(&mut self.spans);
        let kept_until = self.len - pieces.remaining() + NEXT_BYTES;
        spans.retain(|(range, _)| range.end > kept_until);
        let mut starts = spans.iter().map(|(range, _)| range.start.max(kept_until)).chain([self.len]);
        // A copy shares no buffer with the records.
        let mut copy_fields = |pieces: &mut Pieces| {
            let end = starts.next().unwrap_or(self.len);
            pieces.copy_to_bytes(pieces.remaining() - (self.len - end))
        };
        let (next, mut dropped) = (copy_fields(&mut pieces), VecDeque::with_capacity(spans.len()));
        for (range, cursor) in &spans {
            let kept = kept_until.saturating_sub(range.start);
            let (start, len) = (Cursor { skip: cursor.skip + kept, ..cursor.clone() }, range.len() - kept);
            let checksum = pieces.skip_and_checksum(len);
            dropped.push_back(Dropped { start, len, checksum, fields: copy_fields(&mut pieces) });
        }
        dropped.into_iter().rev().for_each(|it| self.dropped.push_front(it));
        self.memory.clear();
        Pieces::new(vec![next])
    }

    /// Reads the next piece of the dropped records, once all before it is written.
    pub(crate) async fn read_again(&mut self, pools: &FetchPools) -> Result<Pieces, Changed> {
        self.memory.clear();
        let mut next = self.dropped.pop_front().expect("records were dropped");
        let start = next.start.clone();
        let (mut pieces, memory) = next.read(pools).await?;
        let span = (0..pieces.iter().map(Bytes::len).sum(), start);
        if next.len > 0 {
            self.dropped.push_front(next);
        } else if next.checksum == 0 {
            pieces.push(next.fields);
        } else {
            // Earlier pieces may differ too, but a client uses nothing of an incomplete response.
            return Err(Changed);
        }
        *self = Unsent {
            dropped: std::mem::take(&mut self.dropped),
            ..Unsent::new(&pieces, vec![span], vec![memory])
        };
        Ok(Pieces::new(pieces))
    }
}

impl Dropped {
    /// Reads the first batches, and becomes the rest.
    async fn read(&mut self, pools: &FetchPools) -> Result<(Vec<Bytes>, Held), Changed> {
        let Cursor { replica, offset, skip } = &mut self.start;
        // The stored batches have headers of their own.
        let mut bytes_max = (*skip + self.len + ALIGNMENT_BYTES).min(ASSURED_BYTES);
        let (fetched, memory) = loop {
            let memory = pools.reserve(bytes_max, replica.is_cold(*offset)).await;
            let options = FetchOptions { bytes_max: bytes_max as u32, ..FetchOptions::default() };
            match replica.read(*offset, options, Isolation::ReadUncommitted).await {
                Ok(ReadOutcome::TooLarge { bytes, .. }) => bytes_max = bytes,
                Ok(ReadOutcome::Batches(fetched)) if fetched.next > *offset => break (fetched, memory),
                _ => return Err(Changed),
            }
        };
        let (mut pieces, mut checksum) = (Vec::new(), 0);
        for mut piece in
            fetched.batches.iter().filter_map(|it| replica.kafka_batch(it)).flat_map(|it| it.pieces())
        {
            let skipped = piece.len().min(*skip);
            piece.advance(skipped);
            piece.truncate(self.len);
            (*skip, self.len) = (*skip - skipped, self.len - piece.len());
            checksum = crc32c_append(checksum, &piece);
            pieces.push(piece);
        }
        *offset = fetched.next;
        // CRCs are linear, so this leaves the checksum of the rest, which is 0 once nothing is left.
        self.checksum ^= crc32c_combine(checksum, 0, self.len);
        Ok((pieces, memory))
    }
}
