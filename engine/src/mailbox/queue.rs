//! The bounded queue between callers and a shard.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock};

use crossbeam_queue::ArrayQueue;
use thalweg_io::Wake;
use thalweg_io::fork::Origin;
use thalweg_io::mutex::lock;
use thalweg_io::spin::SpinWait;

use crate::clock::ClockGuard;
use crate::config::MaintenanceConfig;
use crate::ids::ShardId;
use crate::mailbox::append::AppendError;
use crate::mailbox::appender::OpenAppenders;
use crate::mailbox::burst;
use crate::mailbox::callers::Callers;
use crate::mailbox::closing::Closing;
use crate::mailbox::fetch::ReadFrom;
use crate::mailbox::forecast::Forecast;
use crate::mailbox::gate::UploadGate;
use crate::mailbox::linger::Linger;
use crate::mailbox::priority::Classify;
use crate::mailbox::progress::Progress;
use crate::mailbox::refusal::ShardLosses;
use crate::mailbox::request::{AppendRequest, Request};
use crate::mailbox::slot::Driver;
use crate::mailbox::write::WriteRequest;
use crate::scheduler::SharedPolicy;

/// Why a request was not queued.
pub(crate) enum Refused {
    /// The queue or its byte budget is full.
    Full(Request),
    /// The shard no longer accepts requests.
    Ended(Request, AppendError),
}

/// The most bytes that appends with dropped tickets may hold while they wait for queue space. Their callers
/// get no backpressure, so beyond this limit new appends are refused.
const ABANDONED_BYTES_MAX: u64 = 1 << 30;
/// The memory that a waiting request takes besides its records, bytes.
const WAITING_BYTES: u64 = (size_of::<Waiting>() + 128) as u64;

/// A request that found the queue full, and waits in its lane's `waiters`.
pub(crate) struct Waiting {
    request: Mutex<Option<Request>>,
    /// The mailbox's total for dropped tickets. `charged` is this request's share of it.
    abandoned_bytes: Arc<AtomicU64>,
    charged: AtomicU64,
}

impl Waiting {
    /// Called when the ticket is dropped. A read-only request is cancelled, and any other keeps waiting.
    pub(crate) fn abandon(&self) {
        let mut request = lock(&self.request);
        match &*request {
            Some(
                Request::Append(AppendRequest { budget, .. }) | Request::Write(WriteRequest { budget, .. }),
            ) => {
                let bytes = budget + WAITING_BYTES;
                self.charged.fetch_add(bytes, Ordering::Relaxed);
                self.abandoned_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
            None | Some(Request::Control(_) | Request::Appender(_)) => {}
            Some(Request::Query(query)) if query.has_effect() => {}
            Some(Request::Fetch(_) | Request::Query(_)) => *request = None,
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.abandoned_bytes.fetch_sub(*self.charged.get_mut(), Ordering::Relaxed);
    }
}

/// A bounded queue, and the requests that wait for space in it, in FIFO order.
struct Lane {
    queue: ArrayQueue<Request>,
    waiters: Mutex<VecDeque<Arc<Waiting>>>,
    /// The length of `waiters`, readable without the lock.
    waiter_count: AtomicUsize,
}

impl Lane {
    fn new(requests_max: u32) -> Lane {
        Lane {
            queue: ArrayQueue::new(requests_max as usize),
            waiters: Mutex::new(VecDeque::new()),
            waiter_count: AtomicUsize::new(0),
        }
    }

    fn has_waiters(&self) -> bool {
        self.waiter_count.load(Ordering::Acquire) > 0
    }

    fn is_empty(&self) -> bool {
        // Check the waiters first, so that a request that is moving to the queue is not missed.
        !self.has_waiters() && self.queue.is_empty()
    }
}

/// The bounded queue of one shard: `limits.queue_requests_max` requests, and
/// `limits.queue_bytes_max` bytes of appends that are not acknowledged yet.
pub(crate) struct Mailbox {
    pub io_policy: Arc<SharedPolicy>,
    maintenance: Mutex<MaintenanceConfig>,
    pub forecast: Forecast,
    pub linger: Linger,
    pub progress: Progress,
    /// See [`ShardStats::last_backup_ms`](crate::ShardStats::last_backup_ms).
    pub last_backup_ms: AtomicU64,
    pub(super) format_version: AtomicU8,
    /// Set if the owner reserves space.
    pub classify: OnceLock<Classify>,
    pub clock_guard: OnceLock<ClockGuard>,
    /// Set if the engine owns its tiered storage.
    pub gate: OnceLock<Arc<UploadGate>>,
    /// A forked child must touch no lock or queue here: another thread may have been using it.
    pub origin: Origin,
    /// The thread that drives an owned shard.
    pub driver: OnceLock<Driver>,
    pub callers: Callers,
    /// For the callers that block on a lookup. Unset if the shard does not poll either.
    pub lookup_spin: OnceLock<SpinWait>,
    pub appenders: OpenAppenders,
    /// Whether the shard has had a compacted partition, which refuses records without keys.
    pub may_need_keys: AtomicBool,
    /// The number of changes to the partition table that the shard has applied.
    pub controls_applied: AtomicU64,
    /// The number of open bursts that have requests here and may add more.
    open_bursts: AtomicUsize,
    shard: ShardId,
    arrivals: Lane,
    /// Fetches and queries, which have their own lane so that they proceed while appends wait.
    reads: Lane,
    bytes: AtomicU64,
    bytes_max: u64,
    wake: Arc<Wake>,
    ended: OnceLock<AppendError>,
    /// Why the shard currently has no space for appends.
    full: Mutex<Option<AppendError>>,
    pub closing: Closing,
    /// Bytes of waiting appends whose tickets were dropped.
    abandoned_bytes: Arc<AtomicU64>,
    losses: Arc<ShardLosses>,
    /// The background job that was failing when the shard closed.
    failed_at_close: OnceLock<AppendError>,
}

#[allow(clippy::result_large_err, reason = "the request is the caller's, and moves either way")]
impl Mailbox {
    pub(crate) fn new(shard: ShardId, requests_max: u32, bytes_max: u64, wake: Arc<Wake>) -> Mailbox {
        Mailbox {
            io_policy: Arc::default(),
            maintenance: Mutex::default(),
            forecast: Forecast::default(),
            linger: Linger::default(),
            progress: Progress::default(),
            last_backup_ms: AtomicU64::new(0),
            format_version: AtomicU8::new(0),
            classify: OnceLock::new(),
            clock_guard: OnceLock::new(),
            gate: OnceLock::new(),
            origin: Origin::current(),
            driver: OnceLock::new(),
            callers: Callers::new(),
            may_need_keys: AtomicBool::new(false),
            controls_applied: AtomicU64::new(0),
            lookup_spin: OnceLock::new(),
            appenders: OpenAppenders::default(),
            open_bursts: AtomicUsize::new(0),
            shard,
            arrivals: Lane::new(requests_max),
            reads: Lane::new(requests_max),
            bytes: AtomicU64::new(0),
            bytes_max,
            wake,
            ended: OnceLock::new(),
            full: Mutex::new(None),
            closing: Closing::default(),
            abandoned_bytes: Arc::default(),
            losses: Arc::default(),
            failed_at_close: OnceLock::new(),
        }
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// Whether the calling thread drives the shard, and so must not block on it.
    pub(crate) fn is_driven_here(&self) -> bool {
        self.driver.get().is_some_and(|driver| driver.is_here())
    }

    /// Fails in a forked child.
    pub(crate) fn check_process(&self) -> Result<(), AppendError> {
        if self.origin.is_inherited() { Err(AppendError::Forked) } else { Ok(()) }
    }

    /// Bytes of appends that are not acknowledged yet.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The shard's lost appends.
    pub(crate) fn losses(&self) -> &Arc<ShardLosses> {
        &self.losses
    }

    /// Refuses a new append while waiting appends with dropped tickets hold too much memory.
    pub(crate) fn check_backlog(&self) -> Result<(), AppendError> {
        match self.abandoned_bytes.load(Ordering::Relaxed) > ABANDONED_BYTES_MAX {
            true => Err(AppendError::Backlog { shard: self.shard, limit: ABANDONED_BYTES_MAX }),
            false => Ok(()),
        }
    }

    /// Queues a request if there is space and no earlier request is waiting. Otherwise returns it.
    pub(crate) fn try_send(self: &Arc<Self>, request: Request) -> Result<(), Refused> {
        if self.ended().is_some() || !self.closing.admits(&request) {
            return Err(Refused::Ended(request, self.ended().cloned().unwrap_or(AppendError::Closed)));
        }
        let request = match request {
            // A query that was sent before a fetch takes effect before it.
            Request::Fetch(fetch) if self.reads.is_empty() => match self.callers.fetch_here(self, fetch) {
                Some(fetch) => Request::Fetch(fetch),
                None => return Ok(()),
            },
            request => request,
        };
        let lane = self.lane(&request);
        // The requests of this thread's burst may be what fills the lane.
        let full = |request| {
            burst::flush();
            Refused::Full(request)
        };
        if lane.has_waiters() {
            return Err(full(request));
        }
        let is_in_burst = std::ptr::eq(lane, &self.arrivals) && burst::join(self);
        self.push(lane, request).map_err(full)?;
        match is_in_burst {
            true => fence(Ordering::SeqCst),
            false => self.wake(),
        }
        self.refuse_if_ended();
        Ok(())
    }

    /// Queues a request. If the queue is full, the request waits until there is space.
    ///
    /// # Errors
    /// The request and the reason, if the shard no longer accepts requests.
    pub(crate) fn send(
        self: &Arc<Self>,
        request: Request,
    ) -> Result<Option<Arc<Waiting>>, (Request, AppendError)> {
        let request = match self.try_send(request) {
            Ok(()) => return Ok(None),
            Err(Refused::Ended(request, error)) => return Err((request, error)),
            Err(Refused::Full(request)) => request,
        };
        let lane = self.lane(&request);
        let waiting = Arc::new(Waiting {
            request: Mutex::new(Some(request)),
            abandoned_bytes: self.abandoned_bytes.clone(),
            charged: AtomicU64::new(0),
        });
        {
            let mut waiters = lock(&lane.waiters);
            waiters.push_back(waiting.clone());
            lane.waiter_count.fetch_add(1, Ordering::SeqCst);
        }
        // The shard may have freed space since `try_send`, before it could see this waiter.
        fence(Ordering::SeqCst);
        self.admit_waiting(lane);
        self.wake();
        self.refuse_if_ended();
        Ok(Some(waiting))
    }

    fn lane(&self, request: &Request) -> &Lane {
        match request {
            Request::Append(_) | Request::Control(_) | Request::Write(_) | Request::Appender(_) => {
                &self.arrivals
            }
            // Its position among the appends determines where the reader starts.
            Request::Fetch(fetch) if fetch.from == ReadFrom::Latest => &self.arrivals,
            Request::Fetch(_) | Request::Query(_) => &self.reads,
        }
    }

    /// Queues a request if the queue and the byte budget allow it.
    fn push(&self, lane: &Lane, request: Request) -> Result<(), Request> {
        let budget = match &request {
            Request::Append(append) => append.budget,
            Request::Write(write) => write.budget,
            _ => 0,
        };
        if budget > 0 {
            // An empty budget admits an append of any size, or a large append could never be sent.
            let fits = |before: u64| before == 0 || before + budget <= self.bytes_max;
            let add = |before: u64| fits(before).then_some(before + budget);
            if self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
                return Err(request);
            }
        }
        lane.queue.push(request).inspect_err(|_| {
            self.bytes.fetch_sub(budget, Ordering::Relaxed);
        })
    }

    /// Fails all queued requests if the shard has ended. Call it after a push and a fence, such as that of
    /// [`wake`](Self::wake).
    fn refuse_if_ended(&self) {
        if let Some(error) = self.ended.get() {
            // The shard may have drained the queue for the last time before the push.
            self.refuse_all(error);
        }
    }

    /// Moves waiting requests to the queue, in order, while there is space.
    fn admit_waiting(&self, lane: &Lane) {
        if !lane.has_waiters() {
            return;
        }
        let mut waiters = lock(&lane.waiters);
        while let Some(first) = waiters.front() {
            let mut request = lock(&first.request);
            if let Some(waiting) = request.take()
                && let Err(back) = self.push(lane, waiting)
            {
                *request = Some(back);
                return;
            }
            drop(request);
            waiters.pop_front();
            lane.waiter_count.fetch_sub(1, Ordering::Release);
        }
    }

    /// The next request from the lane of appends, replica writes and changes to the partition table.
    pub(crate) fn receive(&self) -> Option<Request> {
        self.arrivals.queue.pop()
    }

    /// The next fetch or query.
    pub(crate) fn receive_read(&self) -> Option<Request> {
        self.reads.queue.pop()
    }

    /// Whether fetches or queries are queued.
    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.queue.is_empty()
    }

    /// Whether the lane of appends has queued requests.
    pub(crate) fn has_arrivals(&self) -> bool {
        !self.arrivals.queue.is_empty()
    }

    /// The same, with the requests that wait for space in that lane.
    pub(crate) fn has_queued_changes(&self) -> bool {
        !self.arrivals.is_empty()
    }

    pub(crate) fn arrival_count(&self) -> usize {
        self.arrivals.queue.len()
    }

    /// Whether a new append would have to wait for space, whatever its size.
    pub(crate) fn is_queue_full(&self) -> bool {
        self.arrivals.has_waiters() || self.arrivals.queue.is_full()
    }

    /// Whether no request is queued or waiting for space.
    pub(crate) fn is_empty(&self) -> bool {
        self.arrivals.is_empty() && self.reads.is_empty()
    }

    /// Releases `budget` bytes, and queues the waiting requests that now fit.
    pub(crate) fn release(&self, budget: u64) {
        if budget > 0 {
            self.bytes.fetch_sub(budget, Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
        self.admit_waiting(&self.arrivals);
        self.admit_waiting(&self.reads);
    }

    pub(crate) fn maintenance(&self) -> MaintenanceConfig {
        *lock(&self.maintenance)
    }

    pub(crate) fn set_maintenance(&self, config: MaintenanceConfig) {
        *lock(&self.maintenance) = config;
    }

    /// Records why there is no space for appends. `None` means that there is space again.
    pub(crate) fn set_full(&self, error: Option<AppendError>) {
        *lock(&self.full) = error;
    }

    /// Why there is no space for appends, or `None` if there is.
    pub(crate) fn full(&self) -> Option<AppendError> {
        lock(&self.full).clone()
    }

    pub(crate) fn wake(&self) {
        self.wake.notify();
    }

    // Relaxed is enough: the fences in `Wake` ensure that a sleeping shard is woken when a burst ends.
    pub(super) fn begin_burst(&self) {
        self.open_bursts.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn end_burst(&self) {
        self.open_bursts.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn has_open_burst(&self) -> bool {
        self.open_bursts.load(Ordering::Relaxed) > 0
    }

    /// Ends the mailbox, and fails all queued and later requests. Only the first error is kept.
    pub(crate) fn end(&self, error: AppendError) {
        let error = self.ended.get_or_init(|| error);
        // Pairs with the fence after a push: either this thread sees the request, or the sender sees `ended`.
        fence(Ordering::SeqCst);
        self.refuse_all(error);
        self.closing.set_drained();
    }

    /// Why the shard ended, if it has.
    pub(crate) fn ended(&self) -> Option<&AppendError> {
        if self.origin.is_inherited() { Some(&AppendError::Forked) } else { self.ended.get() }
    }

    /// Keeps the failure of a background job for the caller of `close`.
    pub(crate) fn fail_close(&self, error: AppendError) {
        self.failed_at_close.get_or_init(|| error);
    }

    /// The error that `close` returns for a shard that did not halt, if any.
    pub(crate) fn close_error(&self) -> Option<AppendError> {
        self.losses.check_close().err().or_else(|| self.failed_at_close.get().cloned())
    }

    fn refuse_all(&self, error: &AppendError) {
        for lane in [&self.arrivals, &self.reads] {
            while let Some(request) = lane.queue.pop() {
                request.refuse(error.clone());
            }
            let waiters = std::mem::take(&mut *lock(&lane.waiters));
            lane.waiter_count.fetch_sub(waiters.len(), Ordering::Release);
            for request in waiters.iter().filter_map(|waiting| lock(&waiting.request).take()) {
                request.refuse(error.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::FileNumber;
    use crate::mailbox::query::QueryRequest;
    use crate::mailbox::slot::Slot;

    #[test]
    fn a_dropped_ticket_cancels_only_a_query_without_an_effect() {
        let survives = |query| {
            let request = Mutex::new(Some(Request::Query(query)));
            let waiting = Waiting { request, abandoned_bytes: Arc::default(), charged: AtomicU64::new(0) };
            waiting.abandon();
            lock(&waiting.request).is_some()
        };
        assert!(survives(QueryRequest::Check(FileNumber(1), Arc::new(Slot::new()))));
        assert!(!survives(QueryRequest::Stats(Arc::new(Slot::new()))));
    }
}
