//! Rebuilds a log from its object store after the disk is lost.

use std::sync::Arc;

use thalweg::Log;

use super::accept::Acceptance;
use super::error::RecoverError;
use crate::store::ObjectStore;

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
    progress: impl FnMut(u64, u64),
) -> Result<Recovered, RecoverError> {
    let mut plan = plan(log, store, copy).await?;
    plan.fence().await?;
    let recovered = plan.recovered();
    plan.apply_with(progress).await.map(|()| recovered)
}

/// As [`recover`], but it writes nothing to the store. The log gets the manifest of the store's owner, which
/// lets its readers use that store.
///
/// # Errors
/// As [`recover`].
pub async fn rehearse(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
    progress: impl FnMut(u64, u64),
) -> Result<Recovered, RecoverError> {
    let mut plan = plan(log, store, copy).await?;
    plan.manifest.update_copy().await?;
    plan.change_directory(progress).await.map(|()| plan.recovered())
}

async fn plan(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
) -> Result<Acceptance, RecoverError> {
    if let count @ 1.. = log.partitions().len() {
        return Err(RecoverError::NotEmpty(count));
    }
    let plan = Acceptance::new(log, store.clone(), copy, true).await?;
    let has_log = plan.root().number > 0;
    has_log.then_some(plan).ok_or_else(|| RecoverError::Nothing(store.url().to_owned()))
}

impl Acceptance {
    fn recovered(&self) -> Recovered {
        Recovered {
            partitions: self.steps.replaced.len() as u64,
            offsets: self.steps.replaced.iter().map(|it| it.end().0 - it.meta.start.0).sum(),
            bytes: self.steps.replaced.iter().map(|it| it.bytes()).sum(),
        }
    }
}
