//! Limits the freed memory that glibc's allocator keeps resident.
//!
//! glibc maps a large block by itself, and unmaps it when it is freed. It then raises its threshold for
//! "large" to that block's size, up to 32 MiB, and keeps twice as much free memory in each thread's arena. A
//! server that now and then frees a large buffer therefore grows for hours. Fixed thresholds prevent that.

/// Fixes the thresholds for the whole process, unless the environment tunes the allocator. It is for a
/// program's `main`, not for a library.
pub fn limit_free_memory() {
    #[cfg(target_env = "gnu")]
    {
        /// Above Kafka's default limits for a batch and for a partition's share of a fetch.
        const MAPPED_BYTES_MIN: libc::c_int = 2 << 20;

        let is_tuned = std::env::var("GLIBC_TUNABLES")
            .is_ok_and(|tunables| tunables.contains("glibc.malloc."))
            || ["MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_"]
                .iter()
                .any(|it| std::env::var_os(it).is_some());
        if !is_tuned {
            // SAFETY: `mallopt` takes no pointer, and any threshold is valid for the blocks that exist.
            unsafe {
                libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN);
                libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * MAPPED_BYTES_MIN);
            }
        }
    }
}
