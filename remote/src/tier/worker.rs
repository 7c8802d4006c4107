//! The state of the single task per log that uploads and maintains, and its ownership of the manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use thalweg::{FileNumber, Log, Offset, PartitionId};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::commands::Commands;
use super::config::TierConfig;
use super::error::TierError;
use super::maintenance::gc::Garbage;
use super::maintenance::key_compaction::Compactions;
use super::maintenance::purge::Purge;
use super::maintenance::scrub::ScrubPosition;
use super::manifest::catalog::Catalog;
use super::manifest::edit::{Change, TieredPartition};
use super::manifest::log::ManifestLog;
use super::read::check::Check;
use super::read::reader::Reader;
use super::state::{Archive, Staged};
use super::status::Shared;
use super::upload::backlog::measure;
use super::upload::round::Round;
use crate::store::ObjectStore;

pub(crate) struct Worker {
    pub(crate) log: Log,
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) manifest: ManifestLog,
    pub(crate) reader: Reader,
    pub(crate) config: TierConfig,
    pub(crate) shared: Arc<Shared>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) staged: Staged,
    pub(crate) commands: Commands,
    /// When the next upload round is due.
    pub(crate) upload_at: Instant,
    /// Whether the last turn was an upload round, so that the next is a command's.
    pub(crate) has_uploaded: bool,
    /// Objects named since the worker started.
    pub(crate) objects: Arc<AtomicU32>,
    /// Whether this process has taken ownership of the manifest, with a new epoch.
    pub(crate) owns: bool,
    /// In a cluster, the epoch in the names of this process's objects.
    pub(crate) own_epoch: Option<u32>,
    pub(crate) refreshed_at: Instant,
    /// Set after a failure: a commit may have succeeded without the shards knowing.
    pub(crate) in_doubt: bool,
    /// The shard that was first in the last round. It rotates, so that no shard starves.
    pub(crate) first_shard: usize,
    /// For each shard, the partition that was planned last, for the same reason.
    pub(crate) last_turns: Vec<PartitionId>,
    /// New partitions whose metadata has been uploaded.
    pub(crate) announced: BTreeSet<PartitionId>,
    pub(crate) maintained_at: Instant,
    /// Maintenance passes in which this log was the one that maintains the store.
    pub(crate) passes: u64,
    /// Whether the last pass has left objects to rewrite.
    pub(crate) is_rewriting: bool,
    pub(crate) compactions: Compactions,
    pub(crate) purge: Purge,
    pub(crate) garbage: Garbage,
    /// The object that was scrubbed last.
    pub(crate) scrubbed: FileNumber,
    /// The scrub of the next object, if that is too large for one pass.
    pub(crate) checking: Option<Check>,
    /// The current or last scrub of a local segment.
    pub(crate) scrubbing: Option<JoinHandle<ScrubPosition>>,
    /// Partitions that could not be read to their end in the last round.
    pub(crate) unread: BTreeSet<PartitionId>,
    /// Objects with short runs that clustering could not improve.
    pub(crate) left: BTreeSet<FileNumber>,
    /// Corrupt objects that have not been replaced. Merges skip them.
    pub(crate) damaged: BTreeSet<FileNumber>,
}

impl Worker {
    pub(crate) fn new(
        log: Log,
        store: Arc<dyn ObjectStore>,
        manifest: ManifestLog,
        reader: Reader,
        config: TierConfig,
        shared: Arc<Shared>,
        commands: Commands,
    ) -> Worker {
        let last_turns = vec![PartitionId(0); log.shards()];
        Worker {
            archive: Arc::new(Archive::new(store.clone())),
            staged: Staged::default(),
            log,
            store,
            manifest,
            reader,
            config,
            shared,
            commands,
            upload_at: Instant::now(),
            has_uploaded: false,
            objects: Arc::default(),
            owns: false,
            own_epoch: None,
            refreshed_at: Instant::now(),
            in_doubt: false,
            first_shard: 0,
            last_turns,
            announced: BTreeSet::new(),
            maintained_at: Instant::now(),
            passes: 0,
            is_rewriting: false,
            compactions: Compactions::default(),
            purge: Purge::default(),
            garbage: Garbage::default(),
            scrubbed: FileNumber(0),
            checking: None,
            scrubbing: None,
            unread: BTreeSet::new(),
            left: BTreeSet::new(),
            damaged: BTreeSet::new(),
        }
    }

    /// Tells the log which offsets are remote, before any read. With `takes_over`, the previous owner's
    /// partitions are dropped.
    pub(crate) async fn begin(&mut self, takes_over: bool) -> Result<(), TierError> {
        if takes_over {
            // Also clear the ranges that the log learned from a previous store.
            for partition in self.log.partitions() {
                partition.set_remote_range(Offset(0)..Offset(0), Arc::new(self.reader.clone())).await;
            }
            return self.take_ownership().await;
        }
        self.publish_all_ranges().await
    }

    /// Tells the shards the remote range of every partition. A partition must not end earlier on disk than in
    /// the store: new records would reuse remote offsets, and would never be uploaded.
    async fn publish_all_ranges(&self) -> Result<(), TierError> {
        if self.shared.roles.is_some() {
            self.publish_changed_ranges().await;
            return Ok(());
        }
        let all: Vec<_> = {
            let catalog = self.manifest.catalog().read();
            catalog
                .partitions
                .values()
                .map(|kept| (kept.meta.id, kept.meta.name.clone(), kept.end()))
                .collect()
        };
        let mut extents = Vec::new();
        for (id, name, kept_end) in &all {
            if let Some(partition) = self.log.partition(name).ok().filter(|found| found.id() == *id) {
                extents.push((name, *kept_end, partition.watermarks()));
            }
        }
        for (name, kept_end, extent) in extents {
            let log_end = extent.await.map(|extent| extent.log_end());
            if let Some(log_end) = log_end.filter(|log_end| *log_end < kept_end) {
                let (store, partition) = (self.store.url().to_owned(), name.clone());
                return Err(TierError::Shorter { store, partition, log_end, kept_end });
            }
        }
        self.publish_ranges(all.iter().map(|(id, ..)| *id)).await;
        Ok(())
    }

    /// Resolves a failed commit before planning from the manifest. During an outage this costs one small
    /// request, instead of building objects that cannot be uploaded.
    pub(crate) async fn catch_up(&mut self) -> Result<(), TierError> {
        if self.shared.roles.is_some() {
            self.follow(self.in_doubt).await?;
        } else if self.in_doubt && self.owns {
            self.manifest.hold().await?;
            self.manifest.settle().await?;
            self.manifest.check_owner().await?;
            self.publish_all_ranges().await?;
        }
        self.in_doubt = false;
        Ok(())
    }

    /// Uploads the flushed records of all partitions, or of `only` one.
    pub(crate) async fn flush(&mut self, only: Option<PartitionId>) -> Result<(), TierError> {
        // Fix the end offsets first: under constant ingest the backlog is never empty.
        let untiered = measure(&self.log, &self.shared).await.into_iter().flatten();
        let untiered = untiered.filter(|each| only.is_none_or(|only| only == each.partition));
        let ends = untiered.map(|each| (each.partition, each.to)).collect();
        self.flush_to(ends).await
    }

    /// Uploads these partitions up to these offsets.
    pub(crate) async fn flush_to(
        &mut self,
        mut ends: BTreeMap<PartitionId, Offset>,
    ) -> Result<(), TierError> {
        let mut unread = None;
        loop {
            match self.upload(Some(&ends)).await? {
                Round::Progressed => {}
                Round::Idle => return unread.map_or(Ok(()), |error| Err(TierError::Unread(error))),
                // Upload the other partitions anyway.
                Round::Unreadable(error, partitions) => {
                    ends.retain(|partition, _| !partitions.contains(partition));
                    unread = Some(error);
                }
            }
        }
    }

    /// Takes ownership of the manifest once, then publishes its ranges, which may be ahead of the local copy.
    pub(crate) async fn take_ownership(&mut self) -> Result<(), TierError> {
        if !self.owns && self.shared.roles.is_some() {
            self.own_epoch = Some(self.manifest.commit_shared(Vec::new(), true).await?);
            self.owns = true;
        } else if !self.owns {
            let identity = self.log.identity();
            // Another directory's partitions are not ours, even if their names and ids match.
            let foreign = |catalog: &Catalog| match catalog.owner == identity {
                true => Vec::new(),
                false => catalog.partitions.keys().copied().map(Change::Dropped).collect(),
            };
            self.manifest.take_ownership(foreign).await?;
            self.owns = true;
            self.publish_all_ranges().await?;
        }
        Ok(())
    }

    /// Tells the shards which offsets of these partitions are remote, and so may be deleted from disk.
    pub(crate) async fn publish_ranges(&self, partitions: impl Iterator<Item = PartitionId>) {
        if self.shared.roles.is_some() {
            return self.publish_changed_ranges().await;
        }
        let mut told = Vec::new();
        for id in partitions {
            let _in_order = self.shared.lock_publishing();
            let kept = self
                .manifest
                .catalog()
                .read()
                .of_id(id)
                .map(|kept| (kept.meta.name.clone(), kept.meta.start..kept.end()));
            let Some((name, range)) = kept else { continue };
            if let Some(partition) = self.log.partition(&name).ok().filter(|found| found.id() == id) {
                told.push(partition.set_remote_range(range, Arc::new(self.reader.clone())));
            }
        }
        for ticket in told {
            ticket.await;
        }
    }

    /// Applies the log's partition deletions and setting changes to the manifest.
    pub(crate) async fn sync_partitions(&mut self) -> Result<(), TierError> {
        self.announced.clear();
        let mut changes = Vec::new();
        if self.shared.roles.is_none() && !self.deletions().is_empty() {
            self.flush_metadata().await?;
            changes = self.deletions();
        }
        let known: Vec<_> =
            self.manifest.catalog().read().partitions.values().map(|kept| kept.meta.clone()).collect();
        for meta in known.into_iter().filter(|meta| self.shared.uploads(&meta.name)) {
            let found = self.log.partition(&meta.name).ok().filter(|found| found.id() == meta.id);
            let Some(partition) = found else { continue };
            let Some(info) = partition.describe().await else { continue };
            let retention = self.shared.present_retention(&meta).unwrap_or(meta.retention);
            if (info.config, retention) != (meta.config, meta.retention) {
                changes.push(Change::Partition(TieredPartition { config: info.config, retention, ..meta }));
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.take_ownership().await?;
        self.manifest.commit(changes).await
    }
}
