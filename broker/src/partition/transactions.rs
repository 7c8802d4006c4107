//! Transactions in a partition: markers and the last stable offset.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use thalweg::Ack;

use crate::batch::{self, BatchHeader};
use crate::partition::{Guarded, Leader};
use crate::producers::{ActiveProducer, Marker, ProducerEpoch};

impl Leader {
    /// The end of what `read_committed` consumers see. If the log may have transactions from before this
    /// leader, call [`load`](Self::load) first.
    pub(super) fn stable_offset(&self) -> i64 {
        // Read first: a batch below it has then opened its transaction.
        let end = self.high_watermark();
        let start = self.log_start_min();
        let Ok(mut producers) = self.producers() else { return end };
        (producers.stable_offset(end as u64) as i64).max(start.min(end))
    }

    /// Whether a batch has to be verified by its transaction's coordinator.
    pub(crate) fn needs_verification(&self, header: &BatchHeader) -> bool {
        header.is_transactional() && !self.producers().is_ok_and(|it| it.is_in_transaction(header))
    }

    /// Appends a marker, and waits for its commit. It has no timeout.
    pub(crate) async fn write_marker(self: &Arc<Self>, marker: &Marker) -> Result<(), ResponseError> {
        self.load().await?;
        // Retention waits for this marker, and the followers may be behind because their disks are full.
        if !self.producers()?.has_open(marker.producer.id) {
            self.check_can_commit()?;
        }
        let appending = self.until_decided(|| self.submit_marker(marker).transpose()).await??;
        self.committed(appending.await?.base_offset + 1).await
    }

    /// None while the partition is sealed.
    fn submit_marker(self: &Arc<Self>, marker: &Marker) -> Result<Option<Guarded>, ResponseError> {
        let Marker { producer, is_commit, stamp } = *marker;
        let host_ms = crate::clock::now_ms();
        let bytes = batch::marker((producer.id, producer.epoch), is_commit, stamp.coordinator_epoch, host_ms);
        let mut producers = self.producers()?;
        if self.is_sealed() {
            return Ok(None);
        }
        // Only consumers would otherwise drop the transactions that have ended.
        producers.stable_offset(self.high_watermark() as u64);
        let ticket = producers.begin_marker(marker, self.clock.now_ms())?;
        Ok(Some(self.submit(ticket, bytes, (1, host_ms), Ack::Flushed)))
    }

    /// Aborts a transaction that no coordinator will end (KIP-664).
    pub(crate) async fn force_abort(self: &Arc<Self>, producer: ProducerEpoch) -> Result<(), ResponseError> {
        self.load().await?;
        let marker = self.producers()?.forced_abort(producer)?;
        self.write_marker(&marker).await
    }

    pub(crate) async fn active_producers(&self) -> Result<Vec<ActiveProducer>, ResponseError> {
        self.load().await?;
        Ok(self.producers()?.active())
    }

    /// When the oldest open transaction began, ms since the Unix epoch.
    pub(crate) fn oldest_open_ms(&self) -> Option<i64> {
        self.producers().ok()?.oldest_open_ms()
    }
}
