//! Rebuilds a data directory from an object store, and stores the result there too.
//!
//! After a crash at any point, the directory refuses to start and the store can be recovered again.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use thalweg::Log;
use thalweg_cluster::node::{NodeError, mark_recovered};
use thalweg_remote::internal::tier::{
    CorruptObject, OWNER_CHECK_INTERVAL, TierExt, read_catalog_root, rehearse, verify_partition,
};
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{self, RecoverError, Recovered, Tier, TierConfig, TierError};
use tokio::time::{Instant, sleep_until};

use crate::clock;
use crate::metadata::{Change, PARTITION};
use crate::recovery::journals::Journals;
use crate::recovery::outcomes::Outcomes;
use crate::recovery::partitions::{Partitions, Wanted};
use crate::recovery::{Applied, STATED, StatedDefaults};
use crate::settings::Settings;
use crate::tiering::{self, HistoryError, UNFINISHED_RECOVERY};
use crate::transactions::record::Record;

/// What a recovery has done.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Recovery {
    /// What the remote manifest had. Diskless partitions are not counted.
    pub recovered: Recovered,
    /// Whether the store is that of a cluster, so that the directory needs `thalweg cluster init`.
    pub is_cluster: bool,
    /// Transactions that were open in a partition, and were aborted there.
    pub aborted_transactions: usize,
    /// Partitions with corrupt or missing objects, each with its error. Transactions there may hang.
    pub unreadable: Vec<(String, String)>,
    /// The name of each partition in the engine, its mode, and the offset at which it continues.
    pub(super) ends: Vec<(String, StorageMode, i64)>,
}

/// Why a recovery failed. Start again with a new directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The store could not be taken over.
    #[error(transparent)]
    Partitions(#[from] RecoverError),
    /// The store has lost records of the metadata log. Nothing there was changed.
    #[error(
        "object {} of the metadata log is corrupt or missing: {}. Restore it from a backup, or from the \
         archive if it is archived. The previous owner was not fenced",
        .0.object,
        .0.reason
    )]
    MetadataLost(CorruptObject),
    /// The broker's state could not be read or stored.
    #[error("cannot restore the broker's state")]
    State(#[from] HistoryError),
    /// The directory could not be marked as a cluster's.
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Takes `store` over for the empty `log` in `data_dir`, and fences its previous owner. Open transactions are
/// ended, committed offsets are limited to the ends of their partitions, and producer ids and leader epochs
/// skip those that the previous owner may have given out.
///
/// `store` should retry its requests. `progress` gets the number of partitions created, and the total.
///
/// # Errors
/// [`RecoveryError`].
pub async fn recover(
    log: &Log,
    data_dir: &Path,
    store: Arc<dyn ObjectStore>,
    progress: impl FnMut(u64, u64),
) -> Result<Recovery, RecoveryError> {
    if let count @ 1.. = log.partitions().len() {
        return Err(RecoverError::NotEmpty(count).into());
    }
    let (copy, failed) = (tiering::copy(data_dir)?, |error| HistoryError::Tier(TierError::Store(error)));
    copy.create(UNFINISHED_RECOVERY, Bytes::new()).await.map_err(failed)?;
    let recovered = take_over(log, &store, &copy, progress).await?;
    let noticed_by = Instant::now() + 2 * OWNER_CHECK_INTERVAL;
    if Journals::exist(log) {
        let objects = read_catalog_root(&*copy).await.map_err(HistoryError::from)?.objects;
        clock::begin_at(data_dir, objects.values().map(|it| it.meta.created_ms).max().unwrap_or(0));
    }
    let recovery = reconcile(log, store, copy.clone()).await?;
    if recovery.is_cluster {
        mark_recovered(log, data_dir)?;
    }
    // A previous owner acknowledges the records of local topics until it notices.
    sleep_until(noticed_by).await;
    copy.delete(UNFINISHED_RECOVERY).await.map_err(failed)?;
    Ok(Recovery { recovered, ..recovery })
}

/// Fences the store's owner, and creates its partitions in the empty `log`.
pub(super) async fn take_over(
    log: &Log,
    store: &Arc<dyn ObjectStore>,
    copy: &Arc<dyn ObjectStore>,
    progress: impl FnMut(u64, u64),
) -> Result<Recovered, RecoveryError> {
    // Before the fencing: an owner that still runs may have the only intact copy.
    verify_metadata(&**store).await?;
    Ok(tier::recover(log, store.clone(), copy.clone(), progress).await?)
}

async fn verify_metadata(store: &dyn ObjectStore) -> Result<(), RecoveryError> {
    let lost = verify_partition(store, PARTITION).await.map_err(RecoverError::from)?;
    lost.map_or(Ok(()), |lost| Err(RecoveryError::MetadataLost(lost)))
}

/// The steps of [`recover`] that write nothing to the store. The directory can be read, but no broker starts
/// on it.
///
/// # Errors
/// [`RecoveryError`].
pub async fn drill(
    log: &Log,
    data_dir: &Path,
    store: Arc<dyn ObjectStore>,
    progress: impl FnMut(u64, u64),
) -> Result<Recovery, RecoveryError> {
    let copy = tiering::copy(data_dir)?;
    copy.create(UNFINISHED_RECOVERY, Bytes::new()).await.map_err(|error| HistoryError::Tier(error.into()))?;
    verify_metadata(&*store).await?;
    Ok(Recovery { recovered: rehearse(log, store, copy, progress).await?, ..Recovery::default() })
}

/// The part of [`recover`] that follows [`tier::recover`], for a caller that has run that itself.
///
/// # Errors
/// [`HistoryError`]. Start again with a new directory.
pub async fn bring_metadata_home(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
) -> Result<(), HistoryError> {
    reconcile(log, store, copy).await.map(drop)
}

async fn reconcile(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
) -> Result<Recovery, HistoryError> {
    if !Journals::exist(log) {
        return Ok(Recovery::default());
    }
    let tier = start_tier(log, store.clone(), copy).await?;
    let mut journals = Journals::read(log, (&*store, &tier)).await?;
    let (wanted, decisions) = (journals.partitions(&tier).await?, journals.decisions()?);
    settle(log, (store, tier), journals, wanted, decisions).await
}

/// Retention may depend on the broker's configuration, which is not known here.
fn tier_config() -> TierConfig {
    TierConfig { check_interval_ms: u64::MAX, ..TierConfig::default() }
}

pub(super) async fn start_tier(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
) -> Result<Arc<Tier>, HistoryError> {
    Ok(Arc::new(Tier::start_within(log, store, copy, tier_config(), false).await?))
}

/// Ends the open transactions, and stores the journals in line with the partitions.
pub(super) async fn settle(
    log: &Log,
    (store, tier): (Arc<dyn ObjectStore>, Arc<Tier>),
    mut journals: Journals,
    wanted: Vec<Wanted>,
    decisions: Vec<Record>,
) -> Result<Recovery, HistoryError> {
    let mode = |it: &Wanted| it.in_store.map_or(StorageMode::Local, |(mode, _)| mode);
    let names = Vec::from_iter(wanted.iter().map(|it| (it.key, it.name.clone(), mode(it))));
    let metadata = journals.values(PARTITION);
    // Opening a hybrid or diskless partition erases its retention, which alone shows the former defaults.
    if StatedDefaults::stored(|key| metadata.get(key)).is_none() {
        let mut applied = Applied::default();
        applied.add_log(log).await;
        applied.add_manifest(&tier.catalog_root(), false);
        if Applied::needs_diskless(metadata) {
            applied.add_diskless(store.clone()).await;
        }
        metadata.put(Change::put(STATED, &applied.defaults(metadata, &Settings::default())?));
    }
    let partitions =
        Partitions::open(log, store, tier.clone(), tier_config(), wanted, journals.has_assignments).await?;
    let outcomes = Outcomes::decide(&partitions.tails, decisions);
    // In this order, a repeated recovery finds a decision to commit until it is carried out, and never finds
    // one whose transaction was aborted here.
    partitions.write_markers(&outcomes.commits, true).await?;
    journals.reconcile(&partitions.tails, &outcomes.completed)?;
    let (is_cluster, unreadable) =
        (journals.is_cluster(), [&journals.unreadable[..], &partitions.unreadable].concat());
    journals.store(&tier).await?;
    partitions.write_markers(&outcomes.aborts, false).await?;
    // The first write to a tiered partition then does not need the store.
    partitions.producers.save(true).await?;
    let end = |(key, name, mode)| {
        Some((name, mode, partitions.tails.get(&key).map_or(0, |it| it.end))).filter(|it| it.2 < i64::MAX)
    };
    Ok(Recovery {
        ends: names.into_iter().filter_map(end).collect(),
        recovered: Recovered::default(),
        is_cluster,
        aborted_transactions: outcomes.aborted_transactions(),
        unreadable,
    })
}
