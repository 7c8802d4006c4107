//! Reads from a store that may have lost objects.

use thalweg::{BatchView, FetchError, Offset, Partition, ReadFrom};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{Tier, TierError};

use crate::tiering::has_manifest;

/// Failed reads of one offset, while the store responds, after which its object counts as lost.
const READS_MAX: u32 = 3;

/// The failed reads of one partition. A single one does not tell an outage from a missing object.
#[derive(Default)]
pub(super) struct Failures {
    offset: Offset,
    count: u32,
}

impl Failures {
    /// The offset whose object is corrupt or missing. None if the read should be repeated.
    pub(super) async fn lost(
        &mut self,
        store: &dyn ObjectStore,
        error: &FetchError,
    ) -> Result<Option<Offset>, TierError> {
        let (FetchError::History { offset, .. } | FetchError::CorruptHistory { offset, .. }) = *error else {
            return Err(error.clone().into());
        };
        has_manifest(store).await?;
        *self = Failures { offset, count: if offset == self.offset { self.count + 1 } else { 1 } };
        Ok((self.count >= READS_MAX).then_some(offset))
    }
}

/// Visits the kept batches from `next` on. Goes on after a lost object, and returns the last such error.
pub(super) async fn read(
    (store, tier): (&dyn ObjectStore, &Tier),
    partition: &Partition,
    mut next: Offset,
    mut visit: impl FnMut(&BatchView),
) -> Result<Option<FetchError>, TierError> {
    let (mut failures, mut loss) = (Failures::default(), None);
    let mut reader = partition.read(ReadFrom::Offset(next)).skip_trimmed().to_end();
    while let Some(batch) = reader.next_batch().await {
        match batch {
            Ok(batch) => {
                visit(&batch);
                next = batch.end_offset();
            }
            Err(error) => {
                if let Some(offset) = failures.lost(store, &error).await? {
                    let end = tier.end_of_run(partition.id(), offset).await?;
                    (next, loss) = (end.ok_or_else(|| error.clone())?, Some(error));
                }
                reader = partition.read(ReadFrom::Offset(next)).skip_trimmed().to_end();
            }
        }
    }
    Ok(loss)
}
