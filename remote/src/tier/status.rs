//! Counters and the upload backlog, which the tasks write and the handle reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use serde::Serialize;
use thalweg::config::PartitionSettings;
use thalweg::internal::UploadBacklog;
use thalweg::{Offset, PartitionId, Retention};
use thalweg_io::mutex::lock;
use tokio::sync::{Notify, SetOnce};
use tokio::time::Instant;

use super::claim::{Claim, Verdict};
use super::config::{KeyCompaction, TierConfig};
use super::error::TierError;
use super::health::Health;
use super::lifetime::Lifetime;
use super::manifest::edit::TieredPartition;
use super::manifest::root::SharedCatalog;
use super::pace::Pace;
use super::roles::Roles;
use crate::throttle::LogThrottle;

/// A snapshot of the state of tiered storage.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TierStatus {
    /// The URL of the store.
    pub store: String,
    /// The partitions in the store.
    pub partitions: u64,
    /// The objects in the store.
    pub objects: u64,
    /// Their bytes.
    pub object_bytes: u64,
    /// The bytes of the partitions' batches in those objects, before compression.
    pub unpacked_bytes: u64,
    /// Bytes of records that are on disk only.
    pub backlog_bytes: u64,
    /// How long the oldest of them has waited, ms.
    pub backlog_age_ms: u64,
    /// The backlog as a fraction of `backlog_bytes_max`. A log that was [opened](crate::open) with its store
    /// makes appends wait from 1. With a [`Tier`](super::Tier) of your own, slow down your writers: records
    /// that are not uploaded are never deleted.
    pub pressure: f64,
    /// Objects uploaded since the log was opened.
    pub uploaded_objects: u64,
    /// Their bytes.
    pub uploaded_bytes: u64,
    /// Objects that were merged into others since then.
    pub merged_objects: u64,
    /// Bytes of batches that were copied to give partitions a single object.
    pub copied_bytes: u64,
    /// Bytes of objects deleted since then that nothing referred to any more.
    pub collected_bytes: u64,
    /// Objects scrubbed since then.
    pub scrubbed_objects: u64,
    /// Objects found corrupt since then. Each is replaced if its records are still on disk.
    pub damaged_objects: u64,
    /// Operations that failed since then. They are retried.
    pub failures: u64,
    /// The last failure, until an upload succeeds.
    pub last_failure: Option<String>,
    /// Another owner has taken over the store, and uploads have stopped.
    pub fenced: bool,
    /// Whether the data directory owns the store, as far as it knows. If a program's directory does not, its
    /// tiered partitions take no appends, and `last_failure` says why.
    pub is_owner: bool,
}

/// What a shard has on disk only.
#[derive(Clone, Copy, Default)]
struct Waiting {
    bytes: u64,
    /// Since when the oldest of these bytes has waited.
    since: Option<Instant>,
}

#[derive(Default)]
struct Counters {
    status: TierStatus,
    /// By shard.
    waiting: Vec<Waiting>,
    /// When the backlog was last measured.
    measured: Option<Instant>,
    /// Each partition's total retention, on disk and in the store.
    retentions: BTreeMap<PartitionId, Retention>,
    compactions: BTreeMap<PartitionId, KeyCompaction>,
    /// The partitions with the owner's metadata, whose records share objects with no others.
    apart: BTreeSet<PartitionId>,
    /// A partition that is being uploaded, whichever node leads it.
    borrowed: Option<PartitionId>,
    /// Partitions that this log uploads, whatever its roles say.
    adopted: BTreeSet<String>,
    warnings: LogThrottle,
    /// Whether a failure was logged, and no upload has succeeded since.
    has_warned: bool,
    /// The description of the backlog that the shards have.
    described: Option<Arc<str>>,
}

impl Counters {
    fn backlog_age_ms(&self) -> u64 {
        let oldest = self.waiting.iter().filter_map(|waiting| waiting.since).min();
        oldest.map_or(0, |since| since.elapsed().as_millis() as u64)
    }
}

type RetentionSource = Box<dyn Fn(&str) -> Option<Retention> + Send + Sync>;

/// State that the tasks share with the handle.
#[derive(Default)]
pub(crate) struct Shared {
    counters: Mutex<Counters>,
    /// None unless the store is shared by a cluster.
    pub roles: Option<Arc<dyn Roles>>,
    /// See [`Tier::refreshes`](super::Tier::refreshes).
    pub refreshes: AtomicU64,
    /// The count that a caller may be waiting for.
    pub refreshes_awaited: AtomicU64,
    /// See [`Tier::set_metadata`](super::Tier::set_metadata).
    pub metadata: OnceLock<PartitionId>,
    /// See [`Tier::set_metadata_prefix`](super::Tier::set_metadata_prefix).
    pub metadata_prefix: OnceLock<&'static str>,
    /// See [`Tier::set_retention_source`](super::Tier::set_retention_source).
    retention_source: Mutex<Option<RetentionSource>>,
    /// Set if an engine owns the tier. The partitions' settings alone then decide what the store keeps, and
    /// appends wait at the limits of these settings.
    pub embedded: OnceLock<TierConfig>,
    /// None unless the tier is that of a program's [`open`](crate::open).
    pub claim: Option<Arc<Claim>>,
    /// Set when a log that has started during an outage turns out to be older than its store.
    pub outdated: SetOnce<TierError>,
    /// The error that has stopped all tasks.
    pub fatal: SetOnce<TierError>,
    /// Uploads have added so many runs to the root that rewriting should not wait for the next pass.
    pub many_runs: Notify,
    pub health: Health,
    pub pace: Pace,
    /// The settings that replace those of `set_compaction` during an erasure.
    pub forced_compactions: Mutex<BTreeMap<PartitionId, KeyCompaction>>,
    /// Garbage whose grace period has passed since an earlier process saw it.
    pub ripe_garbage: Mutex<std::collections::BTreeSet<thalweg::detail::FileNumber>>,
    /// The result of the last erasure, until its caller takes it.
    pub erased: Mutex<thalweg::internal::ErasedPart>,
    /// When the objects whose runs have no usable time were written.
    pub written: Mutex<BTreeMap<thalweg::detail::FileNumber, Written>>,
    pub holds: Mutex<thalweg::internal::RetentionHolds>,
}

/// When the store says that an object was written, and when this process asked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written {
    pub ms: i64,
    pub asked: Instant,
}

impl Written {
    /// The time to age the object from. While the store's time lies ahead, either clock may be wrong, so
    /// this decides at each call and keeps nothing.
    pub(crate) fn ms_at(self, now_ms: i64) -> i64 {
        let asked_ms = now_ms.saturating_sub(self.asked.elapsed().as_millis() as i64);
        if thalweg::internal::record::is_ahead(self.ms, now_ms) { asked_ms } else { self.ms }
    }
}

impl Shared {
    pub(crate) fn new(store: &str, roles: Option<Arc<dyn Roles>>, claim: Option<Arc<Claim>>) -> Shared {
        let status = TierStatus { store: store.to_owned(), ..TierStatus::default() };
        let counters = Mutex::new(Counters { status, ..Counters::default() });
        Shared { counters, roles, claim, ..Shared::default() }
    }

    /// Whether this log uploads the partition of that name.
    pub(crate) fn uploads(&self, partition: &str) -> bool {
        self.roles.as_ref().is_none_or(|roles| roles.leads(partition))
            || lock(&self.counters).adopted.contains(partition)
    }

    /// Whether `offset` lies before the partition's [restatement](Roles::restated_from).
    pub(crate) fn is_restated(&self, partition: &str, offset: Offset) -> bool {
        self.roles.as_ref().is_some_and(|roles| offset < roles.restated_from(partition))
    }

    pub(crate) fn set_adopted(&self, partition: &str, is_adopted: bool) {
        let adopted = &mut lock(&self.counters).adopted;
        if is_adopted {
            adopted.insert(partition.to_owned())
        } else {
            adopted.remove(partition)
        };
    }

    pub(crate) fn borrowed(&self) -> Option<PartitionId> {
        lock(&self.counters).borrowed
    }

    pub(crate) fn set_borrowed(&self, partition: Option<PartitionId>) {
        lock(&self.counters).borrowed = partition;
    }

    pub(crate) fn set_apart(&self, partition: PartitionId) {
        lock(&self.counters).apart.insert(partition);
    }

    /// Whether a start or a recovery needs the partition's records.
    pub(crate) fn is_metadata(&self, meta: &TieredPartition) -> bool {
        self.metadata_prefix.get().is_some_and(|prefix| meta.name.starts_with(prefix))
            || lock(&self.counters).apart.contains(&meta.id)
    }

    /// `stored` is the partition's entry in the manifest, if it has one.
    pub(crate) fn lifetime(&self, id: PartitionId, stored: Option<&TieredPartition>) -> Lifetime {
        let counted = lock(&self.counters);
        let retention = counted.retentions.get(&id).copied().or(stored.map(|meta| meta.retention));
        let is_compacted =
            counted.compactions.contains_key(&id) || stored.is_some_and(|it| it.config.compact);
        Lifetime::new(retention.unwrap_or_default(), is_compacted, counted.apart.contains(&id))
    }

    /// Records a shard's upload backlog.
    pub(crate) fn measured(&self, shard: usize, untiered: &[UploadBacklog]) {
        let (mut counted, now) = (lock(&self.counters), Instant::now());
        if counted.waiting.len() <= shard {
            counted.waiting.resize(shard + 1, Waiting::default());
        }
        let since = counted.waiting[shard].since.or(Some(now)).filter(|_| !untiered.is_empty());
        let bytes = untiered.iter().map(|each| each.bytes).sum();
        counted.waiting[shard] = Waiting { bytes, since };
        counted.status.backlog_bytes = counted.waiting.iter().map(|waiting| waiting.bytes).sum();
        counted.measured = Some(now);
    }

    /// The time since the backlog was last measured.
    pub(crate) fn age_of_backlog(&self) -> Duration {
        lock(&self.counters).measured.map_or(Duration::MAX, |measured| measured.elapsed())
    }

    /// How long the oldest record of a shard has waited, ms.
    pub(crate) fn waited_ms(&self, shard: usize) -> u64 {
        let since = lock(&self.counters).waiting.get(shard).and_then(|waiting| waiting.since);
        since.map_or(0, |since| since.elapsed().as_millis() as u64)
    }

    /// Restarts the age of a shard's backlog, after an upload.
    pub(crate) fn reset_age(&self, shard: usize) {
        if let Some(waiting) = lock(&self.counters).waiting.get_mut(shard) {
            waiting.since = None;
        }
    }

    pub(crate) fn uploaded(&self, objects: usize, bytes: u64) {
        let Counters { status, has_warned, .. } = &mut *lock(&self.counters);
        if std::mem::take(has_warned) {
            tracing::info!("uploads to the object store succeed again");
        }
        status.uploaded_objects += objects as u64;
        status.uploaded_bytes += bytes;
        status.last_failure = None;
    }

    pub(crate) fn retain(&self, partition: PartitionId, retention: Retention) {
        lock(&self.counters).retentions.insert(partition, retention);
    }

    pub(crate) fn retention(&self, partition: PartitionId) -> Option<Retention> {
        lock(&self.counters).retentions.get(&partition).copied()
    }

    pub(crate) fn set_retention_source(&self, source: RetentionSource) {
        *lock(&self.retention_source) = Some(source);
    }

    /// The retention that a partition has now, with these settings. None if that is unknown, so that nothing
    /// may be deleted.
    pub(crate) fn present_retention(
        &self,
        meta: &TieredPartition,
        config: &PartitionSettings,
    ) -> Option<Retention> {
        let given = self.retention(meta.id);
        match &*lock(&self.retention_source) {
            Some(source) => source(&meta.name).or(given),
            None => given.or(Some(self.stored_retention(meta, config))),
        }
    }

    /// The partition's `store_retention`. If it has never had one, a retention that an earlier process has
    /// saved in the manifest stays.
    pub(crate) fn stored_retention(&self, meta: &TieredPartition, config: &PartitionSettings) -> Retention {
        let is_unset = [config, &meta.config].iter().all(|it| it.store_retention == Retention::default());
        if is_unset && self.embedded.get().is_none() { meta.retention } else { config.store_retention }
    }

    /// Makes the store of an engine compact a partition as its disk does. Once compaction is turned off, a
    /// running erasure does not compact the partition either.
    pub(crate) fn follow_compaction(&self, partition: PartitionId, config: &PartitionSettings) {
        if self.embedded.get().is_some() {
            let (tombstone_age_ms, lag_ms) = (config.tombstone_age_ms, config.compact_lag_ms);
            let compaction = KeyCompaction { tombstone_age_ms, lag_ms, ..KeyCompaction::default() };
            self.set_compaction(partition, config.compact.then_some(compaction));
        }
        if !config.compact && !lock(&self.counters).compactions.contains_key(&partition) {
            lock(&self.forced_compactions).remove(&partition);
        }
    }

    /// A function that tells whether the tier belongs to a program's log. It does not keep the tier alive.
    pub(crate) fn is_embedded(self: &Arc<Self>) -> impl Fn() -> bool + Send + Sync + use<> {
        let shared = Arc::downgrade(self);
        move || shared.upgrade().is_some_and(|it| it.embedded.get().is_some())
    }

    pub(crate) fn set_compaction(&self, partition: PartitionId, compaction: Option<KeyCompaction>) {
        let compactions = &mut lock(&self.counters).compactions;
        match compaction {
            Some(compaction) => compactions.insert(partition, compaction),
            None => compactions.remove(&partition),
        };
    }

    pub(crate) fn compaction(&self, partition: PartitionId) -> Option<KeyCompaction> {
        let forced = lock(&self.forced_compactions).get(&partition).copied();
        forced.or_else(|| lock(&self.counters).compactions.get(&partition).copied())
    }

    /// Forgets the settings of all partitions but the `existing` ones. `existing` is called after the
    /// settings are listed, so that a partition that is created meanwhile keeps its settings.
    pub(crate) fn forget_deleted(&self, existing: impl FnOnce() -> BTreeSet<PartitionId>) {
        let mut configured = BTreeSet::from_iter(lock(&self.counters).retentions.keys().copied());
        configured.extend(lock(&self.counters).compactions.keys());
        for id in configured.difference(&existing()) {
            let mut counters = lock(&self.counters);
            counters.retentions.remove(id);
            counters.compactions.remove(id);
        }
    }

    pub(crate) fn merged(&self, objects: usize) {
        lock(&self.counters).status.merged_objects += objects as u64;
    }

    pub(crate) fn copied(&self, bytes: u64) {
        lock(&self.counters).status.copied_bytes += bytes;
    }

    pub(crate) fn collected(&self, bytes: u64) {
        lock(&self.counters).status.collected_bytes += bytes;
    }

    pub(crate) fn scrubbed(&self, is_intact: bool) {
        let status = &mut lock(&self.counters).status;
        status.scrubbed_objects += 1;
        status.damaged_objects += u64::from(!is_intact);
    }

    /// Counts a failure and logs it, rate-limited.
    pub(crate) fn failed(&self, error: &dyn std::error::Error) {
        let Counters { status, warnings, has_warned, .. } = &mut *lock(&self.counters);
        status.failures += 1;
        if warnings.allows() {
            *has_warned = true;
            tracing::warn!(
                %error,
                failures = status.failures,
                backlog_bytes = status.backlog_bytes,
                "an upload or other tiered storage work failed; records stay on disk until they are uploaded"
            );
        }
        status.last_failure = Some(error.to_string());
    }

    /// The number of failures, and the last one.
    pub(crate) fn last_failure(&self) -> (u64, Option<String>) {
        let status = &lock(&self.counters).status;
        (status.failures, status.last_failure.clone())
    }

    /// Stops uploads and maintenance permanently.
    pub(crate) fn stop(&self, fatal: &TierError) {
        if let Some(claim) = self.claim.as_ref().filter(|_| fatal.denies_ownership()) {
            claim.record(Verdict::Rejected);
        }
        lock(&self.counters).status.fenced |=
            matches!(fatal, TierError::Fenced { .. } | TierError::LeaseLost(_));
        if self.fatal.set(fatal.clone()).is_ok() {
            tracing::error!(error = %fatal, "uploads have stopped; new records stay on disk only");
        }
    }

    /// Whether the engine that owns the tier has to make appends wait.
    pub(crate) fn is_full(&self) -> bool {
        self.embedded.get().is_some_and(|config| self.pressure(config) >= 1.0)
    }

    /// The backlog as a fraction of its limit. Backpressure starts at 0.95.
    pub(crate) fn pressure(&self, config: &TierConfig) -> f64 {
        lock(&self.counters).status.backlog_bytes as f64 / config.backlog_bytes_max as f64
    }

    /// Says where records wait and why, for the error about a full disk. None if that has not changed.
    pub(crate) fn describe_backlog(&self) -> Option<Arc<str>> {
        let mut counted = lock(&self.counters);
        let TierStatus { store, backlog_bytes, last_failure, .. } = &counted.status;
        let waited_s = counted.backlog_age_ms() / 1000;
        let text: Arc<str> = Arc::from(match (backlog_bytes, last_failure) {
            (0, _) => format!("records stay on disk until they are uploaded to {store}"),
            (bytes, Some(failure)) => format!("{bytes} B of records wait for upload to {store}: {failure}"),
            (bytes, None) => format!(
                "{bytes} B of records wait for upload to {store}: no upload has completed for {waited_s} s"
            ),
        });
        (counted.described.replace(text.clone()).as_ref() != Some(&text)).then_some(text)
    }

    pub(crate) fn status(&self, catalog: &SharedCatalog, config: &TierConfig) -> TierStatus {
        let pressure = self.pressure(config);
        let catalog = catalog.read();
        let counted = lock(&self.counters);
        TierStatus {
            partitions: catalog.partitions.len() as u64,
            objects: catalog.object_count(),
            object_bytes: catalog.object_bytes(),
            unpacked_bytes: catalog.unpacked_bytes(),
            backlog_age_ms: counted.backlog_age_ms(),
            pressure,
            is_owner: !counted.status.fenced && !self.outdated.initialized(),
            ..counted.status.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_settings_of_deleted_partitions_are_forgotten() {
        let (shared, [kept, deleted, new]) = (Shared::default(), [0, 1, 2].map(PartitionId));
        let configure = |id| {
            shared.retain(id, Retention::default());
            shared.set_compaction(id, Some(KeyCompaction::default()));
        };
        configure(kept);
        configure(deleted);
        shared.forget_deleted(|| {
            configure(new);
            BTreeSet::from([kept])
        });
        assert_eq!([kept, deleted, new].map(|id| shared.retention(id).is_some()), [true, false, true]);
        assert_eq!([kept, deleted, new].map(|id| shared.compaction(id).is_some()), [true, false, true]);
    }

    #[test]
    fn an_erasure_stops_compacting_a_partition_whose_compaction_is_turned_off() {
        let (shared, id) = (Shared::default(), PartitionId(0));
        lock(&shared.forced_compactions).insert(id, KeyCompaction::default());
        for compact in [true, false] {
            shared.follow_compaction(id, &PartitionSettings { compact, ..PartitionSettings::default() });
            assert_eq!(shared.compaction(id).is_some(), compact);
        }
    }
}
