//! What an appender shares with its shard and with the threads that wait for its records.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::Poll;

use event_listener::{Event, listener};
use rustc_hash::FxHashMap;
use thalweg_io::mutex::lock;
use thalweg_io::spsc::{Consumer, Padded};

use crate::config::Config;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::mailbox::burst;
use crate::mailbox::doorbell::{Bell, Doorbell};
use crate::mailbox::refusal::{Destination, Refusal};
use crate::mailbox::slot::{Driver, Receipt, Slot};

/// Opens or closes an appender. It keeps its place among the appends, and writes nothing.
pub(crate) enum AppenderRequest {
    Open(Box<OpenRequest>),
    Close(PartitionId),
}

pub(crate) struct OpenRequest {
    pub status: Arc<AppenderStatus>,
    pub buffer: Consumer,
    /// The partition, and the epoch of its losses when the request was made.
    pub destination: Destination,
    /// For the first offset.
    pub slot: Arc<Slot<Result<Offset, AppendError>>>,
}

impl AppenderRequest {
    pub(crate) fn partition(&self) -> PartitionId {
        match self {
            AppenderRequest::Open(request) => request.status.partition,
            AppenderRequest::Close(partition) => *partition,
        }
    }

    /// A shard that refuses a `Close` has ended or is closing, which also ends its appenders.
    pub(crate) fn refuse(self, error: AppendError) {
        if let AppenderRequest::Open(request) = self {
            request.slot.fill(Err(error));
        }
    }
}

/// How far an appender has come, and why it has stopped.
pub(crate) struct AppenderStatus {
    pub partition: PartitionId,
    /// Armed while the shard does not look at the buffer.
    pub bell: Bell,
    /// Whether the offsets are set.
    is_open: AtomicBool,
    is_stopped: AtomicBool,
    needs_keys: AtomicBool,
    /// Whether the shard leaves the records in the buffer, because the upload backlog is at its limit.
    is_held: AtomicBool,
    /// The offset after the appended records. Only the appender writes it.
    end: Padded<AtomicU64>,
    durable_end: Padded<AtomicU64>,
    /// Notified when records have become durable, or the appender has stopped.
    changed: Event,
    outcome: Mutex<Outcome>,
}

struct Outcome {
    /// No record from this offset on will become durable.
    stop: Option<(Offset, AppendError)>,
    /// The receipt of a refusal that no caller has received.
    unread: Option<Refusal>,
    destination: Destination,
    is_dropped: bool,
}

impl AppenderStatus {
    pub(crate) fn new(destination: Destination) -> AppenderStatus {
        AppenderStatus {
            partition: destination.partition,
            bell: Bell::default(),
            is_open: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            needs_keys: AtomicBool::new(false),
            is_held: AtomicBool::new(false),
            end: Padded::default(),
            durable_end: Padded::default(),
            changed: Event::new(),
            outcome: Mutex::new(Outcome { stop: None, unread: None, destination, is_dropped: false }),
        }
    }

    /// Sets the first offset, once all records before it are durable.
    pub(crate) fn open(&self, start: Offset) {
        self.set_end(start);
        self.set_durable_end(start);
        self.is_open.store(true, Ordering::Release);
        // The event allocates on its first use, which must not be an append's.
        drop(self.changed.listen());
    }

    pub(crate) fn end(&self) -> Offset {
        Offset(self.end.0.load(Ordering::Relaxed))
    }

    #[inline]
    pub(crate) fn set_end(&self, end: Offset) {
        self.end.0.store(end.0, Ordering::Relaxed);
    }

    pub(crate) fn durable_end(&self) -> Offset {
        Offset(self.durable_end.0.load(Ordering::Acquire))
    }

    /// [`notify`](Self::notify) must follow.
    pub(crate) fn set_durable_end(&self, end: Offset) {
        self.durable_end.0.store(end.0, Ordering::Release);
    }

    pub(crate) fn notify(&self) {
        self.changed.notify(usize::MAX);
    }

    #[inline]
    pub(crate) fn needs_keys(&self) -> bool {
        self.needs_keys.load(Ordering::Relaxed)
    }

    pub(crate) fn set_needs_keys(&self, needs_keys: bool) {
        self.needs_keys.store(needs_keys, Ordering::Relaxed);
    }

    pub(crate) fn is_held(&self) -> bool {
        self.is_held.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// The offset from which no record will become durable, if the appender has stopped.
    pub(crate) fn missing_from(&self) -> Option<Offset> {
        self.is_stopped().then(|| lock(&self.outcome).stop.as_ref().map(|(from, _)| *from)).flatten()
    }

    /// Whether a running shard has refused some of its records.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(lock(&self.outcome).stop, Some((_, AppendError::AppenderStopped { .. })))
    }

    /// Ends the appender at `from`, unless it already ends there or earlier.
    fn stop(&self, from: Offset, error: AppendError) {
        self.stop_with(lock(&self.outcome), from, |_| error);
    }

    /// Ends the appender at its last durable record, because its shard has ended.
    pub(crate) fn fail(&self, error: AppendError) {
        self.stop(self.durable_end(), error);
    }

    /// Ends the appender because a running shard has refused its records from `from` on. They count as lost
    /// unless a caller receives the error.
    pub(crate) fn refuse(&self, from: Offset, cause: &AppendError) {
        if *cause == AppendError::NoSuchPartition(self.partition) {
            return self.stop(from, cause.clone());
        }
        self.stop_with(lock(&self.outcome), from, |outcome| {
            let refusal = Refusal::by_shard(cause, std::slice::from_ref(&outcome.destination));
            outcome.unread = (!outcome.is_dropped).then_some(refusal);
            let (partition, cause) = (self.partition, Arc::new(cause.clone()));
            AppendError::AppenderStopped { partition, missing_from: from, cause }
        });
    }

    /// Ends the appender after the records that `take_rest` finds in its buffer. An append that races with it
    /// is either among those, or sees the stop after the fence of its doorbell.
    pub(crate) fn stop_after(&self, error: AppendError, take_rest: impl FnOnce() -> Offset) {
        let outcome = lock(&self.outcome);
        self.is_stopped.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.stop_with(outcome, take_rest(), |_| error);
    }

    fn stop_with(
        &self,
        mut outcome: MutexGuard<'_, Outcome>,
        from: Offset,
        error: impl FnOnce(&mut Outcome) -> AppendError,
    ) {
        // Before a refusal gets its number: an append after a later mark must fail, as no flush covers it.
        self.is_stopped.store(true, Ordering::Release);
        if outcome.stop.as_ref().is_none_or(|(earlier, _)| from < *earlier) {
            outcome.stop = Some((from, error(&mut outcome)));
        }
        drop(outcome);
        self.notify();
    }

    /// Why the appender has stopped, for a caller that returns it to the program.
    #[cold]
    pub(crate) fn receive_error(&self) -> AppendError {
        let mut outcome = lock(&self.outcome);
        let (_, error) = outcome.stop.clone().expect("the appender has stopped");
        // A later failure of the shard replaces the refusal, and fails every flush anyway.
        outcome.unread.take().into_iter().for_each(|mut refusal| refusal.received());
        error
    }

    /// Records that the appender was dropped, so that a refusal which it has not returned is a loss.
    pub(crate) fn abandon(&self) {
        let mut outcome = lock(&self.outcome);
        outcome.is_dropped = true;
        outcome.unread = None;
    }

    /// Whether the records before `end` are durable, once that is decided for each of them. A caller that
    /// learns where the missing records begin relies on the earlier ones.
    pub(crate) fn has_stored(&self, end: Offset) -> Option<bool> {
        let awaited = self.missing_from().map_or(end, |from| from.min(end));
        let durable = self.durable_end();
        (durable >= awaited).then_some(durable >= end)
    }

    /// Waits until `check` has a result. It runs again whenever records become durable or the appender stops.
    pub(crate) async fn wait_for<T>(
        &self,
        driver: Option<Driver>,
        mut check: impl FnMut() -> Option<T>,
    ) -> Result<T, AppendError> {
        loop {
            if let Some(result) = check() {
                return Ok(result);
            }
            listener!(self.changed => changed);
            if let Some(result) = check() {
                return Ok(result);
            }
            if poll_fn(|it| Poll::Ready(driver.is_some_and(|driver| driver.would_sleep(it.waker())))).await {
                return Err(AppendError::WouldWaitForItself);
            }
            burst::flush();
            changed.await;
        }
    }
}

/// A shard's appenders, as callers see them: from the request that opens one until it is dropped.
#[derive(Default)]
pub(crate) struct OpenAppenders {
    pub doorbell: Padded<Doorbell>,
    /// The log's lock under which atomic appends are checked and sent.
    pub atomic_order: OnceLock<Arc<Mutex<()>>>,
    /// The log's settings, which size the buffers.
    pub config: OnceLock<Arc<Config>>,
    by_partition: Mutex<FxHashMap<PartitionId, Arc<AppenderStatus>>>,
    /// The length of `by_partition`, readable without the lock.
    count: AtomicUsize,
}

impl OpenAppenders {
    pub(crate) fn insert(&self, status: &Arc<AppenderStatus>) -> Result<(), AppendError> {
        // A shard cannot refuse its part of an atomic append, so that is queued by now or refused whole.
        let _between_atomics = self.atomic_order.get().map(|order| lock(order));
        let mut all = lock(&self.by_partition);
        if all.contains_key(&status.partition) {
            return Err(AppendError::HasAppender(status.partition));
        }
        all.insert(status.partition, status.clone());
        self.count.store(all.len(), Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn remove(&self, partition: PartitionId) {
        let mut all = lock(&self.by_partition);
        all.remove(&partition);
        self.count.store(all.len(), Ordering::Relaxed);
    }

    /// Sets which appenders are held. The shard must then be woken.
    pub(crate) fn hold(&self, is_held: impl Fn(PartitionId) -> bool) {
        lock(&self.by_partition)
            .iter()
            .for_each(|(id, it)| it.is_held.store(is_held(*id), Ordering::Relaxed));
    }

    fn get(&self, partition: PartitionId) -> Option<Arc<AppenderStatus>> {
        let has_any = self.count.load(Ordering::Relaxed) > 0;
        has_any.then(|| lock(&self.by_partition).get(&partition).cloned()).flatten()
    }

    /// Refuses another append to a partition that has an appender.
    pub(crate) fn check(&self, partition: PartitionId) -> Result<(), AppendError> {
        self.get(partition).map_or(Ok(()), |_| Err(AppendError::HasAppender(partition)))
    }

    /// The partition's appender, if it may have records that the shard has not seen.
    pub(crate) fn writing(&self, partition: PartitionId) -> Option<Arc<AppenderStatus>> {
        self.get(partition).filter(|status| status.is_open.load(Ordering::Acquire))
    }
}
