//! The sizes that sealing and rewriting aim for. They follow from the settings, so a small log stays small.

use crate::config::memory::{Memory, shard_count};
use crate::config::{Config, SegmentConfig};

/// A smaller pack would be mostly index and padding.
const PACK_BYTES_MIN: u64 = 32 << 10;

/// The sizes that one shard's maintenance derives from the settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sizes {
    pub config: SegmentConfig,
    pub wal_file_bytes: u64,
    /// The most WAL files that are sealed together.
    pub seal_files: usize,
    /// A rewrite makes no larger segment than sealing does, so that one reserve suffices for any segment.
    pub segment_bytes_max: u64,
    /// Smaller segments are merged.
    pub small_bytes: u64,
    /// Compacted partitions share rewritten segments, *packs*, of up to this size. Compacting one of them
    /// copies the others.
    pub pack_bytes: u64,
    /// The most keys that one compaction remembers.
    pub keys_max: usize,
}

impl Sizes {
    /// For WAL files of `wal_file_bytes`, in a ring of up to `wal_files_max`.
    pub(crate) fn new(config: &Config, wal_file_bytes: u64, wal_files_max: usize) -> Sizes {
        // The files that are sealed together must fit into the tail cache beside the active file, and the
        // ring must have room to fill as many again during the seal.
        let cached = (config.cache.bytes / wal_file_bytes).saturating_sub(1);
        let followed = wal_files_max.saturating_sub(1) as u64 / 2;
        let seal_files = u64::from(config.segment.seal_files_max).min(cached).min(followed).max(1);
        let small_bytes = config.segment.dedicated_bytes_min.min(wal_file_bytes / 4);
        Sizes {
            config: config.segment.clone(),
            wal_file_bytes,
            seal_files: seal_files as usize,
            segment_bytes_max: seal_files * wal_file_bytes,
            small_bytes,
            pack_bytes: (small_bytes / 16).max(PACK_BYTES_MIN),
            keys_max: Memory::limit().keys_max(shard_count(config)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_files_wait_than_are_cached_and_than_leave_room_to_write() {
        let files = |setting, cache_files: u64, wal_files_max| {
            let mut config = Config::default();
            config.segment.seal_files_max = setting;
            config.cache.bytes = cache_files << 20;
            Sizes::new(&config, 1 << 20, wal_files_max).seal_files
        };
        assert_eq!(files(3, 4, 64), 3);
        assert_eq!(files(16, 4, 64), 3);
        assert_eq!(files(2, 4, 64), 2);
        assert_eq!(files(3, 1, 64), 1);
        assert_eq!(files(3, 4, 3), 1);
        assert_eq!(files(3, 4, 6), 2);
        // The ring must hold the full files, the active file, and as many spare files as full ones.
        for wal_files_max in 3..64 {
            let waiting = files(16, 100, wal_files_max);
            assert!(waiting == 1 || 2 * waiting < wal_files_max);
        }
    }
}
