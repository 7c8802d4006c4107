//! A log from its history alone: when the disk is gone, list and get are enough.

use std::sync::Arc;

use thalweg::{ControlError, Log};

use crate::store::ObjectStore;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::manifest::log::ManifestLog;

/// Why a log was not made from its history.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// There are partitions already.
    #[error("the data directory has {0} partitions: recover into a new one")]
    NotEmpty(usize),
    /// Nothing was ever kept there.
    #[error("{0}: there is no history of a log")]
    Nothing(String),
    /// The store, or what is in it.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// The log took no partition.
    #[error("{name}: {source}")]
    Create {
        /// The partition.
        name: String,
        /// What the log said.
        source: ControlError,
    },
}

/// What came back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Recovered {
    /// Partitions.
    pub partitions: u64,
    /// Offsets that they cover.
    pub offsets: u64,
    /// Bytes of their batches.
    pub bytes: u64,
}

/// Makes every partition of a history in an empty log: each begins where its history ends, and readers get
/// what is before that from the store. The history is this log's from then on; whoever had it is refused.
/// `progress` hears of partitions made, and of how many there are.
///
/// # Errors
/// [`RecoverError`]. What was made so far stays: begin again with a new directory.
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
    // Until all is made the history is nobody's: a log that lacks some of it would let go of that.
    let nobody = u128::from_le_bytes(*uuid::Uuid::new_v4().as_bytes());
    let mut manifest = ManifestLog::open(store, copy, nobody, true).await?;
    if manifest.catalog().read().number == 0 {
        return Err(RecoverError::Nothing(url));
    }
    // First of all: a log that still lives must not go on while its partitions are taken over.
    manifest.take_ownership(|_| Vec::new()).await?;
    let all: Vec<_> = manifest.catalog().read().partitions.values().cloned().collect();
    let mut recovered = Recovered::default();
    let mut changes = Vec::with_capacity(all.len());
    for kept in &all {
        let name = kept.meta.name.as_str();
        let failed = |source| RecoverError::Create { name: name.to_owned(), source };
        let partition = log.start_create(name, kept.meta.config).await.map_err(failed)?;
        if kept.end().0 > 0 {
            partition.begin_at(kept.end()).await.map_err(failed)?;
        }
        changes.push(Change::Partition(TieredPartition { id: partition.id(), ..kept.meta.clone() }));
        recovered.partitions += 1;
        recovered.offsets += kept.end().0 - kept.meta.start.0;
        recovered.bytes += kept.bytes();
        progress(recovered.partitions, all.len() as u64);
    }
    manifest.transfer_to(log.identity(), changes).await?;
    Ok(recovered)
}
