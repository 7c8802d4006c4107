//! Counting heap allocations, to show that an append makes none.
//!
//! To count allocations, a program installs [`Counted`] as its global allocator. That is the system allocator
//! plus one relaxed load per call while counting is off.

use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

static ON: AtomicBool = AtomicBool::new(false);
static COUNT: AtomicU64 = AtomicU64::new(0);

/// The system's allocator, counted while [`start`] is in force.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counted;

fn note() {
    if ON.load(Ordering::Relaxed) {
        COUNT.fetch_add(1, Ordering::Relaxed);
    }
}

// SAFETY: every call is forwarded to the system allocator. Counting does not touch the allocated memory, and
// does not allocate.
unsafe impl GlobalAlloc for Counted {
    /// # Safety
    /// As for [`GlobalAlloc::alloc`].
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note();
        // SAFETY: as promised by the caller.
        unsafe { System.alloc(layout) }
    }

    /// # Safety
    /// As for [`GlobalAlloc::alloc_zeroed`].
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note();
        // SAFETY: as promised by the caller.
        unsafe { System.alloc_zeroed(layout) }
    }

    /// # Safety
    /// As for [`GlobalAlloc::realloc`].
    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        note();
        // SAFETY: as promised by the caller.
        unsafe { System.realloc(ptr, layout, new_size) }
    }

    /// # Safety
    /// As for [`GlobalAlloc::dealloc`].
    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: as promised by the caller.
        unsafe { System.dealloc(ptr, layout) }
    }
}

/// Counts the allocations of all threads of the process, until it is dropped.
#[derive(Debug)]
pub struct Counting(());

/// Starts to count; one count at a time. `None` unless the allocator is [`Counted`].
#[must_use]
pub fn start() -> Option<Counting> {
    COUNT.store(0, Ordering::Relaxed);
    ON.store(true, Ordering::Relaxed);
    let counting = Counting(());
    drop(black_box(Box::new(black_box(0u64))));
    let counted = COUNT.swap(0, Ordering::Relaxed) > 0;
    counted.then_some(counting)
}

impl Counting {
    /// Allocations and reallocations so far.
    #[must_use]
    pub fn count(&self) -> u64 {
        COUNT.load(Ordering::Relaxed)
    }
}

impl Drop for Counting {
    fn drop(&mut self) {
        ON.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_only_while_counting_is_on() {
        assert!(start().is_none(), "this test program has the default allocator");
        let [small, large] = [64, 1 << 16].map(|size| Layout::from_size_align(size, 4096).unwrap());
        for (is_on, want) in [(false, 0), (true, 3), (false, 0)] {
            ON.store(is_on, Ordering::Relaxed);
            // SAFETY: the layouts are not empty, and each block is used within its size and freed once.
            unsafe {
                let grown = Counted.realloc(Counted.alloc_zeroed(small), small, large.size());
                assert_eq!(std::slice::from_raw_parts(grown, 64), [0; 64]);
                Counted.dealloc(grown, large);
                Counted.dealloc(Counted.alloc(small), small);
            }
            assert_eq!(COUNT.swap(0, Ordering::Relaxed), want);
        }
    }
}
