//! The tail cache: the newest part of a shard's WAL, in the memory it was written from.
//!
//! A record is copied once, from the caller into a chunk. The kernel writes the group from there, and readers
//! read it there. When no chunk is free, the oldest is evicted. A view keeps its chunk from being reused, so
//! views may pin at most half of the chunks: the writer always finds one, however slow the readers are.
//!
//! A group that no chunk can hold gets a buffer of its own, which is evicted in order like a chunk.
//!
//! Recovery fills the cache with the groups that it reads. It leaves out their padding, which is most of a
//! WAL of small commits.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use thalweg_io::{BLOCK, ChunkView, ChunkWriter, Region, View};

use crate::ids::WalPosition;
use crate::planted::{Planted, planted};

const HUGE_PAGE_BYTES: usize = 2 << 20;
/// Pages are faulted in ahead of the writer: as many as it has written, but at most this much.
const AHEAD_BYTES_MAX: usize = 8 << 20;
/// Recovered groups start at multiples of this, so that their batches are aligned as in the WAL.
const GROUP_ALIGNMENT: usize = 8;
/// The first recovered groups go to a buffer of this fraction of the cache. A chunk would make a whole huge
/// page resident, however small the log is.
const FIRST_BUFFER_ONE_IN: usize = 128;

/// Maps WAL positions to the bytes of a chunk.
struct Layout {
    /// The position of the chunk's first byte.
    start: WalPosition,
    /// Where bytes of the WAL were left out: the next position that the chunk holds, and its byte there.
    jumps: Vec<(WalPosition, usize)>,
}

impl Layout {
    fn new(start: WalPosition) -> Layout {
        Layout { start, jumps: Vec::new() }
    }

    /// The position after the chunk's first `held` bytes.
    fn end(&self, held: usize) -> WalPosition {
        let (position, at) = self.jumps.last().copied().unwrap_or((self.start, 0));
        WalPosition(position.0 + (held - at) as u64)
    }

    /// Where `len` bytes at `position` are, if they are among the chunk's first `held` bytes.
    fn find(&self, position: WalPosition, len: usize, held: usize) -> Option<Range<usize>> {
        let (before, after) = self.jumps.split_at(self.jumps.partition_point(|(to, _)| *to <= position));
        let (start, from) = before.last().copied().unwrap_or((self.start, 0));
        let at = from + usize::try_from(position.0.checked_sub(start.0)?).ok()?;
        (at + len <= after.first().map_or(held, |(_, next)| *next)).then_some(at..at + len)
    }
}

/// A chunk that is full, or was left when its WAL file ended.
struct RetiredChunk {
    layout: Layout,
    bytes: ChunkView,
}

/// The chunk being filled.
struct Current {
    layout: Layout,
    writer: ChunkWriter,
    /// False for the buffer of a large group, or of the first recovered groups.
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
                self.current = Some(Current { layout: Layout::new(position), writer, is_chunk: true });
                return true;
            }
            let Some(oldest) = self.kept.pop_front() else { return false };
            oldest.bytes.release();
        }
    }

    /// Adds a group that recovery has read, after those before it. A group that no chunk can hold stays on
    /// the disk. Call [`end_recovery`](Self::end_recovery) before the first `reserve`.
    pub(crate) fn add_recovered(&mut self, position: WalPosition, group: &[u8]) {
        let len = group.len().next_multiple_of(GROUP_ALIGNMENT);
        if let Some(Current { layout, writer, .. }) = &mut self.current
            && writer.remaining() >= len
        {
            layout.jumps.push((position, writer.published()));
        } else if !self.reserve_recovered(position, len) {
            return;
        }
        self.spare()[..group.len()].copy_from_slice(group);
        self.publish(len);
    }

    fn reserve_recovered(&mut self, position: WalPosition, len: usize) -> bool {
        let first_bytes = self.region.chunks() * self.chunk_bytes() / FIRST_BUFFER_ONE_IN;
        if self.start().is_none() && len <= first_bytes {
            return self.reserve_buffer(position, first_bytes.next_multiple_of(BLOCK));
        }
        len <= self.chunk_bytes() && self.reserve(position, len)
    }

    /// Lets the writer continue in the last chunk, instead of making another resident. Its next group starts
    /// at a block, in the WAL and in memory.
    pub(crate) fn end_recovery(&mut self) {
        let Some(Current { layout, writer, is_chunk: true }) = &mut self.current else {
            return self.retire();
        };
        let held = writer.published();
        let next = WalPosition(layout.end(held).0.next_multiple_of(BLOCK as u64));
        writer.publish(held.next_multiple_of(BLOCK) - held);
        layout.jumps.push((next, writer.published()));
    }

    /// Large groups' buffers together take at most as much memory as the chunks, unless there is only one.
    #[cold]
    fn reserve_buffer(&mut self, start: WalPosition, len: usize) -> bool {
        let bytes_max = (self.region.chunks() * self.region.chunk_bytes()).saturating_sub(len);
        while self.bytes_in_buffers() > bytes_max {
            self.kept.pop_front();
        }
        let writer = Region::new(len, 1).ok().and_then(|buffer| buffer.take());
        self.current = writer.map(|writer| Current { layout: Layout::new(start), writer, is_chunk: false });
        self.current.is_some()
    }

    fn bytes_in_buffers(&self) -> usize {
        // A compressed group has used all of its buffer, and published only a part.
        let buffers = self.kept.iter().filter(|kept| !self.is_in_chunk(&kept.bytes));
        buffers.map(|kept| kept.bytes.chunk().region().chunk_bytes()).sum()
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
        if let Some(Current { layout, writer, .. }) = self.current.take()
            && writer.published() > 0
        {
            self.kept.push_back(RetiredChunk { layout, bytes: writer.view() });
        }
    }

    /// The writable bytes after the last published one. Call after `reserve`.
    pub(crate) fn spare(&mut self) -> &mut [u8] {
        match &mut self.current {
            Some(current) => current.writer.spare(),
            None => &mut [],
        }
    }

    pub(crate) fn spare_bytes(&self) -> usize {
        self.current.as_ref().map_or(0, |current| current.writer.remaining())
    }

    /// Publishes the next `len` bytes; returns a view of them for the write.
    pub(crate) fn publish(&mut self, len: usize) -> Option<ChunkView> {
        self.current.as_mut().map(|current| current.writer.publish(len))
    }

    /// The first position that is still cached.
    pub(crate) fn start(&self) -> Option<WalPosition> {
        self.kept.front().map(|it| it.layout.start).or(self.current.as_ref().map(|it| it.layout.start))
    }

    /// The position of the next byte to be published. None before `reserve`.
    pub(crate) fn end(&self) -> Option<WalPosition> {
        self.current.as_ref().map(|it| it.layout.end(it.writer.published()))
    }

    fn find(&self, position: WalPosition, len: usize) -> Option<ChunkView> {
        if let Some(Current { layout, writer, .. }) = &self.current
            && position >= layout.start
        {
            return layout.find(position, len, writer.published()).map(|range| writer.view().slice(range));
        }
        let index = self.kept.partition_point(|kept| kept.layout.start <= position).checked_sub(1)?;
        let RetiredChunk { layout, bytes } = &self.kept[index];
        layout.find(position, len, bytes.len()).map(|range| bytes.slice(range))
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
    fn recovered_groups_are_packed_and_the_writer_continues_after_them() {
        let mut cache = TailCache::new(Region::new(4 * BLOCK, 2).unwrap());
        let at = |block: u64| block * BLOCK as u64;
        (0..50).for_each(|block| cache.add_recovered(WalPosition(at(block)), &[block as u8; 100]));
        cache.add_recovered(WalPosition(at(50)), &[50; 5 * BLOCK]);
        cache.add_recovered(WalPosition(at(55)), &[55; 100]);
        cache.end_recovery();
        write(&mut cache, at(56), 56);
        assert_eq!(cache.region().free_chunks(), 1);
        for block in (0..50).chain([55, 56]) {
            assert_eq!(*lend(&cache, at(block) + 8, 92).unwrap(), [block as u8; 92]);
        }
        assert!(lend(&cache, at(7) + 8, 100).is_none() && lend(&cache, at(50), 8).is_none());
        assert_eq!(lend(&cache, at(56), BLOCK).unwrap().as_ptr().addr() % BLOCK, 0);
    }

    #[test]
    fn a_few_recovered_groups_take_no_chunk() {
        let mut cache = cache(4);
        cache.add_recovered(WalPosition(0), &[1; 100]);
        cache.end_recovery();
        assert_eq!(cache.region().free_chunks(), 4);
        write(&mut cache, BLOCK as u64, 2);
        assert_eq!([0, BLOCK as u64].map(|position| lend(&cache, position, 100).unwrap()[99]), [1, 2]);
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
