//! Tells a view which partitions have records in the store, without a request.
//!
//! A broker keeps a topic's records there after its tiering is turned off, and the topic's settings no longer
//! show that. The data directory's copy of the manifest does.

use std::collections::HashMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use thalweg::{Offset, PartitionId};

use crate::tier::manifest::local_copy::{last_copied, read_copied};
use crate::tier::read_only::MANIFEST_AGE_MAX;

/// The offsets that the store has of each partition.
pub(super) struct StoredRanges {
    /// The folder of the manifest's copy.
    folder: PathBuf,
    /// The log's identity. The manifest has the partition ids of its owner.
    identity: u128,
    checked_at: Option<Instant>,
    /// The version that `ranges` is from. None until the copy has been read.
    version: Option<u64>,
    ranges: HashMap<PartitionId, Range<Offset>>,
}

impl StoredRanges {
    /// It reads nothing yet.
    pub(super) fn new(folder: PathBuf, identity: u128) -> StoredRanges {
        StoredRanges { folder, identity, checked_at: None, version: None, ranges: HashMap::new() }
    }

    /// Whether the partition's stored records may precede `local_start` without a gap.
    pub(super) fn has_records_before(&mut self, partition: PartitionId, local_start: Offset) -> bool {
        if self.checked_at.is_none_or(|at| at.elapsed() >= MANIFEST_AGE_MAX) {
            // The writer may replace the versions just as they are read.
            if let Err(error) = self.reload().or_else(|_| self.reload()) {
                tracing::warn!(folder = %self.folder.display(), %error, "cannot read the manifest's copy");
            }
            self.checked_at = Some(Instant::now());
        }
        let precedes = |range: &Range<Offset>| range.start < local_start && local_start <= range.end;
        // Without the copy, only the store can tell.
        self.version.is_none() || self.ranges.get(&partition).is_some_and(precedes)
    }

    fn reload(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        let last = last_copied(&self.folder)?;
        if last > 0 && self.version != Some(last) {
            let root = read_copied(&self.folder)?;
            let ids = root.partitions.values().map(|it| it.meta.id).filter(|_| root.owner == self.identity);
            let range = |id| root.of_id(id).map(|it| (id, it.meta.start..it.end()));
            self.ranges = ids.filter_map(range).collect();
        }
        self.version = Some(last);
        Ok(())
    }
}
