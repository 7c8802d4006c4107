//! Counts the records that are not committed yet, and decides when they are flushed. The records themselves
//! wait in the engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::partition::Attached;

/// Appends wait this long for room while nothing is committed. After that they are refused at once.
const STALL_MAX: Duration = Duration::from_secs(5);

/// How long producers get to send the appends that follow their acknowledgements.
const FOLLOW_UP: Duration = Duration::from_millis(5);

/// What the next object will hold.
pub(super) struct Waiting {
    /// By [`Attached::id`].
    pub partitions: BTreeMap<u64, Arc<Attached>>,
    pub bytes: u64,
    /// The strictest values among the partitions.
    pub due_at: Instant,
    batch_bytes: u64,
    pub uploads_max: usize,
}

#[derive(Default)]
pub(super) struct Buffer {
    pub waiting: Option<Waiting>,
    /// Waiting and in flight.
    pub bytes: u64,
    /// When an append first found no room since the last commit.
    full_since: Option<Instant>,
    pub flushed_at: Option<Instant>,
    pub committed_at: Option<Instant>,
    /// The latency of the latest upload.
    pub upload_time: Duration,
}

impl Buffer {
    /// Counts an append. Returns whether the next flush is due earlier than before.
    pub(super) fn add(&mut self, partition: &Arc<Attached>, bytes: u64, now: Instant) -> bool {
        let (strategy, before) = (partition.strategy(), self.waiting.as_ref().map(|it| it.due_at));
        let due_at = self.due_at(now, strategy.timeout());
        let waiting = self.waiting.get_or_insert_with(|| Waiting {
            partitions: BTreeMap::new(),
            bytes: 0,
            due_at,
            batch_bytes: u64::MAX,
            uploads_max: usize::MAX,
        });
        waiting.partitions.entry(partition.id).or_insert_with(|| partition.clone());
        (self.bytes, waiting.bytes) = (self.bytes + bytes, waiting.bytes + bytes);
        waiting.batch_bytes = waiting.batch_bytes.min(strategy.batch_bytes());
        waiting.uploads_max = waiting.uploads_max.min(strategy.uploads_max());
        waiting.due_at = waiting.due_at.min(if waiting.bytes >= waiting.batch_bytes { now } else { due_at });
        before != Some(waiting.due_at)
    }

    /// A producer with few requests in flight appends only after a commit, and would otherwise wait for the
    /// timeout and the upload in turns. Flushes stay a timeout apart, which bounds the requests.
    fn due_at(&self, now: Instant, timeout: Duration) -> Instant {
        match self.flushed_at.zip(self.committed_at).filter(|(_, committed_at)| now < *committed_at + timeout)
        {
            Some((flushed_at, _)) => {
                let interval = self.flush_interval(timeout);
                (flushed_at + interval).max(now + FOLLOW_UP).min(now + interval)
            }
            None => now + timeout,
        }
    }

    /// If an upload takes about a timeout, the appends that follow its commit would just miss the next flush,
    /// which doubles their latency. The flush waits for them if that costs the others little.
    fn flush_interval(&self, timeout: Duration) -> Duration {
        let round_trip = self.upload_time + 2 * FOLLOW_UP;
        if round_trip.saturating_sub(timeout) <= timeout / 4 { round_trip.max(timeout) } else { timeout }
    }

    /// Makes the next flush due now.
    pub(super) fn hurry(&mut self, now: Instant) {
        self.waiting.iter_mut().for_each(|waiting| waiting.due_at = waiting.due_at.min(now));
    }

    /// Frees the room of records that are committed.
    pub(super) fn release(&mut self, bytes: u64) {
        let waiting = self.waiting.as_ref().map_or(0, |waiting| waiting.bytes);
        assert!(waiting + bytes <= self.bytes, "more bytes are released than were in flight");
        (self.bytes, self.full_since) = (self.bytes - bytes, None);
    }

    /// Until when an append that finds no room should wait. No later append could add to the next object.
    pub(super) fn wait_until(&mut self, now: Instant) -> Instant {
        self.hurry(now);
        *self.full_since.get_or_insert(now) + STALL_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_waits_only_for_an_upload_that_is_about_to_finish() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        for (upload_ms, due_ms) in [(30, 100), (100, 110), (115, 125), (116, 100), (2000, 100)] {
            let (flushed_at, committed_at, upload_time) = (Some(now), Some(now), ms(upload_ms));
            let buffer = Buffer { flushed_at, committed_at, upload_time, ..Buffer::default() };
            assert_eq!(buffer.due_at(now, ms(100)), now + ms(due_ms));
            assert_eq!(buffer.due_at(now, Duration::ZERO), now);
        }
    }
}
