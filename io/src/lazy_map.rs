//! Anonymous memory that becomes accessible from its start, as it is needed.
//!
//! `mlockall` makes every accessible page resident, whether it is called before or after the map is made. It
//! leaves the inaccessible rest alone.
//!
//! The kernel still counts the whole map against `ulimit -l`, including its inaccessible part.

use std::alloc::{Layout, handle_alloc_error};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::mm::{self, Advice, MapFlags, MprotectFlags, ProtFlags};

pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;

pub(crate) struct LazyMap {
    start: *mut u8,
    len: usize,
    /// The accessible part ends on a boundary of this page size, or the kernel would split a huge page.
    page_bytes: usize,
    accessible: AtomicUsize,
}

// SAFETY: it owns the map, and hands out only a raw pointer.
unsafe impl Send for LazyMap {}
// SAFETY: as above.
unsafe impl Sync for LazyMap {}

impl LazyMap {
    /// Reserves `len` bytes. A trial mapping makes this fail now if the kernel would refuse them later.
    pub(crate) fn new(len: usize, has_huge_pages: bool) -> io::Result<LazyMap> {
        let trial = LazyMap::reserve(len, false)?;
        // SAFETY: the range is the map's.
        let _ = unsafe { mm::munlock(trial.start.cast(), len) };
        trial.try_grow(len)?;
        drop(trial);
        LazyMap::reserve(len, has_huge_pages)
    }

    /// Reserves only address space, none of which is accessible yet.
    pub(crate) fn reserve(len: usize, has_huge_pages: bool) -> io::Result<LazyMap> {
        let (advice, page_bytes) = match has_huge_pages {
            true => (Advice::LinuxHugepage, HUGE_PAGE_BYTES),
            false => (Advice::LinuxNoHugepage, rustix::param::page_size()),
        };
        // SAFETY: the kernel chooses unused addresses, and the advice changes no content.
        unsafe {
            let start = mm::mmap_anonymous(std::ptr::null_mut(), len, ProtFlags::empty(), MapFlags::PRIVATE)?;
            let _ = mm::madvise(start, len, advice);
            Ok(LazyMap { start: start.cast(), len, page_bytes, accessible: AtomicUsize::new(0) })
        }
    }

    /// Gives a forked child zeros instead of a copy, so that the parent's writes do not fault afterwards.
    pub(crate) fn wipe_on_fork(&self) {
        // SAFETY: the range is the map's, and the advice changes no content in this process.
        let _ = unsafe { mm::madvise(self.start.cast(), self.len, Advice::LinuxWipeOnFork) };
    }

    #[inline]
    pub(crate) fn as_mut_ptr(&self) -> *mut u8 {
        self.start
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Makes the first `len` bytes accessible. If they already are, it costs one load.
    pub(crate) fn try_grow(&self, len: usize) -> io::Result<()> {
        assert!(len <= self.len);
        let from = self.accessible.load(Ordering::Acquire);
        if len > from {
            let to = self.len.min(len + self.start.wrapping_add(len).align_offset(self.page_bytes));
            let access = MprotectFlags::READ | MprotectFlags::WRITE;
            // SAFETY: the range is within the map, and no access is taken away.
            unsafe { mm::mprotect(self.start.add(from).cast(), to - from, access) }?;
            self.accessible.fetch_max(to, Ordering::Release);
        }
        Ok(())
    }

    /// Like [`try_grow`](Self::try_grow), but handles a lack of memory as a failed allocation.
    pub(crate) fn grow(&self, len: usize) {
        if self.try_grow(len).is_err() {
            handle_alloc_error(Layout::array::<u8>(len).expect("the map fits the address space"));
        }
    }

    /// Makes `bytes` resident, from Linux 5.14 on.
    pub(crate) fn populate(&self, bytes: Range<usize>) -> io::Result<()> {
        assert!(bytes.start <= bytes.end);
        self.try_grow(bytes.end)?;
        let from = bytes.start - bytes.start % rustix::param::page_size();
        // SAFETY: the range is within the map, and the advice changes no content.
        Ok(unsafe { mm::madvise(self.start.add(from).cast(), bytes.end - from, Advice::LinuxPopulateWrite) }?)
    }
}

impl Drop for LazyMap {
    fn drop(&mut self) {
        // SAFETY: the map's owner keeps it for as long as any pointer into it is used.
        let _ = unsafe { mm::munmap(self.start.cast(), self.len) };
    }
}
