//! Tells a view what the data directory's copy of the manifest knows of the store, without a request.

use std::path::PathBuf;
use std::time::Instant;

use thalweg::internal::{RemoteFetch, RemoteFrom};
use thalweg::{Offset, PartitionId};

use crate::tier::manifest::catalog::{Catalog, PartitionEntry, Placed};
use crate::tier::manifest::local_copy::{last_copied, read_copied};
use crate::tier::read_only::MANIFEST_AGE_MAX;

/// The copy, as this process has last read it.
pub(super) struct CopiedManifest {
    folder: PathBuf,
    /// The log's identity. The manifest has the partition ids of its owner.
    identity: u128,
    checked_at: Option<Instant>,
    /// Whether the view was refreshed since then.
    is_expired: bool,
    /// None until the copy has been read.
    root: Option<Catalog>,
}

impl CopiedManifest {
    /// It reads nothing yet.
    pub(super) fn new(folder: PathBuf, identity: u128) -> CopiedManifest {
        CopiedManifest { folder, identity, checked_at: None, is_expired: false, root: None }
    }

    pub(super) fn expire(&mut self) {
        self.is_expired = true;
    }

    /// Whether the partition's stored records may precede `local_start` without a gap. A broker keeps a
    /// topic's records in the store after its tiering is turned off, and its settings no longer show that.
    pub(super) fn has_records_before(&mut self, partition: PartitionId, local_start: Offset) -> bool {
        self.update(false);
        let precedes = |it: &PartitionEntry| it.meta.start < local_start && local_start <= it.end();
        // Without the copy, only the store can tell.
        self.root.is_none() || self.entry(partition).is_some_and(precedes)
    }

    /// Serves a probe, and a search for a time that only the disk can have. Returns any other fetch, and
    /// those for which the copy is too old.
    pub(super) fn answer(&mut self, fetch: RemoteFetch) -> Option<RemoteFetch> {
        if !fetch.is_probe() && matches!(fetch.from(), RemoteFrom::Offset(_)) {
            return Some(fetch);
        }
        self.update(self.is_expired);
        let (entry, local_start) = (self.entry(fetch.partition()), fetch.on_disk().start);
        let is_complete = entry.map_or(Offset(0), PartitionEntry::end).max(fetch.start()) >= local_start;
        let Some(root) = self.root.as_ref().filter(|_| is_complete) else { return Some(fetch) };
        if let RemoteFrom::Timestamp(from_ms) = fetch.from() {
            let may_match = |it: &Placed| {
                it.run.base_offset < local_start
                    && root.newest_ms(it) >= from_ms
                    && it.run.may_overlap(fetch.times())
            };
            if entry.is_some_and(|it| it.runs.iter().any(may_match)) {
                return Some(fetch);
            }
            fetch.pass_on();
        } else {
            fetch.describe(entry.map(|it| (it.meta.start..it.end(), it.size())));
        }
        None
    }

    fn entry(&self, partition: PartitionId) -> Option<&PartitionEntry> {
        self.root.as_ref().filter(|root| root.owner == self.identity)?.of_id(partition)
    }

    fn update(&mut self, is_due: bool) {
        if is_due || self.checked_at.is_none_or(|at| at.elapsed() >= MANIFEST_AGE_MAX) {
            // The writer may replace the versions just as they are read.
            if let Err(error) = self.reload().or_else(|_| self.reload()) {
                tracing::warn!(folder = %self.folder.display(), %error, "cannot read the manifest's copy");
            }
            (self.checked_at, self.is_expired) = (Some(Instant::now()), false);
        }
    }

    fn reload(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        let last = last_copied(&self.folder)?;
        if self.root.as_ref().is_none_or(|root| root.number != last) {
            self.root = Some(if last > 0 { read_copied(&self.folder)? } else { Catalog::default() });
        }
        Ok(())
    }
}
