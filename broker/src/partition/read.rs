//! Fetch: what a consumer may read, and the batches there.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::{BatchView, FetchOptions, Fetched, Offset};

use crate::partition::{Leader, offsets_records};

/// Which records a consumer sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Those before the high watermark.
    ReadUncommitted,
    /// Those before the last stable offset.
    ReadCommitted,
}

impl Isolation {
    pub(crate) fn of_level(level: i8) -> Isolation {
        if level == 1 { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
    }
}

impl Leader {
    /// The end of what a consumer may see.
    pub(crate) fn visible_end(&self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark(),
            Isolation::ReadCommitted => self.stable_offset(),
        }
    }

    /// A consumer may be ahead of the high watermark, because that of a new leader lags at first.
    pub(crate) fn check_fetch_offset(&self, offset: i64) -> Result<(), ResponseError> {
        match (self.log_start()..=self.marks.flushed().0 as i64).contains(&offset) {
            true => Ok(()),
            false if !self.knows_log_start() => Err(ResponseError::NotLeaderOrFollower),
            false => self.check_leadership().and(Err(ResponseError::OffsetOutOfRange)),
        }
    }

    /// Whether a read from `offset` may take long, so that others should not wait for it.
    pub(crate) fn is_cold(&self, offset: Offset) -> bool {
        offset < self.marks.local_start()
    }

    /// The visible batches from `from` on. With `options.wait` it waits for one, without a timeout.
    pub(crate) async fn read(
        &self,
        from: Offset,
        options: FetchOptions,
        isolation: Isolation,
    ) -> Result<Fetched, ResponseError> {
        if options.wait && isolation == Isolation::ReadCommitted {
            Box::pin(self.stable(from)).await?;
        }
        // The engine would go on waiting after the end of the leadership.
        if options.wait && !self.commits_locally() {
            self.committed(from.0 + 1).await?;
        }
        let mut fetched = self.log().fetch(from, options).await.map_err(|it| self.read_failed(&it))?;
        if isolation == Isolation::ReadCommitted {
            // Taken after the read. Without an open transaction it is the high watermark, which covers it.
            let end = Offset(self.stable_offset() as u64);
            fetched.batches.retain(|batch| batch.base_offset() < end);
            fetched.next = fetched.next.min(end);
        }
        // As a follower, the log would have transactions that this epoch knows nothing of.
        self.check_leadership()?;
        if let Some(wal) = self.storage.object_wal()
            && !fetched.batches.is_empty()
        {
            wal.count_read(!self.is_cold(from));
        }
        Ok(fetched)
    }

    /// The log start, the last stable offset and the high watermark for a fetch response. One without
    /// records tells the consumer that it is at the end, which a new leader does not know yet.
    pub(crate) fn fetch_offsets(&self, has_records: bool) -> Result<[i64; 3], ResponseError> {
        if !has_records && self.wal().high_watermark().is_none() {
            return Err(ResponseError::NotLeaderOrFollower);
        }
        let offsets = [self.log_start(), self.stable_offset(), self.high_watermark()];
        self.check_leadership()?;
        assert!(offsets[1] <= offsets[2], "the last stable offset is not above the high watermark");
        Ok(offsets)
    }

    /// The Kafka batch that clients get for a stored one. An empty one stands for records that another
    /// replica has compacted.
    pub(crate) fn kafka_batch(&self, stored: &BatchView) -> Option<Bytes> {
        if self.holds_groups() {
            return Some(offsets_records::translate(stored));
        }
        (!stored.body().is_empty()).then(|| stored.body_bytes())
    }
}
