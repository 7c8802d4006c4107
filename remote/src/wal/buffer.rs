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

    /// When to flush an append made `now`. Soon after a commit, the timeout counts from the last flush: a
    /// producer with few requests in flight would otherwise wait for the timeout and the upload in turns.
    /// Flushes stay a timeout apart, which bounds the request rate.
    fn due_at(&self, now: Instant, timeout: Duration) -> Instant {
        match self.flushed_at.zip(self.committed_at).filter(|(_, committed_at)| now < *committed_at + timeout)
        {
            Some((flushed_at, _)) => (flushed_at + timeout).max(now + FOLLOW_UP).min(now + timeout),
            None => now + timeout,
        }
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

    /// The deadline of an append that finds the buffer full. It also makes the next flush due now, because no
    /// more appends can join it.
    pub(super) fn wait_until(&mut self, now: Instant) -> Instant {
        self.hurry(now);
        *self.full_since.get_or_insert(now) + STALL_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_stay_a_timeout_apart_and_leave_time_for_the_appends_that_follow_a_commit() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        for (upload_ms, due_ms) in [(30, 100), (100, 105), (2000, 2005)] {
            let now = start + ms(upload_ms);
            let buffer = Buffer { flushed_at: Some(start), committed_at: Some(now), ..Buffer::default() };
            assert_eq!(buffer.due_at(now, ms(100)), start + ms(due_ms));
            assert_eq!(buffer.due_at(now, Duration::ZERO), now);
        }
    }
}
