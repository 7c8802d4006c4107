//! The topics' partitions during a recovery. Opening the hybrid and diskless ones fences their writers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use futures_util::{StreamExt, stream};
use thalweg::internal::memory::Memory;
use thalweg::{Batch, FetchError, LeaderEpoch, Log, Offset, PartitionConfig, Retention};
use thalweg_cluster::image::PartitionKey;
use thalweg_remote::internal::modes::{Storage, StorageConfig};
use thalweg_remote::internal::tier::Roles;
use thalweg_remote::modes::{Durability, PartitionOptions, StorageMode, WalBackend, WalError};
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{Tier, TierConfig, TierError};
use tokio::time::timeout;

use crate::batch;
use crate::clock::now_ms;
use crate::partition::{LoadError, ProducerStates};
use crate::producers::ProducersSnapshot;
use crate::recovery::outcomes::Markers;
use crate::recovery::reading::{Failures, read};
use crate::recovery::scan::{Tail, Tails};

const SCANS_AT_ONCE: u64 = 16;
/// The part of a memory limit for each of them. A scan holds a few batches, which may be large.
const SCAN_BYTES: u64 = 128 << 20;
/// The offsets at the end of each partition that are searched for markers, which may prove a commit.
const SCAN_OFFSETS: u64 = 10_000;
/// The object WAL retries for ever.
const MARKERS_TIMEOUT: Duration = Duration::from_secs(120);

/// A partition that the metadata has.
pub(super) struct Wanted {
    pub key: PartitionKey,
    /// In the engine.
    pub name: String,
    /// If it is hybrid or diskless, which of them, and the epoch with which to take it over.
    pub in_store: Option<(StorageMode, LeaderEpoch)>,
    /// Whether it was changing to local mode, and so may have later records on the lost disk.
    pub may_be_local: bool,
    /// The producer snapshot of an earlier release, if no transaction that began before it is open.
    pub seed: Option<ProducersSnapshot>,
}

/// A cluster's nodes respect only claims on single partitions, so the recovery acts as one more node.
struct LeadsAll;

impl Roles for LeadsAll {
    fn leads(&self, _: &str) -> bool {
        true
    }

    fn maintains(&self) -> bool {
        false
    }

    fn retentions(&self, _: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async { BTreeMap::new() })
    }

    fn deleted(&self, _: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
}

pub(super) struct Partitions {
    pub tails: Tails,
    /// Names and errors.
    pub unreadable: Vec<(String, String)>,
    open: BTreeMap<PartitionKey, Arc<dyn WalBackend>>,
    /// Where each hybrid or diskless partition is merged.
    wal_tiers: BTreeMap<PartitionKey, Arc<Tier>>,
    pub producers: Arc<ProducerStates>,
    storage: Storage,
    tier: Arc<Tier>,
    store: Arc<dyn ObjectStore>,
}

/// Whether objects are corrupt, missing or archived. The other partitions must be recovered all the same.
fn is_loss(error: &WalError) -> bool {
    match error {
        WalError::Store(error) => error.is_unreadable(),
        WalError::Tier(error) => matches!(**error, TierError::Damaged { .. }),
        other => matches!(other, WalError::Missing { .. }),
    }
}

impl Partitions {
    pub(super) async fn open(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        tier: Arc<Tier>,
        tier_config: TierConfig,
        wanted: Vec<Wanted>,
        is_cluster: bool,
    ) -> Result<Partitions, TierError> {
        let mut config = StorageConfig::new(store.clone());
        (config.disk, config.disk_tier) = (Some(log.clone()), Some(tier.clone()));
        (config.tier, config.engine.limits) = (tier_config, log.limits().clone());
        config.roles = is_cluster.then(|| Arc::new(LeadsAll) as _);
        let (tails, unreadable, open, wal_tiers) = Default::default();
        let producers = ProducerStates::open(log).await;
        let mut partitions = Partitions {
            tails,
            unreadable,
            open,
            wal_tiers,
            producers,
            storage: Storage::new(config),
            tier,
            store,
        };
        for mode in [StorageMode::Hybrid, StorageMode::Diskless] {
            let of_mode = wanted.iter().filter(|it| it.in_store.is_some_and(|(own, _)| own == mode));
            partitions.take_over(mode, Vec::from_iter(of_mode)).await?;
        }
        for local in wanted.iter().filter(|it| it.in_store.is_none()) {
            partitions.open.extend(log.partition(&local.name).map(|it| (local.key, Arc::new(it) as _)));
        }
        let opened = Vec::from_iter(wanted.iter().filter(|it| partitions.open.contains_key(&it.key)));
        let scans = Vec::from_iter(opened.iter().map(|it| partitions.scan(it)));
        let at_once = Memory::limit().share(SCAN_BYTES, 1, SCANS_AT_ONCE) as usize;
        let scans: Vec<_> = stream::iter(scans).buffered(at_once).collect().await;
        for (wanted, scanned) in opened.into_iter().zip(scans) {
            let (tail, loss) = scanned?;
            partitions.tails.insert(wanted.key, tail);
            partitions.unreadable.extend(loss.map(|error| (wanted.name.clone(), error.to_string())));
        }
        Ok(partitions)
    }

    async fn take_over(&mut self, mode: StorageMode, wanted: Vec<&Wanted>) -> Result<(), TierError> {
        let (storage, options) = (&self.storage, &PartitionOptions::new(mode));
        if wanted.is_empty() && !storage.has_writers(mode).await.map_err(|it| self.failed(it))? {
            return Ok(());
        }
        let started = &storage.start(mode).await;
        if let Some(error) = started.clone().err().filter(|error| !is_loss(error)) {
            return Err(self.failed(error));
        }
        let attaching = wanted.iter().map(|wanted| async move {
            started.clone()?;
            storage.register(&wanted.name, options);
            storage.attach(&wanted.name, options, wanted.in_store.map(|(_, epoch)| epoch)).await
        });
        let attached = join_all(attaching).await;
        for (wanted, attached) in wanted.into_iter().zip(attached) {
            match attached {
                Ok(partition) => {
                    self.wal_tiers.insert(wanted.key, partition.tier().clone());
                    self.open.insert(wanted.key, Arc::new(partition));
                }
                Err(error) if is_loss(&error) => {
                    self.tails.insert(wanted.key, Tail { end: i64::MAX, ..Tail::default() });
                    self.unreadable.push((wanted.name.clone(), error.to_string()));
                }
                Err(error) => return Err(self.failed(error)),
            }
        }
        Ok(())
    }

    /// How a partition ends, and the error if it has lost an object.
    async fn scan(&self, wanted: &Wanted) -> Result<(Tail, Option<FetchError>), TierError> {
        let (log, tier) =
            (self.open[&wanted.key].partition(), self.wal_tiers.get(&wanted.key).unwrap_or(&self.tier));
        let marks = log.watermarks().await.ok_or(TierError::Stopped)?;
        let from = marks.log_start().max(Offset(marks.log_end().0.saturating_sub(SCAN_OFFSETS)));
        let mut tail = Tail { end: marks.log_end().0.cast_signed(), ..Tail::default() };
        let mut loss = read((&*self.store, tier), log, from, |batch| tail.visit(batch)).await?;
        let is_on_disk = !matches!(wanted.in_store, Some((StorageMode::Diskless, _)));
        let mut failures = Failures::default();
        // Their snapshot in the store knows the transactions that began earlier.
        let producers = loop {
            match self.producers.recover((log, &marks), is_on_disk, tier, wanted.seed.clone()).await {
                Ok(producers) => break producers,
                Err(LoadError::Read(error)) => {
                    if failures.lost(&*self.store, &error).await?.is_some() {
                        loss = Some(error);
                        break Vec::new();
                    }
                }
                Err(error) => return Err(self.failed(WalError::Invalid(error.to_string()))),
            }
        };
        let open = producers.into_iter().filter(|it| it.open_from.is_some());
        tail.open.extend(open.map(|it| (it.producer.id, it.producer.epoch)));
        tail.is_complete = wanted.in_store.is_some() && !wanted.may_be_local && loss.is_none();
        tail.has_all_markers = from == Offset(0) && loss.is_none();
        Ok((tail, loss))
    }

    /// Appends markers, and waits until the store has them.
    pub(super) async fn write_markers(&self, markers: &Markers, is_commit: bool) -> Result<(), TierError> {
        self.append(markers, is_commit).await.map_err(|error| self.failed(error))
    }

    async fn append(&self, markers: &Markers, is_commit: bool) -> Result<(), WalError> {
        // The caller's log may not know Kafka's batch format, and then refuses it in a compacted partition.
        let mut compacted = Vec::new();
        for (key, _) in markers {
            let partition = self.open[key].partition();
            let config = partition.describe().await.ok_or(WalError::Closed)?.config;
            if config.compact {
                partition.configure(PartitionConfig::default().with_compact(false)).await?;
                compacted.push(partition);
            }
        }
        let now = now_ms();
        let appending = try_join_all(markers.iter().map(|(key, producer)| {
            let bytes = batch::marker((producer.id, producer.epoch), is_commit, 0, now);
            let marker = Batch::Opaque { count: 1, max_timestamp_ms: now, bytes };
            self.open[key].append(marker, Durability::Committed)
        }));
        timeout(MARKERS_TIMEOUT, appending).await.unwrap_or(Err(WalError::Timeout))?;
        self.tier.flush().await?;
        for partition in compacted {
            partition.configure(PartitionConfig::default().with_compact(true)).await?;
        }
        Ok(())
    }

    fn failed(&self, error: WalError) -> TierError {
        match error {
            WalError::Store(error) => error.into(),
            other => TierError::Damaged {
                store: self.store.url().to_owned(),
                name: "the topics' partitions".to_owned(),
                reason: other.to_string(),
            },
        }
    }
}
