//! Limits the freed memory that glibc's allocator keeps resident.
//!
//! glibc maps a large block by itself, and unmaps it when it is freed. It then raises its threshold for
//! "large" to that block's size, up to 32 MiB, and keeps twice as much free memory in each thread's arena.
//! Fixed thresholds prevent that.
//!
//! An arena also shrinks only at its end, so one small block there keeps it at its peak size. As tasks move
//! between threads, a server grows towards the sum of all arenas' peaks. Regular trimming prevents that.
//!
//! Free memory counts against a memory limit, but is in none of the bounds. So a lower limit keeps less.

use crate::arena::Arena;

/// Fixes the thresholds for the whole process, and starts a thread that returns free pages to the kernel. It
/// does neither if the environment tunes the allocator. It is for a program's `main`, not for a library,
/// and must be called only once. `limit_bytes` is the process's memory limit, or `u64::MAX`.
pub fn limit_free_memory(limit_bytes: u64) {
    if let Some(arena) = Arena::get() {
        arena.keep_at_most(limit_bytes / 64);
    }
    #[cfg(target_env = "gnu")]
    glibc::limit_free_memory(limit_bytes);
}

#[cfg(target_env = "gnu")]
mod glibc {
    use std::time::Duration;
    use std::{env, thread};

    /// The size from which blocks are mapped by themselves. Without a tight limit, that is above Kafka's
    /// default limits for a batch and for a partition's share of a fetch.
    fn mapped_bytes_min(limit_bytes: u64) -> libc::c_int {
        (limit_bytes / 1024).clamp(128 << 10, 2 << 20) as libc::c_int
    }

    /// Trims are rare, because each locks every arena in turn, and trimmed pages must be faulted in again.
    /// Under a tight limit they come sooner, and have little to do.
    fn trim_interval(limit_bytes: u64) -> Duration {
        Duration::from_secs((limit_bytes / (128 << 20)).clamp(1, 60))
    }

    pub(super) fn limit_free_memory(limit_bytes: u64) {
        let is_tuned = env::var("GLIBC_TUNABLES").is_ok_and(|tunables| tunables.contains("glibc.malloc."))
            || ["MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_"]
                .iter()
                .any(|it| env::var_os(it).is_some());
        if is_tuned {
            return;
        }
        // SAFETY: `mallopt` takes no pointer, and any threshold is valid for the blocks that exist.
        unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, mapped_bytes_min(limit_bytes));
            libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * mapped_bytes_min(limit_bytes));
        }
        // The thread keeps the normal priority, because other threads may wait for an arena lock that it
        // holds. If it cannot start, the program only keeps more memory.
        let _ = thread::Builder::new().name("heap-trim".to_owned()).spawn(move || {
            loop {
                thread::sleep(trim_interval(limit_bytes));
                trim();
            }
        });
    }

    fn trim() {
        // SAFETY: `malloc_trim` is thread-safe, and discards only pages that lie within free blocks.
        unsafe { libc::malloc_trim(0) };
    }

    #[cfg(test)]
    mod tests {
        fn is_resident(address: usize) -> bool {
            let mut state = 0;
            // SAFETY: `mincore` writes one byte for the one page, and does not access that page.
            let result = unsafe { libc::mincore(address as *mut _, 1, &raw mut state) };
            result == 0 && state & 1 == 1
        }

        #[test]
        fn under_a_tight_limit_a_freed_batch_leaves_at_once() {
            if crate::isolation::ran_in_child() {
                return;
            }
            super::super::limit_free_memory(128 << 20);
            let [freed, live] = [(); 2].map(|()| std::hint::black_box(vec![1_u8; 900_000]));
            let page = (freed.as_ptr().addr() + 400_000) & !0xFFFF;
            assert!(is_resident(page));
            drop(freed);
            assert!(!is_resident(page));
            drop(live);
        }

        #[test]
        fn a_trim_releases_the_pages_between_live_blocks() {
            if crate::isolation::ran_in_child() {
                return;
            }
            let blocks = (0..400).map(|number| (number, vec![1_u8; 100 << 10]));
            let (live, freed): (Vec<_>, Vec<_>) = blocks.partition(|(number, _)| number % 10 == 9);
            let pages =
                Vec::from_iter(freed.iter().map(|it| it.1.as_ptr().addr().next_multiple_of(64 << 10)));
            drop(std::hint::black_box(freed));
            super::trim();
            let resident = pages.iter().filter(|page| is_resident(**page)).count();
            assert!(resident < pages.len() / 2, "{resident} of {} are resident", pages.len());
            assert!(live.iter().all(|(_, block)| block.iter().all(|byte| *byte == 1)));
        }
    }
}
