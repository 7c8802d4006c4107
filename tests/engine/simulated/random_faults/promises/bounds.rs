//! I15: files, descriptors, queues and memory stay within the bounds that the settings name.

use std::collections::BTreeMap;

use thalweg::{Batch, Config, Partition, ShardStats};
use thalweg_io::sim::SimDisk;

/// WAL files that a ring may grow to, as documented.
const WAL_FILES_MAX: u64 = 64;
/// Descriptors beside those of the WAL, of open segments and of reads: the manifest's two generations, a
/// file being made and the ones read and written by sealing and by merging.
const DESCRIPTORS_FIXED: u64 = 16;
/// Segments that maintenance may have open, as documented.
const MAINTENANCE_FILES: u32 = 4;
/// A request that leaves less than this of an empty WAL file extends the active file.
const FILE_OVERHEAD_BYTES: u64 = 80 << 10;
/// What an atomic append takes on each of its shards beside its batches.
const ATOMIC_OVERHEAD_BYTES: u64 = 4 << 10;

/// The encoded sizes of the requests that extend a WAL file, by shard, across restarts.
#[derive(Default)]
pub(crate) struct Oversized(BTreeMap<usize, Vec<u64>>);

impl Oversized {
    pub(crate) fn note_append(&mut self, config: &Config, partition: &Partition, batch: &Batch) {
        self.note(config, partition.shard(), batch.encoded_len_max());
    }

    /// An atomic append is one request on each of its shards.
    pub(crate) fn note_atomic(&mut self, config: &Config, parts: &[(Partition, Batch)]) {
        let mut requests = BTreeMap::new();
        for (partition, batch) in parts {
            *requests.entry(partition.shard()).or_insert(ATOMIC_OVERHEAD_BYTES) += batch.encoded_len_max();
        }
        requests.into_iter().for_each(|(shard, bytes)| self.note(config, shard, bytes));
    }

    fn note(&mut self, config: &Config, shard: usize, bytes: u64) {
        if bytes + FILE_OVERHEAD_BYTES > config.wal.file_bytes {
            let sizes = self.0.entry(shard).or_default();
            sizes.insert(sizes.partition_point(|size| *size > bytes), bytes);
        }
    }

    /// The most that `files` WAL files can be extended by. No group follows one that ends in an extension,
    /// so each file has at most one.
    fn extension_bytes_max(&self, shard: usize, files: u64) -> u64 {
        self.0.get(&shard).map_or(0, |sizes| sizes.iter().take(files as usize).sum())
    }
}

pub(crate) fn check(disk: &SimDisk, config: &Config, stats: &[ShardStats], oversized: &Oversized) {
    let mut most = 0;
    for (shard, stats) in stats.iter().enumerate() {
        let extension_bytes = oversized.extension_bytes_max(shard, stats.wal_files);
        let unsealed_max = stats.wal_files * config.wal.file_bytes + extension_bytes;
        assert!(stats.unsealed_bytes <= unsealed_max, "I15: unsealed bytes exceed {unsealed_max}: {stats:?}");
        most += check_files(config, stats);
    }
    let descriptors = disk.open_files() as u64;
    assert!(descriptors <= most, "I15: {descriptors} files are open, {stats:?}");
}

/// Returns the most descriptors that the shard may have.
fn check_files(config: &Config, stats: &ShardStats) -> u64 {
    assert!(stats.wal_files <= WAL_FILES_MAX, "I15: {stats:?}");
    // Those in use by readers are beyond the bound for as long as they are read.
    let open_max = u64::from(config.read.open_files_max) + u64::from(config.read.disk_fetches_max);
    let kept_max = config.read.open_files_max.max(config.read.disk_fetches_max + MAINTENANCE_FILES);
    assert!(stats.open_segment_files <= kept_max.into(), "I15: {stats:?}");
    assert!(stats.waiting_fetches <= u64::from(config.read.waiting_max), "I15: {stats:?}");
    stats.wal_files + open_max + u64::from(config.segment.merge_fan_in) + DESCRIPTORS_FIXED
}
