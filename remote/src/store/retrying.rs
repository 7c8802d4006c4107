//! Adds retries, timeouts and a concurrency limit to any object store.
//!
//! Timeouts count from the last byte that [moved](super::report_progress), so they suit any size and link.
//!
//! Reads and writes are retried after timeouts, broken connections, corruption in transit (such as
//! `BadDigest`), and the statuses 408, 409, 429 and 5xx except 501. Reads are also retried after 412 and 416.
//! Other refusals and redirects are reported with their status, and so is Azure's 409 for a blob that is
//! archived, immutable or has a snapshot.

mod config;
mod stats;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

pub use self::config::{RetryConfig, RetryConfigError};
pub(crate) use self::stats::StatsRecorder;
pub use self::stats::{OperationStats, StoreStats};
use super::conditional::{PutOutcome, find_writer};
use super::listing::list_of_pages;
use super::progress::BufferedUpload;
use super::{
    Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, Page, Progress, StoreError, StoreFuture,
};
use crate::throttle::LogThrottle;

/// A store may be silent for this long for each part that it assembles.
const COMPOSE_TIME: Duration = Duration::from_millis(500);
/// After the peer has taken this much, an attempt may have timed out only because a proxy buffers the body.
const BUFFERED_BYTES_MIN: u64 = 64 << 10;
/// Reads of an object with a wrong checksum, after which it is taken to be corrupt in the store.
const CORRUPT_READS_MAX: u32 = 6;
/// A probe finds the store down when requests have failed for the first of these, or had no response for the
/// second. A first response may have to wait for credentials.
const PROBE_FAILING_MAX: Duration = Duration::from_millis(600);
const PROBE_SILENT_MAX: Duration = Duration::from_secs(5);

/// An object store that retries transient failures with exponential backoff, up to a deadline.
///
/// It uses tokio's clock and `fastrand`, so a simulation can control both.
pub struct RetryingStore {
    store: Arc<dyn ObjectStore>,
    config: RetryConfig,
    permits: Semaphore,
    recorder: StatsRecorder<Operation>,
    /// Sent and received.
    bytes: [AtomicU64; 2],
    /// The progress of all requests together.
    progress: Progress,
    warnings: LogThrottle,
    /// Objects that were just created, and until when the store may fail to show them.
    recently_created: Mutex<BTreeMap<String, Instant>>,
}

/// An operation, and the limits of its next attempt.
struct Request<'a> {
    operation: Operation,
    name: &'a str,
    /// How long an attempt may go on without moving a byte.
    silence: Duration,
    /// How long the operation may go on without progress, and when that time ends.
    deadline: Duration,
    end: Instant,
    /// The most bytes that one of its attempts has moved.
    farthest: u64,
    failures: u32,
    /// The length of the object that it creates, or 0.
    body_bytes: u64,
    /// Set from when the peer has taken that body, for as long as the attempts only time out.
    buffered: Option<BufferedUpload>,
}

impl Request<'_> {
    /// Awaits the response to an attempt that reports to `progress`, and notes when its body is buffered.
    async fn watch<T>(&mut self, progress: &Progress, response: StoreFuture<'_, T>) -> Result<T, StoreError> {
        let mut response = pin!(progress.watch(response));
        let result = poll_fn(|context| {
            let polled = response.as_mut().poll(context);
            if self.buffered.is_none()
                && self.body_bytes >= BUFFERED_BYTES_MIN
                && progress.seen().bytes >= self.body_bytes
            {
                self.buffered = Some(progress.buffered());
            }
            polled
        });
        let result = result.await;
        self.buffered = None;
        result
    }
}

/// Awaits `work` until `limit`, which may move to a later time meanwhile.
async fn until<T>(limit: impl Fn() -> Instant, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    loop {
        match timeout_at(limit(), &mut work).await {
            Err(_) if limit() > Instant::now() => {}
            done => return done.ok(),
        }
    }
}

impl RetryingStore {
    /// Wraps `store`.
    ///
    /// # Errors
    /// [`RetryConfigError`]
    pub fn new(store: Arc<dyn ObjectStore>, config: RetryConfig) -> Result<Self, RetryConfigError> {
        config.validate()?;
        let permits = Semaphore::new(config.requests_max as usize);
        let (recorder, warnings) = (StatsRecorder::default(), LogThrottle::default());
        let (bytes, progress, recently_created) = Default::default();
        Ok(Self { store, config, permits, recorder, bytes, progress, warnings, recently_created })
    }

    /// The store that it wraps.
    #[must_use]
    pub fn inner(&self) -> Arc<dyn ObjectStore> {
        self.store.clone()
    }

    /// Latencies, failures and retries since the store was opened.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        let under_way = self.config.requests_max - self.permits.available_permits() as u32;
        StoreStats { operations: self.recorder.operations(), under_way }
    }

    /// The bytes of objects that were sent and received since the store was opened.
    #[must_use]
    pub fn bytes(&self) -> [u64; 2] {
        self.bytes.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    fn received(&self, bytes: Bytes) -> Bytes {
        self.bytes[1].fetch_add(bytes.len() as u64, Ordering::Relaxed);
        bytes
    }

    fn request<'a>(&self, operation: Operation, name: &'a str) -> Request<'a> {
        self.long_request(operation, name, Duration::ZERO)
    }

    /// A request on which the store may work for `extra` time without a sign of progress.
    fn long_request<'a>(&self, operation: Operation, name: &'a str, extra: Duration) -> Request<'a> {
        let silence = Duration::from_millis(self.config.timeout_ms) + extra;
        let deadline = Duration::from_millis(self.config.deadline_ms) + extra;
        Request {
            operation,
            name,
            silence,
            deadline,
            end: Instant::now() + deadline,
            farthest: 0,
            failures: 0,
            body_bytes: 0,
            buffered: None,
        }
    }

    /// Retries until success, a permanent failure or the deadline. `send` is told whether the attempt is the
    /// first.
    async fn retry<'a, T>(
        &'a self,
        mut request: Request<'_>,
        send: impl Fn(bool) -> StoreFuture<'a, T>,
    ) -> Result<T, StoreError> {
        let (began, mut corrupt_reads) = (Instant::now(), 0);
        loop {
            let response = send(request.failures == 0);
            let error = match self.attempt(&mut request, response).await {
                Err(error) if error.is_retryable() => error,
                done => return done,
            };
            corrupt_reads +=
                u32::from(request.operation == Operation::Get && error.failure == Failure::Damaged);
            let (failures, backoff) = (request.failures, self.config.backoff(request.failures));
            if Instant::now() + backoff >= request.end || corrupt_reads == CORRUPT_READS_MAX {
                let reason = format!("{} (tried {failures} times)", error.reason);
                return Err(StoreError { reason, ..error });
            }
            // The caller gets the error only at the deadline, which may be minutes away.
            if began.elapsed() >= Duration::from_millis(self.config.timeout_ms) && self.warnings.allows() {
                tracing::warn!(
                    %error,
                    attempts = failures,
                    "an object store request keeps failing; retrying"
                );
            } else {
                tracing::debug!(%error, attempts = failures, "an object store request failed; retrying");
            }
            sleep(backoff).await;
        }
    }

    async fn attempt<T>(
        &self,
        request: &mut Request<'_>,
        response: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        let Request { operation, name, silence, deadline, end, .. } = *request;
        let timed_out =
            |reason: String| StoreError::new(self.url(), operation, name, Failure::Unreachable, &reason);
        let is_retry = request.failures > 0;
        request.failures += 1;
        // While other requests keep a slow link busy, this one waits for its turn.
        let end = || self.progress.seen().moved_at.map_or(end, |at| end.max(at + deadline));
        let Some(permit) = until(end, self.permits.acquire()).await else {
            let others = self.config.requests_max;
            return Err(timed_out(format!(
                "timed out waiting for a request slot: {others} other requests were in flight"
            )));
        };
        let _permit = permit.expect("it is never closed");
        let (began, progress) = (Instant::now(), Progress::nested(Some(&self.progress)));
        let moved_at = || progress.seen().moved_at.unwrap_or(began);
        let response = until(|| end().min(moved_at() + silence), request.watch(&progress, response)).await;
        let bytes = progress.seen().bytes;
        // Sending the same bytes again is no progress, or a store that drops each transfer would never fail.
        if bytes > request.farthest {
            (request.farthest, request.end) = (bytes, moved_at() + deadline);
        }
        let result = response.unwrap_or_else(|| {
            if bytes >= BUFFERED_BYTES_MIN && matches!(operation, Operation::Create | Operation::Multipart) {
                request.silence = deadline.min(2 * silence);
            }
            Err(timed_out(format!(
                "timed out: no byte has moved for {} ms",
                moved_at().elapsed().as_millis()
            )))
        });
        match &result {
            Err(error) if error.is_retryable() => progress.failed(error),
            _ => progress.moved(0),
        }
        self.recorder.record(
            operation,
            is_retry,
            began.elapsed(),
            result.as_ref().err().map(|it| it.failure),
        );
        result
    }

    fn remember(&self, name: &str) {
        let now = Instant::now();
        let mut recently_created = self.recently_created.lock().expect("no holder of this lock panics");
        recently_created.retain(|_, end| *end > now);
        recently_created
            .insert(name.to_owned(), now + Duration::from_millis(self.config.visibility_delay_ms));
    }

    fn forget(&self, name: &str) {
        self.recently_created.lock().expect("no holder of this lock panics").remove(name);
    }

    /// Makes "not found" retryable for an object that was just created.
    fn allow_for_visibility_lag(&self, missing: StoreError) -> StoreError {
        let recently_created = self.recently_created.lock().expect("no holder of this lock panics");
        if missing.failure != Failure::NotFound
            || recently_created.get(&missing.name).is_none_or(|end| *end <= Instant::now())
        {
            return missing;
        }
        let reason = "the object was just created, but the store does not show it yet".to_owned();
        StoreError { failure: Failure::Unreachable, reason, ..missing }
    }
}

impl ObjectStore for RetryingStore {
    fn url(&self) -> &str {
        self.store.url()
    }

    /// Also returns [`Created::Yes`] if an earlier attempt of this call created the object. Two callers with
    /// identical bytes may then both get it: see [`put_if_absent`](super::put_if_absent).
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        Box::pin(async move {
            let store = &*self.store;
            let request = Request { body_bytes: bytes.len() as u64, ..self.request(Operation::Create, name) };
            let created = self.retry(request, |is_first| {
                let bytes = bytes.clone();
                Box::pin(async move {
                    // Check before a retry, to avoid uploading an object that already exists.
                    if is_first || store.info(name).await?.is_none() {
                        self.bytes[0].fetch_add(bytes.len() as u64, Ordering::Relaxed);
                        let created = store.create(name, bytes.clone()).await?;
                        if is_first || created == Created::Yes {
                            return Ok(created);
                        }
                    }
                    let writer = find_writer(store, name, &bytes).await?;
                    Ok(if writer == PutOutcome::Ours { Created::Yes } else { Created::Exists })
                })
            });
            let created = created.await?;
            self.remember(name);
            Ok(created)
        })
    }

    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        let extra = Duration::from_secs(super::trial::EXTRA_SECONDS);
        let request = self.long_request(Operation::Create, "trial/", extra);
        Box::pin(self.retry(request, |_| self.store.enforces_conditional_create()))
    }

    fn erase_deleted(&self) -> StoreFuture<'_, ()> {
        self.store.erase_deleted()
    }

    fn probe(&self) -> StoreFuture<'_, ()> {
        Box::pin(async {
            let (began, deadline) = (Instant::now(), PROBE_SILENT_MAX);
            let mut request =
                Request { deadline, end: began + deadline, ..self.request(Operation::List, "trial/") };
            request.silence = request.silence.min(deadline);
            loop {
                let listing = self.store.list_page(request.name, "", 1, None);
                match self.attempt(&mut request, listing).await {
                    Err(error) if error.is_retryable() && began.elapsed() >= PROBE_FAILING_MAX => {
                        return Err(error);
                    }
                    Err(error) if error.is_retryable() => sleep(PROBE_FAILING_MAX / 4).await,
                    _ => break,
                }
            }
            Ok(())
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        Box::pin(self.retry(self.request(Operation::Get, name), move |_| {
            Box::pin(async move {
                let read = self.store.get(name).await.map(|bytes| self.received(bytes));
                read.map_err(|error| self.allow_for_visibility_lag(error))
            })
        }))
    }

    fn read_back<'a>(&'a self, name: &'a str) -> StoreFuture<'a, (u64, u32)> {
        Box::pin(self.retry(self.request(Operation::Get, name), move |_| {
            Box::pin(async move {
                self.store.read_back(name).await.map_err(|error| self.allow_for_visibility_lag(error))
            })
        }))
    }

    fn attest<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        Box::pin(self.retry(self.request(Operation::Info, name), move |_| {
            Box::pin(async move {
                self.store.attest(name).await.map_err(|error| self.allow_for_visibility_lag(error))
            })
        }))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        Box::pin(self.retry(self.request(Operation::GetRange, name), move |_| {
            let range = range.clone();
            Box::pin(async move {
                let read = self.store.get_range(name, range).await.map(|bytes| self.received(bytes));
                read.map_err(|error| self.allow_for_visibility_lag(error))
            })
        }))
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        Box::pin(self.retry(self.request(Operation::Info, name), move |_| {
            Box::pin(async move {
                let found = self.store.info(name).await?;
                if found.is_some() {
                    return Ok(found);
                }
                let missing =
                    StoreError::new(self.url(), Operation::Info, name, Failure::NotFound, "no such object");
                let error = self.allow_for_visibility_lag(missing);
                if error.failure == Failure::NotFound { Ok(None) } else { Err(error) }
            })
        }))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        Box::pin(list_of_pages(self, prefix, after, max))
    }

    fn list_page<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        max: usize,
        token: Option<&'a str>,
    ) -> StoreFuture<'a, Page> {
        let request = self.request(Operation::List, prefix);
        Box::pin(self.retry(request, move |_| self.store.list_page(prefix, after, max, token)))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        let parts =
            if let Multipart::Complete { receipts, .. } = &step { Some(receipts.len()) } else { None };
        let request = self.long_request(Operation::Multipart, name, COMPOSE_TIME * parts.unwrap_or(0) as u32);
        let completes = parts.is_some();
        Box::pin(self.retry(request, move |is_first| {
            let step = step.clone();
            Box::pin(async move {
                // If the response to completing was lost, the store no longer knows the upload.
                let is_done = completes && !is_first && self.store.info(name).await?.is_some();
                let answer = if is_done { String::new() } else { self.store.multipart(name, step).await? };
                if completes {
                    self.remember(name);
                }
                Ok(answer)
            })
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.forget(name);
        Box::pin(self.retry(self.request(Operation::Delete, name), move |_| self.store.delete(name)))
    }
}
