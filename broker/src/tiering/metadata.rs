//! Uploads the metadata log ahead of its schedule.

use std::sync::Arc;
use std::time::Duration;

use thalweg::{Log, Offset};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::internal::tier::catalog::Conflict;
use thalweg_remote::tier::{Tier, TierError};
use tokio::sync::Mutex;

use crate::metadata::PARTITION;
use crate::tiering::History;

const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct MetadataUploads {
    log: Log,
    tier: Arc<Tier>,
    /// The partitions of a topic share one upload.
    turn: Mutex<()>,
}

impl MetadataUploads {
    pub(crate) fn new(log: &Log, tiering: &History) -> MetadataUploads {
        MetadataUploads { log: log.clone(), tier: tiering.tier.clone(), turn: Mutex::default() }
    }

    /// An offset after all changes that this broker has applied.
    pub(crate) async fn end(&self) -> Option<Offset> {
        Some(self.log.partition(PARTITION).ok()?.watermarks().await?.high_watermark())
    }

    pub(crate) fn is_stored(&self, end: Offset) -> bool {
        let range = self.log.partition(PARTITION).ok().and_then(|it| self.tier.remote_range(it.id()));
        range.is_some_and(|range| range.end >= end)
    }

    /// Uploads all changes that this broker has applied. It waits out an outage.
    pub(crate) async fn upload_all(&self) {
        let Some(end) = self.end().await else { return };
        while !matches!(self.upload_to(end).await, Ok(true)) {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Uploads the metadata unless the store has it up to `end`. Returns whether it has that now. Any node
    /// may do this, so it does not depend on the controller or its version.
    pub(crate) async fn upload_to(&self, end: Offset) -> Result<bool, TierError> {
        let Ok(partition) = self.log.partition(PARTITION) else { return Ok(false) };
        let is_stored = || self.is_stored(end);
        if is_stored() {
            return Ok(true);
        }
        let _turn = self.turn.lock().await;
        if is_stored() {
            return Ok(true);
        }
        match self.tier.flush_partition(partition.id()).await {
            // A log that an earlier release has rebuilt can differ from the store's. No wait cures that.
            Err(error @ TierError::Conflict(Conflict::Seam { .. })) => {
                tracing::error!(%error, "cannot upload the metadata: a recovery would lack all newer topics");
                Ok(true)
            }
            flushed => flushed.map(|()| is_stored()),
        }
    }
}
