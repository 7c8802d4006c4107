//! Where a partition starts and ends: ListOffsets and DeleteRecords.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use kafka_protocol::ResponseError;
use thalweg::{Offset, ReadFrom, ReplicaError};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::modes::WalError;
use tokio::time::timeout;

use crate::batch::find_by_time;
use crate::errors;
use crate::metadata::set_log_start;
use crate::partition::{Deployment, Isolation, Leader};

/// How long a request waits for a new leader to learn the high watermark.
const WATERMARK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long DeleteRecords waits for the producer state.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OffsetQuery {
    Latest,
    Earliest,
    /// The start of what is on this node (KIP-405).
    EarliestLocal,
    /// The last offset that the object store has (KIP-1005).
    LatestTiered,
    /// The first offset that tiered storage has yet to upload (KIP-1023).
    EarliestPendingUpload,
    /// The first record with the latest time (KIP-734).
    MaxTimestamp,
    /// The first record with this time or a later one.
    Timestamp(i64),
}

impl OffsetQuery {
    pub(crate) fn needs_end(self) -> bool {
        !matches!(self, OffsetQuery::Earliest | OffsetQuery::EarliestLocal)
    }
}

impl Leader {
    fn deleted_to(&self) -> Offset {
        let Deployment::Cluster { deleted_to, .. } = &self.deployment else { return Offset(0) };
        Offset(deleted_to.load(Relaxed))
    }

    pub(super) fn hide_before(&self, start: u64) {
        if let Deployment::Cluster { deleted_to, .. } = &self.deployment {
            deleted_to.fetch_max(start, Relaxed);
        }
    }

    pub(crate) fn log_start(&self) -> i64 {
        self.marks.log_start().max(self.deleted_to()).0 as i64
    }

    /// The log start for a fetch response, or -1 while it is not [certain](Self::knows_log_start).
    pub(super) fn reported_start(&self) -> i64 {
        if self.knows_log_start() { self.log_start() } else { -1 }
    }

    /// The log start, or a lower bound while it is not certain. Java's producer would take -1 as a reason to
    /// retry after `UNKNOWN_PRODUCER_ID`.
    pub(crate) fn log_start_min(&self) -> i64 {
        self.reported_start().max(self.deleted_to().0 as i64)
    }

    /// The first offset that a fetch accepts. Reads from the store obey the remote manifest, and the engine
    /// may learn of a trim there a second later.
    fn earliest(&self) -> i64 {
        let stored = self.tier.get().and_then(|tier| tier.remote_range(self.log().id()));
        self.log_start().max(stored.map_or(0, |range| range.start.0 as i64).min(self.local_start()))
    }

    pub(super) fn local_start(&self) -> i64 {
        self.marks.local_start().max(self.deleted_to()).0 as i64
    }

    pub(crate) fn high_watermark(&self) -> i64 {
        self.marks.high_watermark().max(self.wal().high_watermark().unwrap_or_default()).0 as i64
    }

    /// Whether the log start is certain. With an old remote manifest, a new leader does not know that the
    /// object store has the records before its disk's, and a consumer that was told so would skip them.
    pub(super) fn knows_log_start(&self) -> bool {
        let Deployment::Cluster { refreshes_min, .. } = &self.deployment else { return true };
        let awaited = refreshes_min.load(Acquire);
        if awaited == 0 || self.marks.log_start() < self.marks.local_start().max(Offset(1)) {
            return true;
        }
        let Some(tier) = self.tier.get() else { return true };
        // Asking for the count makes the node list the store, so the result is kept.
        let is_known = tier.refreshes() >= awaited;
        if is_known {
            refreshes_min.store(0, Release);
        }
        is_known
    }

    /// Waits until the high watermark is no lower than what an earlier leader has reported (KIP-207).
    async fn has_watermark(&self) -> Result<bool, ResponseError> {
        if self.wal().high_watermark().is_some() {
            return Ok(true);
        }
        let (_, epoch_start) = self.wal().epoch();
        timeout(WATERMARK_TIMEOUT, self.committed(epoch_start.0))
            .await
            .map_or(Ok(false), |it| it.map(|()| true))
    }

    /// An offset, the time of its record if the query is about time, and its leader epoch.
    pub(crate) async fn find_offset(
        &self,
        query: OffsetQuery,
        isolation: Isolation,
    ) -> Result<Option<(i64, i64, i32)>, ResponseError> {
        // The last stable offset depends on the log start if a transaction is open before the disk's records.
        let has_start = self.knows_log_start()
            || query == OffsetQuery::Latest
                && self.visible_end(isolation) >= self.log_start().min(self.high_watermark());
        if !has_start || (query.needs_end() && !self.has_watermark().await?) {
            return Err(ResponseError::OffsetNotAvailable);
        }
        let is_visible = |(offset, _): &(i64, i64)| *offset < self.visible_end(isolation);
        let found = match query {
            OffsetQuery::Latest => Some((self.visible_end(isolation), -1)),
            OffsetQuery::Earliest => Some((self.earliest(), -1)),
            OffsetQuery::EarliestLocal => Some((self.local_start(), -1)),
            OffsetQuery::LatestTiered => {
                let range = self.tier.get().and_then(|tier| tier.remote_range(self.log().id()));
                range.filter(|range| range.end.0 > 0).map(|range| (range.end.0 as i64 - 1, -1))
            }
            OffsetQuery::EarliestPendingUpload => {
                let range = self.tier.get().and_then(|tier| tier.remote_range(self.log().id()));
                Some((range.map_or(0, |range| range.end.0 as i64).max(self.log_start()), -1))
            }
            OffsetQuery::MaxTimestamp => self.latest_time().await?.filter(is_visible),
            OffsetQuery::Timestamp(time) => self.first_at_or_after(time).await?.filter(is_visible),
        };
        let Some((offset, timestamp)) = found else { return self.check_leadership().map(|()| None) };
        let epoch = self.epoch_of(offset).await;
        self.check_leadership().map(|()| Some((offset, timestamp, epoch)))
    }

    /// Offset and time of the first record with this time or a later one.
    pub(super) async fn first_at_or_after(
        &self,
        timestamp_ms: i64,
    ) -> Result<Option<(i64, i64)>, ResponseError> {
        // Records that are trimmed during the search are no answer.
        let mut reader =
            self.storage.segments.read(self.log(), ReadFrom::Timestamp(timestamp_ms)).skip_trimmed().to_end();
        while let Some(found) = reader.next_batch().await {
            let found = found.map_err(|error| self.read_failed(&error))?;
            let (base_offset, newest_ms) = (found.base_offset().0 as i64, found.header().max_timestamp_ms);
            if (0..timestamp_ms).contains(&newest_ms) {
                continue;
            }
            let Some(bytes) = self.kafka_batch(&found) else { continue };
            // A record before the log start offset is gone, though its batch is there.
            let first = find_by_time(&bytes, timestamp_ms, self.earliest() - base_offset, newest_ms);
            if let Some((delta, time)) = first.map_err(|_| ResponseError::CorruptMessage)? {
                return Ok(Some((base_offset + i64::from(delta), time)));
            }
        }
        Ok(None)
    }

    /// The first record with the latest time, by a binary search of at most 63 look-ups.
    async fn latest_time(&self) -> Result<Option<(i64, i64)>, ResponseError> {
        let Some(mut found) = self.first_at_or_after(0).await? else { return Ok(None) };
        let mut beyond = i64::MAX;
        while found.1 < beyond - 1 {
            let middle = found.1 + (beyond - found.1) / 2;
            match self.first_at_or_after(middle).await? {
                Some(later) => found = later,
                None => beyond = middle,
            }
        }
        Ok(Some(found))
    }

    /// Removes the records before `to`, or all that are committed. Returns the log start.
    pub(crate) async fn delete_records(&self, to: Option<i64>) -> Result<i64, ResponseError> {
        if !self.has_watermark().await? {
            return Err(ResponseError::LeaderNotAvailable);
        }
        let end = self.high_watermark();
        self.check_leadership()?;
        let to = Some(to.unwrap_or(end)).filter(|to| (0..=end).contains(to));
        let to = Offset(to.ok_or(ResponseError::OffsetOutOfRange)? as u64);
        if to > self.marks.log_start() || !self.knows_log_start() || self.store_starts_before(to).await {
            timeout(LOAD_TIMEOUT, self.load()).await.map_err(|_| ResponseError::RequestTimedOut)??;
            self.trim(to).await?;
        }
        // The copy that is about to replace this partition may lack the trim.
        if self.is_sealed() {
            return Err(ResponseError::NotLeaderOrFollower);
        }
        Ok(self.log_start_min().max(to.0 as i64))
    }

    /// Whether the store lacks a trim, as when an earlier attempt has reached only the replicas.
    async fn store_starts_before(&self, to: Offset) -> bool {
        let log = self.log();
        let tier = self.tier.holding(log).await;
        tier.is_some_and(|tier| tier.remote_range(log.id()).map_or(Offset(0), |range| range.start) < to)
    }

    /// Once a step may have taken effect, the outcome of a failure is unknown, and is reported as a timeout.
    async fn trim(&self, to: Offset) -> Result<(), ResponseError> {
        let log = self.log();
        let is_replicated = self.storage.object_wal().is_none();
        if let (Deployment::Cluster { node, key, .. }, true) = (&self.deployment, is_replicated) {
            set_log_start(node, *key, to.0).await.map_err(|refusal| refusal.error())?;
        }
        let is_only_step = self.commits_locally() && self.tier.holding(log).await.is_none();
        self.storage.segments.trim(log, to).await.map_err(|error| match error {
            _ if self.is_sealed() => ResponseError::NotLeaderOrFollower,
            WalError::Engine(ReplicaError::Control(error)) if is_only_step => errors::of_control(&error),
            error => {
                tracing::warn!(partition = log.name(), %error, "could not finish deleting records");
                ResponseError::RequestTimedOut
            }
        })
    }
}
