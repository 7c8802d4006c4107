//! Takes snapshots when an upload is planned, and writes them once the store has their records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::{FetchError, Offset, Partition, PartitionId, StateSnapshot, UploadBacklog};
use tokio::time::Instant;

use super::bundle::{Bundle, Entry};
use crate::tier::error::TierError;
use crate::tier::manifest::edit::TieredPartition;
use crate::tier::worker::Worker;

/// Upload rounds leave out snapshots that would exceed these rates. Maintenance writes them later.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const BYTES_PER_MS: u64 = 1000;
/// A smaller snapshot is not worth replacing when its state shrinks.
const SHRINK_BYTES_MIN: usize = 1 << 10;

/// Snapshots that wait for the upload of their records.
#[derive(Default)]
pub(crate) struct Staged {
    snapshots: BTreeMap<PartitionId, (Partition, StateSnapshot)>,
    paused_until: Option<Instant>,
}

impl Worker {
    fn with_derived_state(&self, name: &str, id: PartitionId) -> Option<Partition> {
        self.log.partition(name).ok().filter(|found| found.id() == id && self.log.has_derived_state(name))
    }

    /// A staged snapshot is not replaced, or uploads that lag would never reach one.
    async fn stage(&mut self, mut partitions: Vec<Partition>) {
        partitions.retain(|partition| !self.staged.snapshots.contains_key(&partition.id()));
        let states = join_all(partitions.iter().map(Partition::derived_state)).await;
        for (partition, state) in partitions.into_iter().zip(states) {
            if let Some(snapshot) = state.and_then(|state| state.snapshot()) {
                self.staged.snapshots.insert(partition.id(), (partition, snapshot));
            }
        }
    }

    /// Stages an idle partition's snapshot again if it has shrunk by half. Every log of the store keeps the
    /// stored one in memory, which would otherwise hold expired state for ever.
    async fn stage_if_shrunk(&mut self, meta: &TieredPartition) {
        let stored = self.archive.entry(&meta.name).snapshot;
        if stored.bytes.len() >= SHRINK_BYTES_MIN
            && self.shared.uploads(&meta.name)
            && let Some(partition) = self.with_derived_state(&meta.name, meta.id)
            && partition.watermarks().await.is_some_and(|marks| marks.high_watermark() == stored.end)
            && let Some(current) = partition.derived_state().await.and_then(|state| state.snapshot())
            && current.bytes.len() <= stored.bytes.len() / 2
        {
            self.staged.snapshots.insert(meta.id, (partition, current));
        }
    }

    /// Stages the snapshots of a backlog that is about to be planned, and extends it to where they end.
    pub(crate) async fn stage_states(&mut self, backlog: &mut [UploadBacklog]) {
        if self.staged.paused_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        let partitions =
            backlog.iter().filter_map(|each| self.with_derived_state(&each.name, each.partition));
        self.stage(Vec::from_iter(partitions)).await;
        for each in backlog {
            if let Some((_, snapshot)) = self.staged.snapshots.get(&each.partition) {
                each.to = each.to.max(snapshot.end);
            }
        }
    }

    /// Invalidates the snapshots of deleted partitions before new ones of the same names enter the manifest.
    /// Logs that share a store never reuse a name.
    pub(crate) async fn retire_states(
        &self,
        planned: &BTreeMap<PartitionId, UploadBacklog>,
    ) -> Result<(), TierError> {
        let (catalog, mut bundle) = (self.manifest.catalog(), Bundle::new());
        for UploadBacklog { partition, name, .. } in planned.values() {
            let is_new = self.shared.roles.is_none() && catalog.read().of_id(*partition).is_none();
            if is_new && self.log.has_derived_state(name) {
                // Even if none is known: a write whose response was lost may have stored one.
                let version = catalog.read().number;
                bundle.insert(name.to_string(), Entry { generation: version, version, ..Entry::default() });
            }
        }
        Ok(self.archive.write(bundle).await?)
    }

    /// Writes the staged snapshots whose records are in the manifest.
    pub(crate) async fn upload_states(&mut self) -> Result<(), TierError> {
        let (log, shared) = (&self.log, &self.shared);
        self.staged.snapshots.retain(|id, (it, _)| {
            shared.uploads(it.name()) && log.partition(it.name()).is_ok_and(|found| found.id() == *id)
        });
        if self.staged.snapshots.is_empty() {
            return Ok(());
        }
        self.archive.load().await?;
        let mut bundle = Bundle::new();
        {
            let catalog = self.manifest.catalog().read();
            let ready = self.staged.snapshots.extract_if(.., |id, (_, snapshot)| {
                catalog.of_id(*id).is_some_and(|kept| snapshot.end <= kept.end())
            });
            for (_, (partition, snapshot)) in ready {
                let generation = self.archive.entry(partition.name()).generation;
                bundle
                    .insert(partition.name().into(), Entry { generation, version: catalog.number, snapshot });
            }
        }
        let bytes: u64 = bundle.values().map(|entry| entry.snapshot.bytes.len() as u64).sum();
        if bytes > 0 {
            let pause = PAUSE_MIN.max(Duration::from_millis(bytes / BYTES_PER_MS));
            self.staged.paused_until = Some(Instant::now() + pause);
        }
        Ok(self.archive.write(bundle).await?)
    }

    /// Uploads snapshots that cover the records before these offsets, with the records up to their ends.
    pub(crate) async fn cover_with_states(
        &mut self,
        starts: &BTreeMap<PartitionId, Offset>,
    ) -> Result<(), TierError> {
        let uncovered = Vec::from_iter(starts.iter().filter_map(|(id, start)| {
            let meta = self.manifest.catalog().read().of_id(*id)?.meta.clone();
            self.with_derived_state(&meta.name, *id).filter(|_| self.removable_to(&meta) < *start)
        }));
        uncovered.iter().for_each(|partition| drop(self.staged.snapshots.remove(&partition.id())));
        self.stage(uncovered.clone()).await;
        let end = |it: &Partition| Some((it.id(), self.staged.snapshots.get(&it.id())?.1.end));
        let ends = BTreeMap::from_iter(uncovered.iter().filter_map(end));
        if ends.is_empty() {
            return Ok(());
        }
        match self.flush_to(ends.clone()).await {
            // Corrupt records must not prevent their own deletion.
            Ok(()) | Err(TierError::Unread(_)) => self.upload_states().await?,
            Err(error) => return Err(error),
        }
        // A node that has lost a partition meanwhile has uploaded nothing.
        let lost = uncovered.iter().find(|it| ends.contains_key(&it.id()) && !self.shared.uploads(it.name()));
        lost.map_or(Ok(()), |it| Err(TierError::Unread(FetchError::NoSuchPartition(it.id()))))
    }

    /// The offset up to which records may leave the store.
    pub(crate) fn removable_to(&self, meta: &TieredPartition) -> Offset {
        match meta.config.tiered && self.log.has_derived_state(&meta.name) {
            true => self.archive.end(&meta.name),
            false => Offset(u64::MAX),
        }
    }

    /// Writes the snapshots that upload rounds have left out or that have shrunk, and merges the bundles.
    pub(crate) async fn maintain_states(&mut self) -> Result<(), TierError> {
        let (version, entries) = {
            let catalog = self.manifest.catalog().read();
            let entries = catalog.partitions.values().filter(|it| self.log.has_derived_state(&it.meta.name));
            (catalog.number, Vec::from_iter(entries.map(|it| (it.meta.clone(), it.end()))))
        };
        if !entries.is_empty() {
            self.archive.refresh().await?;
        }
        let behind =
            entries.iter().filter(|(it, end)| self.shared.uploads(&it.name) && self.removable_to(it) < *end);
        self.stage(Vec::from_iter(behind.filter_map(|(it, _)| self.with_derived_state(&it.name, it.id))))
            .await;
        for (meta, _) in &entries {
            self.stage_if_shrunk(meta).await;
        }
        self.upload_states().await?;
        let names = BTreeSet::from_iter(entries.into_iter().map(|(meta, _)| meta.name));
        // Another writer may know a newer manifest.
        let is_needed = |name: &str, entry: &Entry| names.contains(name) || entry.version >= version;
        match self.shared.roles.as_ref().is_none_or(|roles| roles.maintains()) {
            true => self.archive.merge(is_needed).await?,
            false => self.archive.forget(is_needed),
        }
        Ok(())
    }
}
