//! Tells a view which partitions have records in the store, without a request.
//!
//! A broker keeps a topic's records there after its tiering is turned off, and the topic's settings no longer
//! show that. The data directory's copy of the manifest does.

use std::collections::HashMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use thalweg::Offset;

use crate::tier::manifest::local_copy::{last_copied, read_copied};
use crate::tier::read_only::{MANIFEST_AGE_MAX, is_latest};

/// The offsets that the store has of each partition, by name.
pub(super) struct StoredRanges {
    /// The folder of the manifest's copy.
    folder: PathBuf,
    checked_at: Option<Instant>,
    /// The version that `ranges` is from. None until the copy has been read.
    version: Option<u64>,
    ranges: HashMap<String, Range<Offset>>,
}

impl StoredRanges {
    /// It reads nothing yet.
    pub(super) fn new(folder: PathBuf) -> StoredRanges {
        StoredRanges { folder, checked_at: None, version: None, ranges: HashMap::new() }
    }

    /// Where the partition's stored records start, if they precede `local_start` without a gap.
    pub(super) fn start_before(&mut self, name: &str, local_start: Offset) -> Option<Offset> {
        if self.checked_at.is_none_or(|at| at.elapsed() >= MANIFEST_AGE_MAX) {
            // The writer may delete a version just as it is read.
            if let Err(error) = self.reload().or_else(|_| self.reload()) {
                tracing::warn!(folder = %self.folder.display(), %error, "cannot read the manifest's copy");
            }
            self.checked_at = Some(Instant::now());
        }
        if self.version.is_none() {
            // Only the store can tell.
            return Some(Offset(0));
        }
        self.ranges.get(name).filter(|it| it.start < local_start && local_start <= it.end).map(|it| it.start)
    }

    /// Makes the next question look for a new version.
    pub(super) fn expire(&mut self) {
        self.checked_at = None;
    }

    fn reload(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        let last = last_copied(&self.folder)?;
        if last > 0 && self.version != Some(last) {
            let root = read_copied(&self.folder)?;
            let latest = root.partitions.values().filter(|it| is_latest(&root, it));
            self.ranges = latest.map(|it| (it.meta.name.clone(), it.meta.start..it.end())).collect();
        }
        self.version = Some(last);
        Ok(())
    }
}
