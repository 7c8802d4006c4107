//! A partition that commits through the object WAL.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use thalweg::detail::{Watermarks, WriteResult};
use thalweg::{Batch, LeaderEpoch, Offset, Partition, Replica, Ticket};
use thalweg_io::mutex::unpoisoned;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::handle::Shared;
use super::{BufferStrategy, WalError};
use crate::tier::Tier;

/// How long closing waits for the last records.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default)]
struct Status {
    committed: Offset,
    ended: Option<WalError>,
}

/// What the handle and the WAL's tasks share.
pub(super) struct Attached {
    /// Differs each time that a partition is attached.
    pub id: u64,
    pub replica: Replica,
    pub epoch: LeaderEpoch,
    strategy: RwLock<Arc<dyn BufferStrategy>>,
    status: watch::Sender<Status>,
    /// The end of what is in objects, stored or in flight.
    sent: AtomicU64,
    is_closing: AtomicBool,
}

impl Attached {
    pub(super) fn new(
        id: u64,
        replica: Replica,
        epoch: LeaderEpoch,
        strategy: Arc<dyn BufferStrategy>,
    ) -> Attached {
        let (status, sent, is_closing) = Default::default();
        Attached { id, replica, epoch, strategy: RwLock::new(strategy), status, sent, is_closing }
    }

    pub(super) fn name(&self) -> &str {
        self.replica.partition().name()
    }

    pub(super) fn strategy(&self) -> Arc<dyn BufferStrategy> {
        unpoisoned(self.strategy.read()).clone()
    }

    pub(super) fn sent(&self) -> Offset {
        Offset(self.sent.load(Ordering::Acquire))
    }

    pub(super) fn set_sent(&self, end: Offset) {
        assert!(end >= self.committed(), "{}: committed records from {end} on count as unsent", self.name());
        self.sent.store(end.0, Ordering::Release);
    }

    pub(super) fn committed(&self) -> Offset {
        self.status.borrow().committed
    }

    pub(super) fn commit(&self, end: Offset) {
        // A later attachment may have replaced the records.
        if self.ended().is_none() {
            assert!(end <= self.sent(), "{}: records before {end} are committed but not sent", self.name());
            // The engine first, so that a read after an acknowledgement finds the record.
            drop(self.replica.set_high_watermark(end));
            self.status.send_modify(|status| status.committed = status.committed.max(end));
        }
    }

    pub(super) fn ended(&self) -> Option<WalError> {
        self.status.borrow().ended.clone()
    }

    pub(super) fn end(&self, why: WalError) {
        self.status.send_modify(|status| _ = status.ended.get_or_insert(why));
    }

    /// The end of the appends so far, once the engine has flushed them.
    pub(super) async fn flushed_end(&self) -> Result<Offset, WalError> {
        Ok(self.replica.write(self.epoch).submit().await?[0].end)
    }
}

/// Ends the attachment when the last handle is dropped.
pub(super) struct Attachment {
    pub wal: Arc<Shared>,
    pub partition: Arc<Attached>,
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.partition.end(WalError::Closed);
        self.wal.attached().remove(&self.partition.id);
    }
}

/// A hybrid or diskless partition that this process writes, for one epoch. Cheap to clone.
#[derive(Clone)]
pub struct WalPartition {
    pub(super) attachment: Arc<Attachment>,
    pub(super) epoch_start: Offset,
    pub(super) watermarks: Watermarks,
    pub(super) is_on_disk: bool,
}

impl std::fmt::Debug for WalPartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("WalPartition").field(&self.state().name()).field(&self.epoch()).finish()
    }
}

impl WalPartition {
    fn state(&self) -> &Arc<Attached> {
        &self.attachment.partition
    }

    fn wal(&self) -> &Shared {
        &self.attachment.wal
    }

    /// The tiered storage into which its records are merged.
    #[must_use]
    pub fn tier(&self) -> &Arc<Tier> {
        &self.wal().tier
    }

    /// The partition, for readers: they see what is committed.
    #[must_use]
    pub fn partition(&self) -> &Partition {
        self.replica().partition()
    }

    /// The replica, to read records that are not committed yet. Do not write through it.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.state().replica
    }

    /// Its start and end offsets.
    #[must_use]
    pub fn watermarks(&self) -> &Watermarks {
        &self.watermarks
    }

    /// Whether the engine keeps its records on disk, so that an append's own ticket means that they survive a
    /// restart on this machine.
    #[must_use]
    pub fn is_on_disk(&self) -> bool {
        self.is_on_disk
    }

    /// The end of what has been merged into segments.
    #[must_use]
    pub fn merged_end(&self) -> Option<Offset> {
        self.tier().remote_range(self.partition().id()).map(|range| range.end)
    }

    /// The epoch of its appends.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.state().epoch
    }

    /// The end of the log when it was opened.
    #[must_use]
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// The end of what the object store has confirmed.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.state().committed()
    }

    /// How its appends are buffered.
    pub(crate) fn buffer(&self) -> Arc<dyn BufferStrategy> {
        self.state().strategy()
    }

    /// Changes how later appends are buffered.
    pub fn set_buffer(&self, strategy: Arc<dyn BufferStrategy>) {
        *unpoisoned(self.state().strategy.write()) = strategy;
    }

    /// Whether an append should wait for [`room`](Self::room) first: the buffer is full, and the store has
    /// made progress lately.
    #[must_use]
    pub fn should_wait(&self) -> bool {
        self.wait_until().is_some()
    }

    fn wait_until(&self) -> Option<Instant> {
        let (wal, now) = (self.wal(), Instant::now());
        let mut buffer = wal.buffer();
        let until = (buffer.bytes >= wal.limits.buffer_bytes_max).then(|| buffer.wait_until(now))?;
        wal.wake_writer.notify_one();
        Some(until).filter(|until| now < *until && self.state().ended().is_none())
    }

    /// Waits until an append no longer [should wait](Self::should_wait). It may then still be refused.
    pub async fn room(&self) {
        loop {
            let released = self.wal().released.notified();
            let Some(until) = self.wait_until() else { return };
            let _ = timeout_at(until, released).await;
        }
    }

    /// Appends a batch, at exactly `expected` if that is given. The ticket resolves when the engine has it,
    /// which for a diskless partition is in memory only: wait until it is [`committed`](Self::committed).
    ///
    /// # Errors
    /// [`WalError::Full`], or why the partition has ended. Nothing was appended.
    pub fn append(&self, batch: Batch, expected: Option<Offset>) -> Result<Ticket<WriteResult>, WalError> {
        self.append_within(self.wal().limits.buffer_bytes_max, batch, expected)
    }

    /// As [`append`](Self::append), but producers that fill the buffer do not keep it out.
    pub(crate) fn append_urgent(&self, batch: Batch) -> Result<Ticket<WriteResult>, WalError> {
        self.append_within(self.wal().limits.buffer_bytes_max.saturating_mul(2), batch, None)
    }

    fn append_within(
        &self,
        bytes_max: u64,
        batch: Batch,
        expected: Option<Offset>,
    ) -> Result<Ticket<WriteResult>, WalError> {
        let (wal, state) = (self.wal(), self.state());
        let closing = state.is_closing.load(Ordering::Relaxed).then_some(WalError::Closed);
        state.ended().or(closing).map_or(Ok(()), Err)?;
        if wal.buffer().bytes >= bytes_max {
            wal.count(|stats| stats.overflows += 1);
            return Err(WalError::Full);
        }
        let write = match expected {
            Some(offset) => state.replica.write(state.epoch).append_at(offset, state.epoch, batch),
            None => state.replica.write(state.epoch).append(batch),
        };
        let (bytes, ticket) = (write.encoded_len_max(), write.submit());
        // After the write, so that the flush which takes these bytes also finds the batch.
        if wal.buffer().add(state, bytes, Instant::now()) {
            wal.wake_writer.notify_one();
        }
        Ok(ticket)
    }

    /// Resolves when the object store has the records before `end`. It has no timeout.
    ///
    /// # Errors
    /// Why the partition has ended. The records may still be committed.
    pub async fn committed(&self, end: Offset) -> Result<(), WalError> {
        let mut status = self.state().status.subscribe();
        let status = status.wait_for(|it| it.committed >= end || it.ended.is_some()).await;
        let status = status.map_err(|_| WalError::Closed)?;
        status.ended.clone().filter(|_| status.committed < end).map_or(Ok(()), Err)
    }

    /// Commits the appends so far without waiting for their batch timeout. It has no timeout.
    ///
    /// # Errors
    /// As [`committed`](Self::committed).
    pub async fn flush(&self) -> Result<(), WalError> {
        let end = self.state().flushed_end().await?;
        self.wal().buffer().hurry(Instant::now());
        self.wal().wake_writer.notify_one();
        self.committed(end).await
    }

    /// Whether the buffer is full, so that an append would be refused.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.wal().buffer().bytes >= self.wal().limits.buffer_bytes_max
    }

    /// Whether the partition [has ended](Self::ended).
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.state().ended().is_some()
    }

    /// Fails if the store has been recovered into another directory.
    pub(crate) async fn check_root(&self) -> Result<(), WalError> {
        self.wal().check_root().await
    }

    /// Resolves when the partition takes no more appends, with the reason.
    pub async fn ended(&self) -> WalError {
        self.committed(Offset(u64::MAX)).await.err().unwrap_or(WalError::Closed)
    }

    /// Refuses further appends, and tries briefly to commit the earlier ones.
    ///
    /// # Errors
    /// Some of them may not be committed.
    pub async fn close(&self) -> Result<(), WalError> {
        self.state().is_closing.store(true, Ordering::Relaxed);
        let flushed = timeout(DRAIN_TIMEOUT, self.flush()).await.unwrap_or(Err(WalError::Timeout));
        self.state().end(WalError::Closed);
        flushed
    }

    /// Counts a read for the metrics: a hit if the engine had the records, a miss if the store had to.
    pub fn count_read(&self, is_hit: bool) {
        self.wal()
            .count(|stats| *(if is_hit { &mut stats.cache_hits } else { &mut stats.cache_misses }) += 1);
    }
}
