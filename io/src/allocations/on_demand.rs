//! The C library's allocator, with counting functions swapped in only while a benchmark measures.
//!
//! A program has one global allocator, and `thalweg serve` and `thalweg bench` are one program. Rust's
//! default allocator calls `malloc` through a pointer that the dynamic linker fills in. This one does the
//! same through a pointer of its own, so a process that never counts tests no flag and runs no counting code.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::{mem, ptr};

use super::note;

/// The alignment that `malloc` guarantees for a block of at least that size.
const MALLOC_ALIGN: usize = 2 * size_of::<usize>();

/// Declares a module for each C function, with `call` to call it and `count` to choose whether calls count.
macro_rules! switchable {
    ($($name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {$(
        mod $name {
            use super::*;

            // SAFETY: this only names the type; `call` states what a caller promises.
            type Function = unsafe extern "C" fn($($type),*) -> $result;
            static TARGET: AtomicPtr<()> = AtomicPtr::new(libc::$name as *mut ());

            /// # Safety
            /// As for the C function.
            unsafe extern "C" fn counted($($arg: $type),*) -> $result {
                note();
                // SAFETY: as promised by the caller.
                unsafe { libc::$name($($arg),*) }
            }

            pub(super) fn count(on: bool) {
                let target: Function = if on { counted } else { libc::$name };
                TARGET.store(target as *mut (), Ordering::Relaxed);
            }

            /// # Safety
            /// As for the C function.
            #[inline]
            pub(super) unsafe fn call($($arg: $type),*) -> $result {
                // SAFETY: `TARGET` only ever holds a `Function`; the arguments are the caller's promise.
                unsafe { mem::transmute::<*mut (), Function>(TARGET.load(Ordering::Relaxed))($($arg),*) }
            }
        }
    )*
        /// Swaps the counting functions in or out. Blocks come from the same heap either way.
        pub(super) fn count(on: bool) {
            $($name::count(on);)*
        }
    };
}

switchable! {
    malloc(size: usize) -> *mut c_void;
    calloc(count: usize, size: usize) -> *mut c_void;
    realloc(block: *mut c_void, size: usize) -> *mut c_void;
    posix_memalign(block: *mut *mut c_void, align: usize, size: usize) -> c_int;
}

/// The C library's allocator. It counts only between [`start`](super::start) and the end of that count.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct OnDemand;

impl OnDemand {
    /// The allocator, for a `#[global_allocator]` static.
    pub const ALLOCATOR: OnDemand = OnDemand;
}

#[inline]
fn malloc_aligns(align: usize, size: usize) -> bool {
    align <= MALLOC_ALIGN && align <= size
}

// SAFETY: every block comes from the C library with the size and alignment of its layout, and goes back
// to it. Counting does not allocate.
unsafe impl GlobalAlloc for OnDemand {
    /// # Safety
    /// As for [`GlobalAlloc::alloc`].
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if malloc_aligns(layout.align(), layout.size()) {
            // SAFETY: `malloc` takes any size.
            return unsafe { malloc::call(layout.size()) }.cast();
        }
        let (mut block, align) = (ptr::null_mut(), layout.align().max(size_of::<usize>()));
        // SAFETY: `block` is writable, and `align` is a power of two and a multiple of a pointer's size.
        let failed = unsafe { posix_memalign::call(&raw mut block, align, layout.size()) } != 0;
        if failed { ptr::null_mut() } else { block.cast() }
    }

    /// # Safety
    /// As for [`GlobalAlloc::alloc_zeroed`].
    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if malloc_aligns(layout.align(), layout.size()) {
            // SAFETY: `calloc` takes any size.
            return unsafe { calloc::call(1, layout.size()) }.cast();
        }
        // SAFETY: the layout is the caller's promise, and a new block has `layout.size()` writable bytes.
        unsafe {
            let block = self.alloc(layout);
            if !block.is_null() {
                block.write_bytes(0, layout.size());
            }
            block
        }
    }

    /// # Safety
    /// As for [`GlobalAlloc::realloc`].
    #[inline]
    unsafe fn realloc(&self, old: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        if malloc_aligns(layout.align(), new_size) {
            // SAFETY: the caller promises that `old` is a live block of this allocator.
            return unsafe { realloc::call(old.cast(), new_size) }.cast();
        }
        // SAFETY: the caller promises that the new layout is valid and `old` is live with `layout`. The
        // blocks are distinct, and both hold the smaller of the two sizes.
        unsafe {
            let new = self.alloc(Layout::from_size_align_unchecked(new_size, layout.align()));
            if !new.is_null() {
                ptr::copy_nonoverlapping(old, new, layout.size().min(new_size));
                self.dealloc(old, layout);
            }
            new
        }
    }

    /// # Safety
    /// As for [`GlobalAlloc::dealloc`].
    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the caller promises that `block` is a live block of this allocator.
        unsafe { libc::free(block.cast()) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{COUNT, start};
    use super::*;

    /// Makes four allocator calls, and checks alignment and contents.
    fn exercise(align: usize) {
        let [small, large] = [64, 1 << 16].map(|size| Layout::from_size_align(size, align).unwrap());
        // SAFETY: the layouts are not empty, and each block is used within its size and freed once.
        unsafe {
            let (plain, zeroed) = (OnDemand.alloc(small), OnDemand.alloc_zeroed(small));
            assert_eq!(std::slice::from_raw_parts(zeroed, 64), [0; 64]);
            plain.write_bytes(7, 64);
            let grown = OnDemand.realloc(plain, small, large.size());
            assert!(grown.addr().is_multiple_of(align) && zeroed.addr().is_multiple_of(align));
            let shrunk = OnDemand.realloc(grown, large, 64);
            assert_eq!(std::slice::from_raw_parts(shrunk, 64), [7; 64]);
            OnDemand.dealloc(shrunk, small);
            OnDemand.dealloc(zeroed, small);
        }
    }

    #[test]
    fn calls_are_counted_only_on_demand() {
        assert!(start().is_none(), "this test program has the default allocator");
        super::super::ON.store(true, Ordering::Relaxed);
        for (on, want) in [(false, 0), (true, 8), (false, 0)] {
            count(on);
            [8, 4096].into_iter().for_each(exercise);
            assert_eq!(COUNT.swap(0, Ordering::Relaxed), want);
        }
    }
}
