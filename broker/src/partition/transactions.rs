//! Transactions in a partition: markers, the last stable offset, and what a consumer must skip.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use thalweg::{Ack, FetchOptions, Offset, OpaqueTransaction};
use tokio::time::{Instant, timeout, timeout_at};

use crate::batch::{self, BatchHeader, transaction_part};
use crate::clock::now_ms;
use crate::partition::append::RECHECK_AFTER;
use crate::partition::{Guarded, Leader};
use crate::producers::{ActiveProducer, Marker, ProducerEpoch, Search};
use crate::protocol::StoredBatch;

/// The producer and the first offset of an aborted transaction, as a fetch response lists it.
pub(crate) type AbortedTransaction = (i64, i64);

impl Leader {
    /// The end of what `read_committed` consumers see. If the log may have transactions from before this
    /// leader, call [`load`](Self::load) first.
    pub(super) fn stable_offset(&self) -> i64 {
        // Read first: a batch below it has then opened its transaction.
        let end = self.high_watermark();
        let Ok(mut producers) = self.producers() else { return end };
        (producers.stable_offset(end as u64) as i64).max(self.log_start().min(end))
    }

    /// Resolves when no open transaction holds back the record at `next`. It has no timeout.
    pub(super) async fn stable(&self, next: Offset) -> Result<(), ResponseError> {
        loop {
            let (appended, end) = (self.ended.notified(), self.high_watermark() as u64);
            if end <= next.0 || self.stable_offset() as u64 > next.0 {
                return Ok(());
            }
            tokio::select! { () = appended => {}, advanced = self.committed(end + 1) => advanced? }
        }
    }

    /// Whether a batch has to be verified by its transaction's coordinator.
    pub(crate) fn needs_verification(&self, header: &BatchHeader) -> bool {
        header.is_transactional() && !self.producers().is_ok_and(|it| it.is_in_transaction(header))
    }

    /// Appends a marker, and waits for its commit. It has no timeout.
    pub(crate) async fn write_marker(self: &Arc<Self>, marker: &Marker) -> Result<(), ResponseError> {
        self.load().await?;
        self.check_can_commit()?;
        let appending = loop {
            self.wal().ready().await;
            let unsealed = self.ended.notified();
            if let Some(appending) = self.submit_marker(marker)? {
                break appending;
            }
            self.check_leadership()?;
            let _ = timeout(RECHECK_AFTER, unsealed).await;
        };
        self.committed(appending.await?.base_offset + 1).await
    }

    /// None while the partition is sealed.
    fn submit_marker(self: &Arc<Self>, marker: &Marker) -> Result<Option<Guarded>, ResponseError> {
        let (Marker { producer, is_commit, stamp }, now) = (*marker, now_ms());
        let bytes = batch::marker((producer.id, producer.epoch), is_commit, stamp.coordinator_epoch, now);
        let mut producers = self.producers()?;
        if self.is_sealed() {
            return Ok(None);
        }
        // Only consumers would otherwise drop the transactions that have ended.
        producers.stable_offset(self.high_watermark() as u64);
        Ok(Some(self.submit(producers.begin_marker(marker, now)?, bytes, (1, now), Ack::Flushed)))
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

    /// The aborted transactions among stable batches that follow each other in the log. If the search for
    /// their markers takes too long, the batches are cut before the first that is still undecided.
    pub(crate) async fn aborted_among(
        &self,
        batches: &mut Vec<StoredBatch>,
        deadline: Instant,
    ) -> Result<Vec<AbortedTransaction>, ResponseError> {
        let (mut aborted, mut open) = (Vec::new(), BTreeMap::new());
        for batch in batches.iter() {
            match transaction_part(&batch.bytes) {
                Some(OpaqueTransaction::Records { producer }) => {
                    open.entry(producer).or_insert(batch.base_offset);
                }
                Some(OpaqueTransaction::Abort { producer }) => aborted.extend(open.remove_entry(&producer)),
                Some(OpaqueTransaction::Commit { producer }) => _ = open.remove(&producer),
                _ => {}
            }
        }
        let last = batches.last().and_then(|it| Some((it.base_offset, BatchHeader::read(&it.bytes).ok()?)));
        let end = last.map_or(0, |(base, header)| base + i64::from(header.last_offset_delta) + 1);
        let mut searches = Vec::from_iter(open.keys().map(|producer| Search::new(*producer, end as u64)));
        timeout_at(deadline, self.search(&mut searches)).await.unwrap_or(Ok(()))?;
        for (search, (producer, first)) in searches.iter().zip(open) {
            match search.is_aborted {
                Some(true) => aborted.push((producer, first)),
                Some(false) => {}
                None => batches.retain(|batch| batch.base_offset < first),
            }
        }
        aborted.sort_unstable_by_key(|(_, first)| *first);
        Ok(aborted)
    }

    /// Finds the outcomes of transactions in memory, or else in the log.
    async fn search(&self, searches: &mut [Search]) -> Result<(), ResponseError> {
        loop {
            for search in searches.iter_mut().filter(|it| it.is_aborted.is_none()) {
                self.producers()?.recall(search);
            }
            let undecided = searches.iter_mut().filter(|it| it.is_aborted.is_none());
            let undecided = Vec::from_iter(undecided);
            let Some(from) = undecided.iter().map(|it| it.to).min() else { return Ok(()) };
            let reading = self.log().fetch(Offset(from), FetchOptions { wait: true, ..Default::default() });
            let fetched = reading.await.map_err(|error| self.read_failed(&error))?;
            let parts = fetched.batches.iter().map(|it| (it.base_offset().0, transaction_part(it.body())));
            let markers = Vec::from_iter(parts.filter_map(|(offset, part)| match part? {
                OpaqueTransaction::Commit { producer } => Some((producer, offset, false)),
                OpaqueTransaction::Abort { producer } => Some((producer, offset, true)),
                _ => None,
            }));
            for search in undecided {
                (search.to, search.is_aborted) =
                    match markers.iter().find(|(id, at, _)| *id == search.producer && *at >= search.to) {
                        Some((_, offset, is_aborted)) => (*offset, Some(*is_aborted)),
                        None => (search.to.max(fetched.next.0), None),
                    };
                self.producers()?.remember(*search);
            }
        }
    }
}
