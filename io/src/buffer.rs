//! Owned, aligned buffers for direct I/O.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::slice;

use rustix::mm::{self, MapFlags, ProtFlags};

use crate::arena::Arena;
use crate::backend::BLOCK;
use crate::priority::{STRETCH_BYTES, stretches};

/// Smaller buffers gain nothing by lying on a huge page.
const ARENA_BYTES_MIN: usize = 16 << 10;
/// Larger buffers get a mapping of their own. glibc would keep dozens of them after they are freed.
const HEAP_BYTES_MAX: usize = 3 << 20;

/// A buffer whose address and length are multiples of [`BLOCK`].
pub struct AlignedBuf {
    ptr: NonNull<u8>,
    len: usize,
    /// Bytes allocated, `len` or more.
    capacity: usize,
    /// The arena that the memory came from, or `None` for the global allocator or a mapping.
    arena: Option<&'static Arena>,
}

// SAFETY: the buffer owns its memory and hands out references only through `&self`/`&mut self`.
unsafe impl Send for AlignedBuf {}
// SAFETY: shared access is read-only.
unsafe impl Sync for AlignedBuf {}

impl AlignedBuf {
    /// A buffer to read into, of `len` bytes rounded up to a multiple of [`BLOCK`] (one block at least). It
    /// may still hold the contents of an earlier buffer.
    #[must_use]
    pub fn to_fill(len: usize) -> AlignedBuf {
        let capacity = len.max(1).next_multiple_of(BLOCK);
        let arena = Arena::get().filter(|_| capacity >= ARENA_BYTES_MIN);
        if let Some(ptr) = arena.and_then(|arena| arena.take(capacity)) {
            return AlignedBuf { ptr, len: capacity, capacity, arena };
        }
        let layout = AlignedBuf::layout(capacity);
        let ptr = if capacity > HEAP_BYTES_MAX {
            let (access, flags) =
                (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::POPULATE);
            // SAFETY: the kernel chooses the address, so the mapping replaces nothing.
            let mapped = unsafe { mm::mmap_anonymous(std::ptr::null_mut(), capacity, access, flags) };
            mapped.unwrap_or_default().cast()
        } else {
            // SAFETY: the layout's size is at least one block, so not zero.
            unsafe { alloc_zeroed(layout) }
        };
        let ptr = NonNull::new(ptr).unwrap_or_else(|| handle_alloc_error(layout));
        AlignedBuf { ptr, len: capacity, capacity, arena: None }
    }

    /// At least `len` zeroed bytes, rounded up as by [`to_fill`](Self::to_fill).
    #[must_use]
    pub fn zeroed(len: usize) -> AlignedBuf {
        let mut buf = AlignedBuf::to_fill(len);
        if buf.arena.is_some() {
            buf.fill(0);
        }
        buf
    }

    /// A buffer holding `bytes`, zero-padded to a multiple of [`BLOCK`].
    #[must_use]
    pub fn padded(bytes: &[u8]) -> AlignedBuf {
        let mut buf = AlignedBuf::to_fill(bytes.len());
        let (taken, rest) = buf.split_at_mut(bytes.len());
        taken.chunks_mut(STRETCH_BYTES).zip(stretches(bytes)).for_each(|(to, from)| to.copy_from_slice(from));
        rest.fill(0);
        buf
    }

    /// Sets the length to `len`, within the capacity that the buffer was created with.
    ///
    /// # Panics
    /// If `len` is zero, is not a multiple of [`BLOCK`], or exceeds the capacity.
    pub fn set_len(&mut self, len: usize) {
        assert!(len > 0 && len.is_multiple_of(BLOCK) && len <= self.capacity);
        self.len = len;
    }

    fn layout(len: usize) -> Layout {
        Layout::from_size_align(len, BLOCK).expect("a buffer is smaller than the address space")
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        match self.arena {
            // SAFETY: `ptr` was taken from this arena with this capacity, and has no other owner.
            Some(arena) => unsafe { arena.give_back(self.ptr, self.capacity) },
            None if self.capacity > HEAP_BYTES_MAX => {
                // SAFETY: `ptr` is a mapping of this length, and has no other owner.
                let unmapped = unsafe { mm::munmap(self.ptr.as_ptr().cast(), self.capacity) };
                debug_assert_eq!(unmapped, Ok(()));
            }
            // SAFETY: `ptr` came from `alloc_zeroed` with this very layout and is freed once.
            None => unsafe { dealloc(self.ptr.as_ptr(), AlignedBuf::layout(self.capacity)) },
        }
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: `ptr` owns `len` initialised bytes until drop; an operation in flight owns the
        // whole buffer by value, so the kernel is not writing here.
        unsafe { slice::from_raw_parts(self.ptr.as_ptr(), self.len) }
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` makes the access exclusive.
        unsafe { slice::from_raw_parts_mut(self.ptr.as_ptr(), self.len) }
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuf({} B)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_zeroed_and_whole_blocks() {
        for len in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 3 * BLOCK, 9 * BLOCK, 3 << 20, HEAP_BYTES_MAX + 1] {
            // Reused memory keeps its old contents, so dirty it first.
            AlignedBuf::to_fill(len).fill(7);
            let buf = AlignedBuf::zeroed(len);
            assert_eq!(buf.as_ptr() as usize % BLOCK, 0);
            assert_eq!(buf.len(), len.max(1).next_multiple_of(BLOCK));
            assert!(buf.iter().all(|byte| *byte == 0));
        }
    }
}
