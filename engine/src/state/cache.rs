//! The tail cache: the newest part of a shard's WAL, in the memory it was written from.
//!
//! A record is copied once, from the caller into a chunk. The kernel writes the group from there, and readers
//! read it there. When no chunk is free, the oldest is evicted. A view keeps its chunk from being reused, so
//! views may pin at most half of the chunks: the writer always finds one, however slow the readers are.
//!
//! A group that no chunk can hold gets a buffer of its own, which is evicted in order like a chunk.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use thalweg_io::{ChunkView, ChunkWriter, Region, View};

use crate::ids::WalPosition;
use crate::planted::{Planted, planted};

const HUGE_PAGE_BYTES: usize = 2 << 20;
/// Pages are faulted in ahead of the writer: as many as it has written, but at most this much.
const AHEAD_BYTES_MAX: usize = 8 << 20;

/// A chunk that is full, or was left when its WAL file ended.
struct RetiredChunk {
    start: WalPosition,
    bytes: ChunkView,
}

/// The chunk being filled.
struct Current {
    start: WalPosition,
    writer: ChunkWriter,
    /// False for the buffer of a large group.
    is_chunk: bool,
}

/// The tail cache of one shard.
pub(crate) struct TailCache {
    region: Arc<Region>,
    kept: VecDeque<RetiredChunk>,
    current: Option<Current>,
    pinned_max: usize,
    /// The region is resident up to this byte. Its chunks are first used in order.
    resident_to: usize,
}

impl TailCache {
    pub(crate) fn new(region: Arc<Region>) -> TailCache {
        let pinned_max = region.chunks() / 2;
        TailCache { region, kept: VecDeque::new(), current: None, pinned_max, resident_to: 0 }
    }

    /// Makes `len` contiguous bytes writable at `position`, evicting the oldest chunks if necessary. Returns
    /// false if every chunk is pinned by a view, or if the buffer for a group that is larger than a chunk
    /// can't be allocated.
    pub(crate) fn reserve(&mut self, position: WalPosition, len: usize) -> bool {
        if self.end() == Some(position)
            && self.current.as_ref().is_some_and(|it| it.writer.remaining() >= len)
        {
            return true;
        }
        self.retire();
        if len > self.region.chunk_bytes() {
            return self.reserve_buffer(position, len);
        }
        loop {
            if let Some(writer) = self.region.take() {
                self.current = Some(Current { start: position, writer, is_chunk: true });
                return true;
            }
            let Some(oldest) = self.kept.pop_front() else { return false };
            oldest.bytes.release();
        }
    }

    /// Large groups' buffers together take at most as much memory as the chunks, unless there is only one.
    #[cold]
    fn reserve_buffer(&mut self, start: WalPosition, len: usize) -> bool {
        let bytes_max = (self.region.chunks() * self.region.chunk_bytes()).saturating_sub(len);
        while self.bytes_in_buffers() > bytes_max {
            self.kept.pop_front();
        }
        let writer = Region::new(len, 1).ok().and_then(|buffer| buffer.take());
        self.current = writer.map(|writer| Current { start, writer, is_chunk: false });
        self.current.is_some()
    }

    fn bytes_in_buffers(&self) -> usize {
        self.kept.iter().filter(|kept| !self.is_in_chunk(&kept.bytes)).map(|kept| kept.bytes.len()).sum()
    }

    fn is_in_chunk(&self, view: &ChunkView) -> bool {
        Arc::ptr_eq(view.chunk().region(), &self.region)
    }

    /// The next page that a growing cache should fault in, if the writer is getting close to it. A huge page
    /// takes the kernel 0.1 ms, and 3 ms where it has to ask a hypervisor.
    pub(crate) fn next_to_fault_in(&mut self) -> Option<Range<usize>> {
        let written = self.current.as_ref().filter(|current| current.is_chunk)?.writer.region_position();
        let start = self.resident_to.max(written.next_multiple_of(HUGE_PAGE_BYTES));
        let end = start.saturating_add(HUGE_PAGE_BYTES).min(self.region.chunks() * self.region.chunk_bytes());
        let is_due = start < end && start < written + written.min(AHEAD_BYTES_MAX);
        self.resident_to = if is_due { end } else { start };
        is_due.then_some(start..end)
    }

    /// Makes the whole region resident.
    pub(crate) fn prefault(&mut self) {
        self.region.prefault();
        self.resident_to = usize::MAX;
    }

    pub(crate) fn is_prefaulted(&self) -> bool {
        self.resident_to == usize::MAX
    }

    pub(crate) fn region(&self) -> &Arc<Region> {
        &self.region
    }

    /// The most bytes one group can take without a buffer of its own.
    pub(crate) fn chunk_bytes(&self) -> usize {
        self.region.chunk_bytes()
    }

    fn retire(&mut self) {
        if let Some(Current { start, writer, .. }) = self.current.take()
            && writer.published() > 0
        {
            self.kept.push_back(RetiredChunk { start, bytes: writer.view() });
        }
    }

    /// The writable bytes after the last published one. Call after `reserve`.
    pub(crate) fn spare(&mut self) -> &mut [u8] {
        match &mut self.current {
            Some(current) => current.writer.spare(),
            None => &mut [],
        }
    }

    /// Publishes the next `len` bytes; returns a view of them for the write.
    pub(crate) fn publish(&mut self, len: usize) -> Option<ChunkView> {
        self.current.as_mut().map(|current| current.writer.publish(len))
    }

    /// The first position that is still cached. All later positions are cached too.
    pub(crate) fn start(&self) -> Option<WalPosition> {
        self.kept.front().map(|kept| kept.start).or(self.current.as_ref().map(|current| current.start))
    }

    /// The position of the next byte to be published. None before `reserve`.
    pub(crate) fn end(&self) -> Option<WalPosition> {
        self.current.as_ref().map(|it| WalPosition(it.start.0 + it.writer.published() as u64))
    }

    fn find(&self, position: WalPosition, len: usize) -> Option<ChunkView> {
        let part = |start: WalPosition, view: &dyn Fn() -> ChunkView, held: usize| {
            let at = usize::try_from(position.0.checked_sub(start.0)?).ok()?;
            (at + len <= held).then(|| view().slice(at..at + len))
        };
        if let Some(current) = &self.current
            && position >= current.start
        {
            return part(current.start, &|| current.writer.view(), current.writer.published());
        }
        let index = self.kept.partition_point(|kept| kept.start <= position).checked_sub(1)?;
        let kept = &self.kept[index];
        part(kept.start, &|| kept.bytes.clone(), kept.bytes.len())
    }

    /// A view of `len` bytes at `position`, for the shard's own use within a turn or a write.
    pub(crate) fn peek(&self, position: WalPosition, len: usize) -> Option<ChunkView> {
        self.find(position, len)
    }

    /// Views of these positions and lengths, up to the first that is not cached, which a reader may keep.
    /// Returns copies instead if too many chunks are pinned already.
    pub(crate) fn lend(
        &self,
        places: impl IntoIterator<Item = (WalPosition, usize)>,
    ) -> impl Iterator<Item = View> {
        let mut held: Option<ChunkView> = None;
        places.into_iter().map_while(move |(position, len)| {
            let view = self.find(position, len)?;
            if held.as_ref().is_none_or(|held| !held.shares_chunk_with(&view)) && self.is_in_chunk(&view) {
                // `pinned` includes the chunk of `view`, even if only the cache held it until now.
                if self.pinned() > self.pinned_max && !planted(Planted::ViewsUnbounded) {
                    return Some(View::copy_of(&view));
                }
                held = Some(view.clone());
            }
            Some(View::Cache(view))
        })
    }

    fn pinned(&self) -> usize {
        let free = self.region.free_chunks();
        let kept_alone = self
            .kept
            .iter()
            .filter(|kept| kept.bytes.holders() == 1 && self.is_in_chunk(&kept.bytes))
            .count();
        let current = usize::from(self.current.as_ref().is_some_and(|current| current.is_chunk));
        self.region.chunks() - free - kept_alone - current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: usize = 4096;

    fn cache(chunks: usize) -> TailCache {
        TailCache::new(Region::new(BLOCK, chunks).unwrap())
    }

    fn write(cache: &mut TailCache, position: u64, byte: u8) {
        assert!(cache.reserve(WalPosition(position), BLOCK));
        cache.spare()[..BLOCK].fill(byte);
        cache.publish(BLOCK).unwrap();
    }

    fn lend(cache: &TailCache, position: u64, len: usize) -> Option<View> {
        cache.lend([(WalPosition(position), len)]).next()
    }

    #[test]
    fn the_newest_bytes_are_found_and_the_oldest_let_go() {
        let mut cache = cache(4);
        for block in 0..6u64 {
            write(&mut cache, block * BLOCK as u64, block as u8);
        }
        assert_eq!(cache.start(), Some(WalPosition(2 * BLOCK as u64)));
        assert!(lend(&cache, BLOCK as u64, 10).is_none());
        let view = lend(&cache, 5 * BLOCK as u64 + 7, 10).unwrap();
        assert!(view.iter().all(|byte| *byte == 5));
    }

    #[test]
    fn readers_that_hold_on_never_stop_the_writer() {
        let mut cache = cache(8);
        let mut held = Vec::new();
        for block in 0..100u64 {
            write(&mut cache, block * BLOCK as u64, block as u8);
            held.push((block as u8, lend(&cache, block * BLOCK as u64, BLOCK).unwrap()));
        }
        for (byte, view) in held {
            assert!(view.iter().all(|found| *found == byte));
        }
    }

    #[test]
    fn of_many_views_those_in_chunks_beyond_half_of_all_are_copies() {
        let mut cache = cache(8);
        (0..8).for_each(|block| write(&mut cache, block * BLOCK as u64, block as u8));
        // Two in each chunk, and one past the last chunk.
        let places = (0..17).map(|half| (WalPosition(half * BLOCK as u64 / 2), 10));
        let views: Vec<_> = cache.lend(places).collect();
        assert!(views.iter().map(|view| view[0]).eq((0..16).map(|half| half / 2)));
        let is_lent = |view| matches!(view, &View::Cache(_));
        // The last chunk is the writer's anyway.
        assert!(views.iter().map(is_lent).eq((0..16).map(|half| !(8..14).contains(&half))));
    }

    #[test]
    fn pages_are_faulted_in_ahead_of_a_writer_once_and_in_proportion() {
        const MIB: usize = 1 << 20;
        let (mut cache, mut position) = (TailCache::new(Region::new(4 * MIB, 3).unwrap()), 0);
        let mut write = |len: usize| {
            assert!(cache.reserve(WalPosition(position), len));
            position += cache.publish(len).unwrap().len() as u64;
            Vec::from_iter(std::iter::from_fn(|| cache.next_to_fault_in()).map(|page| page.start / MIB))
        };
        let faulted = [MIB, MIB / 2, 2 * MIB, 4 * MIB, 4 * MIB, 4 * MIB].map(&mut write);
        assert_eq!(faulted, [vec![], vec![2], vec![4, 6], vec![8, 10], vec![], vec![]]);
    }

    #[test]
    fn large_groups_get_buffers_that_are_bounded_and_evicted_in_order() {
        let mut cache = cache(4);
        write(&mut cache, 0, 1);
        for (at, blocks, first) in [(1, 2, 0), (3, 2, 0), (5, 2, 3), (7, 9, 7)] {
            let (position, len) = (at * BLOCK as u64, blocks * BLOCK);
            assert!(cache.reserve(WalPosition(position), len));
            cache.publish(len);
            assert!(matches!(lend(&cache, position, len), Some(View::Cache(_))));
            assert_eq!((cache.start(), cache.pinned()), (Some(WalPosition(first * BLOCK as u64)), 0));
        }
        (16..21).for_each(|block| write(&mut cache, block * BLOCK as u64, 2));
        assert_eq!(cache.bytes_in_buffers(), 0);
    }

    #[test]
    fn a_jump_in_position_starts_a_chunk() {
        let mut cache = cache(4);
        write(&mut cache, 0, 1);
        write(&mut cache, 1 << 30, 2);
        assert_eq!(lend(&cache, 0, 1).unwrap()[0], 1);
        assert_eq!(lend(&cache, 1 << 30, 1).unwrap()[0], 2);
        assert!(lend(&cache, BLOCK as u64, 1).is_none());
    }
}
