//! Buffer memory on huge pages, so that an I/O request reaches the device in few contiguous pieces.
//!
//! On ordinary pages a request of 1 MiB has 256 scattered pieces, and a hypervisor handles each of them. On
//! virtio, such a request took about five times as long as one from a huge page.

use std::ptr::NonNull;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use rustix::mm::{Advice, madvise};

use crate::lazy_map::{HUGE_PAGE_BYTES as PAGE_BYTES, LazyMap};

/// The unit of allocation, a *leaf*. A page has 64 leaves, so that one `u64` is its bitmap.
const LEAF_BYTES: usize = PAGE_BYTES / u64::BITS as usize;
/// The most huge pages: 128 MiB, enough for 25 lagging readers.
const PAGES: usize = 64;
/// The idle pages that stay resident, however many others are in use. Faulting a page in again takes 0.1 ms,
/// or 4 ms if the kernel has returned it to a hypervisor.
const PAGES_KEPT: u32 = 8;

/// An allocator of buffers (*parts*) from huge pages.
pub(crate) struct Arena {
    /// Never borrowed as a whole, because each part belongs exclusively to the caller that took it.
    map: LazyMap,
    start: NonNull<u8>,
    /// For each page, a bitmap of its allocated leaves.
    taken: [AtomicU64; PAGES],
    /// A bitmap of the pages that are resident but unused. It may be stale: `taken` is authoritative.
    idle: AtomicU64,
    /// The most idle pages to keep: [`PAGES_KEPT`], plus the pages that are [`Reserved`].
    idle_max: AtomicU32,
}

// SAFETY: the memory at `start` is reached only through parts, and no two of them overlap.
unsafe impl Send for Arena {}
// SAFETY: as above, and all other shared state is atomic.
unsafe impl Sync for Arena {}

impl Arena {
    /// The arena of this process. `None` if it could not be mapped.
    pub(crate) fn get() -> Option<&'static Arena> {
        static ARENA: OnceLock<Option<Arena>> = OnceLock::new();
        ARENA.get_or_init(Arena::new).as_ref()
    }

    /// Reserves the address space. Pages become resident only when they are written.
    fn new() -> Option<Arena> {
        let map = LazyMap::reserve((PAGES + 1) * PAGE_BYTES, true).ok()?;
        let lead = map.as_mut_ptr().align_offset(PAGE_BYTES);
        // SAFETY: the map has one extra page, so the first aligned address lies within it.
        let start = NonNull::new(unsafe { map.as_mut_ptr().add(lead) })?;
        let (taken, idle) = ([const { AtomicU64::new(0) }; PAGES], AtomicU64::new(0));
        Some(Arena { map, start, taken, idle, idle_max: AtomicU32::new(PAGES_KEPT) })
    }

    /// Lowers [`PAGES_KEPT`] to the pages that fit `bytes`, but at least one. Call it only once.
    pub(crate) fn keep_at_most(&self, bytes: u64) {
        let pages = (bytes / PAGE_BYTES as u64).clamp(1, PAGES_KEPT.into()) as u32;
        self.idle_max.fetch_sub(PAGES_KEPT - pages, Ordering::Relaxed);
    }

    /// Allocates `len` bytes, which the caller owns until they are [given back](Self::give_back). They still
    /// hold their previous contents. `None` if no page has enough contiguous free leaves.
    pub(crate) fn take(&self, len: usize) -> Option<NonNull<u8>> {
        let leaves = u32::try_from(len.div_ceil(LEAF_BYTES)).ok().filter(|leaves| *leaves <= u64::BITS)?;
        let lead = self.start.addr().get() - self.map.as_mut_ptr().addr();
        for (page, taken) in self.taken.iter().enumerate() {
            self.map.try_grow(lead + (page + 1) * PAGE_BYTES).ok()?;
            let mut now = taken.load(Ordering::Relaxed);
            while let Some(first) = first_run(!now, leaves) {
                let mask = mask(first, leaves);
                // Acquire: the previous owner's accesses happen before ours.
                match taken.compare_exchange_weak(now, now | mask, Ordering::Acquire, Ordering::Relaxed) {
                    Ok(_) => {
                        if now == 0 {
                            self.idle.fetch_and(!(1 << page), Ordering::Relaxed);
                        }
                        let at = page * PAGE_BYTES + first as usize * LEAF_BYTES;
                        // SAFETY: the `leaves` bits from `first` on lie within one word, so the part ends
                        // within the page.
                        return Some(unsafe { self.start.add(at) });
                    }
                    Err(other) => now = other,
                }
            }
        }
        None
    }

    /// Frees the `len` bytes at `part`.
    ///
    /// # Safety
    /// `part` was [taken](Self::take) with this `len`, and is no longer in use.
    pub(crate) unsafe fn give_back(&self, part: NonNull<u8>, len: usize) {
        let at = part.addr().get() - self.start.addr().get();
        let (page, first) = (at / PAGE_BYTES, (at % PAGE_BYTES / LEAF_BYTES) as u32);
        let mask = mask(first, len.div_ceil(LEAF_BYTES) as u32);
        let before = self.taken[page].fetch_and(!mask, Ordering::Release);
        if before == mask {
            self.idle.fetch_or(1 << page, Ordering::Relaxed);
            self.release_surplus();
        }
    }

    /// Releases idle pages above the limit, starting with those that `take` would use last.
    fn release_surplus(&self) {
        let without_last = |idle: u64| {
            (idle.count_ones() > self.idle_max.load(Ordering::Relaxed)).then(|| idle & !(1 << idle.ilog2()))
        };
        while let Ok(idle) = self.idle.try_update(Ordering::Relaxed, Ordering::Relaxed, without_last) {
            self.release(idle.ilog2() as usize);
        }
    }

    /// Returns a page to the kernel, unless another thread has allocated from it meanwhile.
    fn release(&self, page: usize) {
        let taken = &self.taken[page];
        if taken.compare_exchange(0, u64::MAX, Ordering::Acquire, Ordering::Relaxed).is_ok() {
            let at = self.start.as_ptr().wrapping_add(page * PAGE_BYTES);
            // SAFETY: this thread has taken the whole page, so no other reference into it exists. Private
            // memory reads as zeros afterwards.
            let _ = unsafe { madvise(at.cast(), PAGE_BYTES, Advice::LinuxDontNeed) };
            taken.store(0, Ordering::Release);
        }
    }
}

/// Keeps the memory of large buffers resident while it is unused, for work that will need it again. Any
/// thread may use that memory meanwhile. Dropping the reservation returns it to the kernel.
pub struct Reserved {
    arena: Option<&'static Arena>,
    pages: u32,
}

impl Reserved {
    /// Reserves `bytes` more, rounded up to huge pages. At most 128 MiB stay resident, over all callers.
    /// Pages that were never used are not made resident.
    #[must_use]
    pub fn new(bytes: usize) -> Reserved {
        Reserved::within(Arena::get(), bytes)
    }

    fn within(arena: Option<&'static Arena>, bytes: usize) -> Reserved {
        let pages = bytes.div_ceil(PAGE_BYTES).min(PAGES) as u32;
        if let Some(arena) = arena {
            arena.idle_max.fetch_add(pages, Ordering::Relaxed);
        }
        Reserved { arena, pages }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        if let Some(arena) = self.arena {
            arena.idle_max.fetch_sub(self.pages, Ordering::Relaxed);
            arena.release_surplus();
        }
    }
}

/// The position of the first `count` consecutive set bits in `bits`. `count` is at least 1.
fn first_run(bits: u64, count: u32) -> Option<u32> {
    // A bit stays set if it starts a long enough run. Each step halves the length that is left to check.
    let (mut starts, mut left) = (bits, count);
    while left > 1 {
        let step = left / 2;
        starts &= starts >> step;
        left -= step;
    }
    (starts != 0).then(|| starts.trailing_zeros())
}

fn mask(first: u32, count: u32) -> u64 {
    (u64::MAX >> (u64::BITS - count)) << first
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_pages_stay_idle_under_a_memory_limit() {
        for (bytes, pages) in [(0, 1), (5 << 20, 2), (u64::MAX, PAGES_KEPT)] {
            let arena = Arena::new().unwrap();
            arena.keep_at_most(bytes);
            for part in Vec::from_iter((0..10).map(|_| arena.take(PAGE_BYTES).unwrap())) {
                // SAFETY: the part was taken with this length, and is not used.
                unsafe { arena.give_back(part, PAGE_BYTES) };
            }
            assert_eq!(arena.idle.load(Ordering::Relaxed).count_ones(), pages);
        }
    }

    #[test]
    fn a_run_is_found_where_it_first_fits() {
        for (bits, count, want) in [
            (0, 1, None),
            (1, 1, Some(0)),
            (0b1011, 2, Some(0)),
            (0b1110_1100, 3, Some(5)),
            (0b1110_1100, 4, None),
            (u64::MAX, 64, Some(0)),
            (u64::MAX << 1, 64, None),
            (u64::MAX << 1, 63, Some(1)),
            (1 << 63, 1, Some(63)),
        ] {
            assert_eq!(first_run(bits, count), want, "{count} in {bits:b}");
        }
        let slow =
            |bits: u64, count| (0..=64 - count).find(|at| bits >> at & mask(0, count) == mask(0, count));
        let mut bits = 1_u64;
        for _ in 0..10_000 {
            // Smear the random bits, so that most runs are longer than one bit.
            bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let smeared = bits | bits >> 1 | bits >> 7;
            (1..=64).for_each(|count| assert_eq!(first_run(smeared, count), slow(smeared, count)));
        }
    }

    #[test]
    fn parts_are_reused_and_a_page_is_zero_again_when_it_was_given_up() {
        let arena = Arena::new().unwrap();
        let (page, half) = (PAGE_BYTES, PAGE_BYTES / 2);
        assert!(arena.take(page + 1).is_none());
        let all: Vec<_> = (0..PAGES).map(|_| arena.take(page).unwrap()).collect();
        assert!(arena.take(1).is_none());
        assert!(all.iter().all(|part| part.addr().get().is_multiple_of(PAGE_BYTES)));
        // SAFETY: all parts are ours, and each is given back once, with its length.
        unsafe {
            all.iter().for_each(|part| part.write(7));
            all.iter().for_each(|part| arena.give_back(*part, page));
            assert_eq!((arena.take(half), arena.take(half)), (Some(all[0]), Some(all[0].add(half))));
            arena.give_back(all[0].add(half), half);
            arena.give_back(all[0], half);
            let again: Vec<_> = (0..PAGES).map(|_| arena.take(page).unwrap()).collect();
            assert_eq!(again, all);
            assert_eq!((again[0].read(), again[PAGES - 1].read()), (7, 0));
        }
    }

    #[test]
    fn pages_that_come_and_go_are_kept_however_many_others_are_in_use() {
        let arena = Arena::new().unwrap();
        let take = |count| -> Vec<_> { (0..count).map(|_| arena.take(PAGE_BYTES).unwrap()).collect() };
        let (_in_use, passing) = (take(20), take(10));
        // SAFETY: all parts are ours, and each is given back once, with its length.
        unsafe {
            passing.iter().for_each(|part| part.write(7));
            passing.iter().rev().for_each(|part| arena.give_back(*part, PAGE_BYTES));
            let found: Vec<_> = take(10).iter().map(|part| part.read()).collect();
            assert_eq!(found, [7, 7, 7, 7, 7, 7, 7, 7, 0, 0]);
        }
    }

    #[test]
    fn reserved_pages_stay_until_the_reservation_is_dropped() {
        let arena: &Arena = Box::leak(Box::new(Arena::new().unwrap()));
        // Uses twenty pages, and returns how many of them were still resident.
        let use_twenty = || {
            let parts: Vec<_> = (0..20).map(|_| arena.take(PAGE_BYTES).unwrap()).collect();
            // SAFETY: all parts are ours, and each is given back once, with its length.
            unsafe {
                let kept = parts.iter().filter(|part| part.replace(7) == 7).count();
                parts.iter().for_each(|part| arena.give_back(*part, PAGE_BYTES));
                kept
            }
        };
        let [three, five] =
            [2 * PAGE_BYTES + 1, 5 * PAGE_BYTES].map(|len| Reserved::within(Some(arena), len));
        assert_eq!([use_twenty(), use_twenty()], [0, 8 + 3 + 5]);
        drop(five);
        assert_eq!(use_twenty(), 8 + 3);
        drop(three);
        assert_eq!(use_twenty(), 8);
    }

    #[test]
    fn no_two_have_the_same_part() {
        const THREADS: u8 = 4;
        let arena = Arena::new().unwrap();
        std::thread::scope(|scope| {
            for thread in 1..=THREADS {
                let arena = &arena;
                scope.spawn(move || {
                    let mut held = std::collections::VecDeque::new();
                    for turn in 0..4000_usize {
                        let len = (turn * 7919 * usize::from(thread)) % PAGE_BYTES + 1;
                        if let Some(part) = arena.take(len) {
                            // SAFETY: the part is ours, and `len` long.
                            unsafe {
                                part.write(thread);
                                part.add(len - 1).write(thread);
                            }
                            held.push_back((part, len));
                        }
                        // Free parts, so that pages become empty and are released.
                        while held.len() > turn % 29 {
                            let Some((part, len)) = held.pop_front() else { break };
                            // SAFETY: as above; it is given back once, with its length.
                            unsafe {
                                assert_eq!((part.read(), part.add(len - 1).read()), (thread, thread));
                                arena.give_back(part, len);
                            }
                        }
                    }
                });
            }
        });
    }
}
