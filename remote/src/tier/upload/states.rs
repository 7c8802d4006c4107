//! Takes snapshots of derived state when an upload is planned, and writes them once the store has their
//! records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::internal::{AgeExt, PartitionExt, StateSnapshot, UploadBacklog};
use thalweg::{Offset, Partition, PartitionId};
use tokio::time::Instant;

use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::TieredPartition;
use crate::tier::state::{Bundle, Entry};

/// Upload rounds leave out snapshots that would exceed these rates. Maintenance writes them later.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const BYTES_PER_MS: u64 = 1000;
/// A smaller snapshot is not worth replacing when its state shrinks.
const SHRINK_BYTES_MIN: usize = 1 << 10;

/// Snapshots that wait for the upload of their records.
#[derive(Default)]
pub(super) struct Staged {
    snapshots: BTreeMap<PartitionId, (Partition, StateSnapshot)>,
    paused_until: Option<Instant>,
}

fn with_derived_state(cx: &Context, name: &str, id: PartitionId) -> Option<Partition> {
    cx.partition(name, id).filter(|_| cx.log.has_derived_state(name))
}

/// Invalidates the snapshots of deleted partitions before new ones of the same names enter the manifest.
/// Logs that share a store never reuse a name.
pub(super) async fn retire_states(
    cx: &Context,
    planned: &BTreeMap<PartitionId, UploadBacklog>,
) -> Result<(), TierError> {
    let mut bundle = Bundle::new();
    for UploadBacklog { partition, name, .. } in planned.values() {
        let is_new = !cx.is_shared() && cx.catalog().of_id(*partition).is_none();
        if is_new && cx.log.has_derived_state(name) {
            // Do this even if no snapshot is known: a write whose response was lost may have stored one.
            let version = cx.catalog().number;
            bundle.insert(name.to_string(), Entry { generation: version, version, ..Entry::default() });
        }
    }
    Ok(cx.archive.write(bundle).await?)
}

impl Staged {
    /// A staged snapshot is not replaced. Otherwise lagging uploads would never reach the end of a snapshot.
    async fn stage(&mut self, mut partitions: Vec<Partition>) {
        partitions.retain(|partition| !self.snapshots.contains_key(&partition.id()));
        let states = join_all(partitions.iter().map(Partition::derived_state)).await;
        for (partition, state) in partitions.into_iter().zip(states) {
            if let Some(snapshot) = state.and_then(|state| state.snapshot()) {
                self.snapshots.insert(partition.id(), (partition, snapshot));
            }
        }
    }

    /// Stages an idle partition's snapshot again if it has shrunk by half. Every log of the store keeps the
    /// stored snapshot in memory, and would otherwise never free the expired state.
    async fn stage_if_shrunk(&mut self, cx: &Context, meta: &TieredPartition) {
        let stored = cx.archive.entry(&meta.name).snapshot;
        if stored.bytes.len() >= SHRINK_BYTES_MIN
            && cx.shared.uploads(&meta.name)
            && let Some(partition) = with_derived_state(cx, &meta.name, meta.id)
            && partition.watermarks().await.is_some_and(|marks| marks.high_watermark() == stored.end)
            && let Some(current) = partition.derived_state().await.and_then(|state| state.snapshot())
            && current.bytes.len() <= stored.bytes.len() / 2
        {
            self.snapshots.insert(meta.id, (partition, current));
        }
    }

    /// Stages the snapshots of a backlog that is about to be planned, and extends the backlog to where the
    /// snapshots end.
    pub(super) async fn stage_backlog(&mut self, cx: &Context, backlog: &mut [UploadBacklog]) {
        if self.paused_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        let partitions = backlog.iter().filter_map(|each| with_derived_state(cx, &each.name, each.partition));
        self.stage(Vec::from_iter(partitions)).await;
        for each in backlog {
            if let Some((_, snapshot)) = self.snapshots.get(&each.partition) {
                each.to = each.to.max(snapshot.end);
            }
        }
    }

    /// Writes the staged snapshots whose records are in the manifest.
    pub(super) async fn upload(&mut self, cx: &Context) -> Result<(), TierError> {
        self.snapshots
            .retain(|id, (it, _)| cx.shared.uploads(it.name()) && cx.partition(it.name(), *id).is_some());
        if self.snapshots.is_empty() {
            return Ok(());
        }
        cx.archive.load().await?;
        let mut bundle = Bundle::new();
        {
            let catalog = cx.catalog();
            let ready = self.snapshots.extract_if(.., |id, (_, snapshot)| {
                catalog.of_id(*id).is_some_and(|kept| snapshot.end <= kept.end())
            });
            for (_, (partition, snapshot)) in ready {
                let Entry { generation, version, .. } = cx.archive.entry(partition.name());
                let version = version.max(catalog.number);
                bundle.insert(partition.name().into(), Entry { generation, version, snapshot });
            }
        }
        let bytes: u64 = bundle.values().map(|entry| entry.snapshot.bytes.len() as u64).sum();
        if bytes > 0 {
            let pause = PAUSE_MIN.max(Duration::from_millis(bytes / BYTES_PER_MS));
            self.paused_until = Some(Instant::now() + pause);
        }
        Ok(cx.archive.write(bundle).await?)
    }

    /// Stages the partitions whose stored snapshots end before these offsets. Returns those partitions, and
    /// the ends of their new snapshots.
    pub(super) async fn stage_uncovered(
        &mut self,
        cx: &Context,
        starts: &BTreeMap<PartitionId, Offset>,
    ) -> (Vec<Partition>, BTreeMap<PartitionId, Offset>) {
        let uncovered = Vec::from_iter(starts.iter().filter_map(|(id, start)| {
            let meta = cx.catalog().of_id(*id)?.meta.clone();
            with_derived_state(cx, &meta.name, *id).filter(|_| cx.removable_to(&meta) < *start)
        }));
        uncovered.iter().for_each(|partition| drop(self.snapshots.remove(&partition.id())));
        self.stage(uncovered.clone()).await;
        let ends =
            uncovered.iter().filter_map(|it| Some((it.id(), self.snapshots.get(&it.id())?.1.end))).collect();
        (uncovered, ends)
    }

    /// Writes the snapshots that upload rounds have left out or that have shrunk, and merges the bundles.
    pub(super) async fn maintain(&mut self, cx: &Context) -> Result<(), TierError> {
        let (version, entries) = {
            let catalog = cx.catalog();
            let entries = catalog.partitions.values().filter(|it| cx.log.has_derived_state(&it.meta.name));
            (catalog.number, Vec::from_iter(entries.map(|it| (it.meta.clone(), it.end()))))
        };
        let behind =
            entries.iter().filter(|(it, end)| cx.shared.uploads(&it.name) && cx.removable_to(it) < *end);
        self.stage(Vec::from_iter(behind.filter_map(|(it, _)| with_derived_state(cx, &it.name, it.id))))
            .await;
        for (meta, _) in &entries {
            self.stage_if_shrunk(cx, meta).await;
        }
        self.upload(cx).await?;
        let names = BTreeSet::from_iter(entries.into_iter().map(|(meta, _)| meta.name));
        // Another writer may know a newer manifest.
        let is_needed = |name: &str, entry: &Entry| names.contains(name) || entry.version >= version;
        match cx.maintains() {
            true => cx.archive.merge(&cx.deleter, is_needed).await?,
            false => cx.archive.forget(is_needed),
        }
        Ok(())
    }
}
