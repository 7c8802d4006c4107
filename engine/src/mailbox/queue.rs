//! The bounded queue between callers and a shard.

use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock};

use thalweg_io::Wake;
use thalweg_io::fork::Origin;
use thalweg_io::mutex::lock;
use thalweg_io::spin::SpinWait;

use crate::clock::ClockGuard;
use crate::config::{Config, MaintenanceConfig};
use crate::ids::ShardId;
use crate::mailbox::append::AppendError;
use crate::mailbox::appender::OpenAppenders;
use crate::mailbox::burst;
use crate::mailbox::callers::Callers;
use crate::mailbox::closing::Closing;
use crate::mailbox::fetch::ReadFrom;
use crate::mailbox::forecast::Forecast;
use crate::mailbox::gate::UploadGate;
use crate::mailbox::lane::{Lane, WAITING_BYTES, Waiting};
use crate::mailbox::linger::Linger;
use crate::mailbox::priority::Classify;
use crate::mailbox::progress::Progress;
use crate::mailbox::query::QueryRequest;
use crate::mailbox::refusal::ShardLosses;
use crate::mailbox::relay::Relay;
use crate::mailbox::request::Request;
use crate::mailbox::slot::Driver;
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
    /// Set in a guest of a shared log. It takes all requests, and the lanes stay empty.
    pub relay: Option<Arc<dyn Relay>>,
    /// A forked child must touch no lock or queue here: another thread may have been using it.
    pub origin: Origin,
    /// The thread that drives an owned shard.
    pub driver: OnceLock<Driver>,
    pub callers: Callers,
    /// For the callers that block on a lookup. Unset if the shard does not poll either.
    pub lookup_spin: OnceLock<SpinWait>,
    pub appenders: OpenAppenders,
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
    requests_max: usize,
    wake: Arc<Wake>,
    ended: OnceLock<AppendError>,
    pub closing: Closing,
    /// Bytes of waiting appends whose tickets were dropped.
    abandoned_bytes: Arc<AtomicU64>,
    losses: Arc<ShardLosses>,
    /// Replaces `losses` in a former guest, whose losses and marks outlast its takeover.
    pub inherited_losses: OnceLock<Arc<ShardLosses>>,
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
            relay: None,
            origin: Origin::current(),
            driver: OnceLock::new(),
            callers: Callers::new(),
            controls_applied: AtomicU64::new(0),
            lookup_spin: OnceLock::new(),
            appenders: OpenAppenders::default(),
            open_bursts: AtomicUsize::new(0),
            shard,
            arrivals: Lane::new(requests_max),
            reads: Lane::new(requests_max),
            bytes: AtomicU64::new(0),
            bytes_max,
            requests_max: requests_max as usize,
            wake,
            ended: OnceLock::new(),
            closing: Closing::default(),
            abandoned_bytes: Arc::default(),
            losses: Arc::default(),
            inherited_losses: OnceLock::new(),
            failed_at_close: OnceLock::new(),
        }
    }

    /// A guest's mailbox.
    pub(crate) fn relaying(
        shard: ShardId,
        config: &Config,
        wake: Arc<Wake>,
        relay: Arc<dyn Relay>,
    ) -> Mailbox {
        let mailbox = Mailbox::new(shard, 1, config.limits.queue_bytes_max, wake);
        let requests_max = config.limits.queue_requests_max as usize;
        Mailbox { relay: Some(relay), requests_max, forecast: Forecast::new(config), ..mailbox }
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
        self.relay.as_ref().map_or_else(|| self.bytes.load(Ordering::Relaxed), |relay| relay.backlog().1)
    }

    /// The shard's lost appends.
    pub(crate) fn losses(&self) -> &Arc<ShardLosses> {
        self.inherited_losses.get().unwrap_or(&self.losses)
    }

    /// Refuses a new append while waiting appends with dropped tickets hold too much memory.
    pub(crate) fn check_backlog(&self) -> Result<(), AppendError> {
        // A guest does not track which tickets were dropped, and counts all.
        let bytes = match self.relay.as_ref().map(|relay| relay.backlog()) {
            Some((count, bytes)) => (bytes + count as u64 * WAITING_BYTES).saturating_sub(self.bytes_max),
            None => self.abandoned_bytes.load(Ordering::Relaxed),
        };
        match bytes > ABANDONED_BYTES_MAX {
            true => Err(AppendError::Backlog { shard: self.shard, limit: ABANDONED_BYTES_MAX }),
            false => Ok(()),
        }
    }

    /// Queues a request if there is space and no earlier request is waiting. Otherwise returns it.
    pub(crate) fn try_send(self: &Arc<Self>, request: Request) -> Result<(), Refused> {
        if self.ended().is_some() || !self.closing.admits(&request) {
            return Err(Refused::Ended(request, self.ended().cloned().unwrap_or(AppendError::Closed)));
        }
        if let Some(relay) = &self.relay {
            if matches!(request, Request::Append(_)) && self.is_queue_full() {
                burst::flush();
                return Err(Refused::Full(request));
            }
            relay.send(self.shard, request);
            self.wake_after_burst();
            return Ok(());
        }
        let request = match request {
            // A query that was sent before a fetch takes effect before it.
            Request::Fetch(fetch) if self.reads.is_empty() => match self.callers.fetch_here(self, fetch) {
                Some(fetch) => Request::Fetch(fetch),
                None => return Ok(()),
            },
            Request::Query(QueryRequest::Describe(id, slot))
                if self.is_empty()
                    && let Some(info) = self.callers.describe_here(self, id) =>
            {
                slot.fill(Some(info));
                return Ok(());
            }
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
        if let Some(relay) = &self.relay {
            relay.send(self.shard, request);
            self.wake();
            return Ok(None);
        }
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

    /// Wakes a guest's thread now, or leaves that to the end of this thread's burst.
    pub(crate) fn wake_after_burst(self: &Arc<Self>) {
        if !burst::join(self) {
            self.wake();
        }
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
        match self.relay.as_ref().map(|relay| relay.backlog()) {
            Some((count, bytes)) => count >= self.requests_max || bytes >= self.bytes_max,
            None => self.arrivals.has_waiters() || self.arrivals.queue.is_full(),
        }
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
        self.losses().check_close().err().or_else(|| self.failed_at_close.get().cloned())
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
