//! A leader's part in a planned change of leader: it leaves no acknowledged record uncommitted.
//!
//! With `acks=1` a leader acknowledges a record from its own disk, and a successor has only the committed
//! records for certain. So the leader [stops its writes](Leader::stop_writes), and then
//! [commits what it has acknowledged](Leader::commit_acknowledged).
//!
//! The leader is not told if the change is called off, and the change may also come late. So it takes writes
//! again after a short pause, but for some longer it acknowledges only those that are committed.

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use thalweg::Offset;
use thalweg_io::mutex::lock;

use crate::partition::Leader;

/// How long writes wait for the successor. They are then refused before they are stored, so that their
/// retries are no duplicates.
const PAUSE: Duration = Duration::from_secs(2);
/// How long `acks=1` waits for the commit. It exceeds the timeouts of a request for a change of leader.
const COMMIT_FOR: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct HandoverState {
    /// The end of the records that this leader has acknowledged before their commit.
    acknowledged_end: Offset,
    stopped_at: Option<Instant>,
}

impl HandoverState {
    fn has_stopped_within(&self, time: Duration) -> bool {
        self.stopped_at.is_some_and(|stopped_at| stopped_at.elapsed() < time)
    }
}

impl Leader {
    /// Makes new writes wait. From here on, no write is acknowledged before its commit.
    pub(crate) fn stop_writes(&self) {
        lock(&self.handover).stopped_at = Some(Instant::now());
    }

    pub(super) fn has_stopped_writes(&self) -> bool {
        self.is_leaving.load(SeqCst) || lock(&self.handover).has_stopped_within(PAUSE)
    }

    /// Whether the records before `end` may be acknowledged before their commit. If so, they count as
    /// acknowledged.
    pub(super) fn try_acknowledge_early(&self, end: Offset) -> bool {
        let mut handover = lock(&self.handover);
        if self.is_leaving.load(SeqCst) || handover.has_stopped_within(COMMIT_FOR) {
            return false;
        }
        handover.acknowledged_end = handover.acknowledged_end.max(end);
        true
    }

    /// Commits the records that were acknowledged before the call, and returns whether that has succeeded. It
    /// has no timeout.
    pub(crate) async fn commit_acknowledged(&self) -> bool {
        // This broker may have acknowledged records in an earlier epoch too.
        let (_, epoch_start) = self.wal().epoch();
        let end = lock(&self.handover).acknowledged_end.max(epoch_start);
        if self.wal().high_watermark() >= Some(end) {
            return true;
        }
        // The flush only ends the wait for a full WAL object. If it is refused, the commit may still come.
        let _ = self.wal().flush().await;
        self.wal().committed(end).await.is_ok()
    }
}
