//! Rebuilds a log from its object store after the disk is lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use thalweg::internal::LogExt;
use thalweg::{ControlError, Log, Retention};

use crate::store::ObjectStore;
use crate::tier::cursors::restore_cursors;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::PartitionEntry;
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::manifest::log::ManifestLog;
use crate::tier::manifest::versions::VERSIONS;
use crate::tier::roles::OBJECT_WAL_OWNER;

/// Why a recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The log already has partitions.
    #[error("the data directory already has {0} partitions: recover into a new one")]
    NotEmpty(usize),
    /// The store has no remote manifest.
    #[error("{0}: the store contains no tiered data; check the URL and its prefix")]
    Nothing(String),
    /// The store failed, or its manifest cannot be used.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// The log could not create a partition.
    #[error("cannot create partition {name}: {source}")]
    Create {
        /// The partition.
        name: String,
        /// The log's error.
        source: ControlError,
    },
}

/// What a recovery has restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Recovered {
    /// Partitions.
    pub partitions: u64,
    /// Offsets that they cover.
    pub offsets: u64,
    /// Bytes of their batches.
    pub bytes: u64,
}

/// Creates the store's partitions in an empty log. Each starts where its remote data ends, and earlier
/// offsets are read from the store. The log becomes the owner, and the previous owner is fenced. `progress`
/// gets the number of partitions created and the total.
///
/// # Errors
/// [`RecoverError`]. The partitions that were created remain, so retry with a new directory.
pub async fn recover(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
    mut progress: impl FnMut(u64, u64),
) -> Result<Recovered, RecoverError> {
    let there = log.partitions().len();
    if there > 0 {
        return Err(RecoverError::NotEmpty(there));
    }
    let url = store.url().to_owned();
    // Use a temporary owner until all partitions exist: a log that owned the manifest would drop the
    // partitions that it lacks.
    let nobody = u128::from_le_bytes(*uuid::Uuid::new_v4().as_bytes());
    let mut manifest = ManifestLog::open(store, copy, nobody, true).await?;
    if manifest.catalog().read().number == 0 {
        return Err(RecoverError::Nothing(url));
    }
    if manifest.catalog().read().owner == OBJECT_WAL_OWNER {
        let reason = "this is the data of diskless topics or of an ObjectLog, and needs no recovery: start \
            the broker or the program on its store. Recover a broker with a disk from its store's root";
        return Err(TierError::Damaged { store: url, name: VERSIONS.into(), reason: reason.into() }.into());
    }
    // Fence first: the previous owner may still be running.
    manifest.take_ownership(|_| Vec::new()).await?;
    let all: Vec<_> = manifest.catalog().read().partitions.values().cloned().collect();
    // A deleted partition's entry stays for a while, even if a later partition has its name.
    let latest: BTreeMap<_, _> = all.iter().map(|it| (&it.meta.name, it.meta.number)).collect();
    let (all, deleted): (Vec<_>, Vec<_>) = all.iter().partition(|it| latest[&it.meta.name] == it.meta.number);
    let mut recovered = Recovered::default();
    let mut changes = Vec::from_iter(deleted.iter().map(|it| Change::Dropped(it.meta.number)));
    for kept in &all {
        changes.push(create_partition(log, kept).await?);
        recovered.partitions += 1;
        recovered.offsets += kept.end().0 - kept.meta.start.0;
        recovered.bytes += kept.bytes();
        progress(recovered.partitions, all.len() as u64);
    }
    restore_cursors(log, &changes).await?;
    manifest.transfer_to(log.identity(), changes).await?;
    Ok(recovered)
}

/// Creates a partition that starts where its entry ends. Returns the change that gives the entry its id.
pub(super) async fn create_partition(log: &Log, entry: &PartitionEntry) -> Result<Change, RecoverError> {
    let name = entry.meta.name.as_str();
    let failed = |source| RecoverError::Create { name: name.to_owned(), source };
    let mut config = entry.meta.config;
    if !config.tiered {
        // A new partition cannot have one.
        config.store_retention = Retention::default();
    }
    let partition = log.start_recreate(name, config).await.map_err(failed)?;
    if entry.end().0 > 0 {
        partition.begin_at(entry.end()).await.map_err(failed)?;
    }
    Ok(Change::Partition(TieredPartition { id: partition.id(), ..entry.meta.clone() }))
}
