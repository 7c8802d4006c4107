//! Reads ahead of a sequential reader, as far as its window and the end of its read allow.

use std::ops::Range;

use futures_util::future::join_all;
use thalweg::internal::RemoteFrom;
use thalweg::internal::segment::IndexEntry;
use thalweg::{Offset, PartitionId};

use super::{Reader, overlapping};
use crate::tier::manifest::catalog::{Object, Placed};
use crate::tier::manifest::index::Located;
use crate::tier::read::cache::{Index, Need};
use crate::tier::read::demand::Ahead;
use crate::tier::read::ranges::bytes_of;

/// Read-ahead starts at this size, and doubles with each sequential fetch.
const AHEAD_BYTES_MIN: u64 = 2 << 20;
/// All readers together are ahead by at most the cache's size divided by this number.
const AHEAD_ONE_IN: u64 = 4;
/// One reader is ahead by at most this many runs.
const AHEAD_RUNS_MAX: usize = 16;

/// If a read-ahead request fails, the fetch that needs the bytes repeats the request.
const READ_AHEAD: Need<'static> = Need { is_wanted: &|| true, is_limited: true, weight: 1 };

/// Whether a reader needs nothing after this piece.
pub(super) fn ends_read(piece: &[IndexEntry], until: Offset) -> bool {
    piece.last().is_some_and(|entry| entry.end_offset >= until)
}

impl Reader {
    /// Requests what follows a sequential reader's piece, from the piece `first` of its run on. Each piece is
    /// requested once: when readers evict each other's pieces, repeated requests would only evict more.
    pub(super) fn read_ahead(
        &self,
        id: PartitionId,
        (object, part): (&Object, &Placed),
        index: &Index,
        first: usize,
        ahead: &mut Ahead,
    ) {
        // Blocks also contain the runs of partitions that have no reader.
        let is_shared = self.demand().is_shared(part.file, object.live_runs);
        let takers = self.demand().readers().max(if is_shared { object.live_runs.into() } else { 0 });
        ahead.window =
            (2 * ahead.window).max(AHEAD_BYTES_MIN).min(self.0.cache.capacity() / AHEAD_ONE_IN / takers);
        if self.0.cache.limit.is_crowded() {
            return;
        }
        let bytes_in = |pieces: &[Vec<IndexEntry>]| pieces.iter().map(|it| bytes_of(it)).sum::<u64>();
        let (mut offsets, mut left) = (part.run.base_offset..part.run.end_offset, ahead.window);
        let mut unread = bytes_in(&index[..first])..bytes_in(index);
        for _ in 0..=AHEAD_RUNS_MAX {
            // A piece that is far larger than the window would be evicted before its reader came back.
            if self.piece_bytes().min(unread.end) > 2 * ahead.window {
                return;
            }
            let (from, to) = (offsets.start, unread.end.min(unread.start + left));
            let (run, at) = ahead.requested.max((from, unread.start));
            if run == from && at < to {
                ahead.requested = (from, to);
                self.0.runtime.spawn(self.clone().read_pieces(id, from, at..to, *ahead));
            }
            left -= to - unread.start;
            let Some(run) = self.next_run(id, offsets.end, ahead).map(|it| it.placed.run) else { return };
            if left == 0 {
                return self.read_indexes_ahead(id, offsets.end, ahead);
            }
            offsets = offsets.end.max(run.base_offset)..run.end_offset;
            unread = 0..run.bytes;
        }
    }

    /// The first run from `from` on that the reader may need, unless finding it takes a request.
    fn next_run(&self, id: PartitionId, from: Offset, ahead: &Ahead) -> Option<Located> {
        let found = self.0.runs.locate_cached(id, from, ahead.times)?;
        (found.placed.run.base_offset.max(from) < ahead.until).then_some(found)
    }

    /// Requests the indexes of the long runs in a second window, so that their records take one round trip.
    fn read_indexes_ahead(&self, id: PartitionId, mut from: Offset, ahead: &mut Ahead) {
        let mut bytes = 0;
        while bytes < ahead.window {
            let next = self.next_run(id, from, ahead);
            let Some(found) = next.filter(|it| it.placed.run.bytes >= self.piece_bytes()) else { return };
            if ahead.indexed < from {
                ahead.indexed = from;
                let (reader, from) = (self.clone(), RemoteFrom::Offset(from));
                self.0.runtime.spawn(async move { _ = reader.index_around(found, from, READ_AHEAD).await });
            }
            (from, bytes) = (found.placed.run.end_offset, bytes + found.placed.run.bytes);
        }
    }

    /// Brings the pieces into the cache that begin within these of the wanted bytes of the run at `from`. It
    /// leaves a batch that far exceeds the window to its fetch, which has reserved memory for it.
    async fn read_pieces(self, id: PartitionId, from: Offset, bytes: Range<u64>, ahead: Ahead) -> Option<()> {
        let found = self.next_run(id, from, &ahead)?;
        self.demand().note(id, found.placed.file);
        let (part, index) = self.index_around(found, RemoteFrom::Offset(from), READ_AHEAD).await.ok()?;
        let (object, index) = (found.object, overlapping(index, ahead.times));
        let last = index.iter().position(|piece| ends_read(piece, ahead.until));
        let mut before = 0;
        let pieces = index[..last.map_or(index.len(), |at| at + 1)].iter().filter(|piece| {
            let start = before;
            before += bytes_of(piece);
            bytes.contains(&start) && bytes_of(piece) <= 2 * ahead.window
        });
        let mut requests = Vec::from_iter(pieces.map(|piece| self.requests_for(&object, &part.run, piece)));
        requests.retain(|ranges| !self.0.cache.has(part.file, ranges));
        let need = READ_AHEAD.unpacking(&part.run);
        join_all(Vec::from_iter(requests.iter().map(|ranges| self.0.cache.get(part.file, ranges, need))))
            .await;
        Some(())
    }
}
