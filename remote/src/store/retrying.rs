//! Adds retries, timeouts and a concurrency limit to any object store.

mod config;
mod stats;

use std::collections::BTreeMap;
use std::ops::Range;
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
use super::name::{OBJECT_BYTES_MAX, USUAL_BYTES_MAX};
use super::{
    Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, PART_BYTES, Page, StoreError,
    StoreFuture,
};
use crate::throttle::LogThrottle;

/// How many times faster than the minimum transfer rate a store is assumed to assemble parts.
const COMPOSED_FASTER: usize = 8;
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
    warnings: LogThrottle,
    /// Objects that were just created, and until when the store may fail to show them.
    recently_created: Mutex<BTreeMap<String, Instant>>,
}

/// A request, for timeouts and error messages.
struct Request<'a> {
    operation: Operation,
    name: &'a str,
    /// The bytes to transfer, if known in advance.
    bytes: Option<u64>,
}

impl Request<'_> {
    /// The size to base the next attempt's timeout on. An unknown size is assumed to be small at first, so
    /// that a hung request is noticed early, and larger after each failure.
    fn bytes(&self, failures: u32) -> u64 {
        self.bytes
            .unwrap_or(((USUAL_BYTES_MAX >> 6) << failures.saturating_mul(3).min(12)).min(OBJECT_BYTES_MAX))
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
        let (bytes, recently_created) = Default::default();
        Ok(Self { store, config, permits, recorder, bytes, warnings, recently_created })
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

    /// Retries until success, a permanent failure or the deadline. `send` is told whether the attempt is the
    /// first.
    async fn retry<'a, T>(
        &'a self,
        request: Request<'_>,
        send: impl Fn(bool) -> StoreFuture<'a, T>,
    ) -> Result<T, StoreError> {
        self.retry_within(self.config.total_timeout(request.bytes(0)), request, send).await
    }

    async fn retry_within<'a, T>(
        &'a self,
        total: Duration,
        request: Request<'_>,
        send: impl Fn(bool) -> StoreFuture<'a, T>,
    ) -> Result<T, StoreError> {
        let began = Instant::now();
        let end = began + total;
        let (mut failures, mut corrupt_reads) = (0, 0);
        loop {
            let error = match self.attempt(&request, failures, end, send(failures == 0)).await {
                Err(error) if error.is_retryable() => error,
                done => return done,
            };
            failures += 1;
            corrupt_reads +=
                u32::from(request.operation == Operation::Get && error.failure == Failure::Damaged);
            let backoff = self.config.backoff(failures);
            if Instant::now() + backoff >= end || corrupt_reads == CORRUPT_READS_MAX {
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
        request: &Request<'_>,
        failures: u32,
        end: Instant,
        answer: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        let timed_out = |reason: String| {
            StoreError::new(self.url(), request.operation, request.name, Failure::Unreachable, &reason)
        };
        let Ok(permit) = timeout_at(end, self.permits.acquire()).await else {
            let others = self.config.requests_max;
            return Err(timed_out(format!(
                "timed out waiting for a request slot: {others} other requests were in flight"
            )));
        };
        let _permit = permit.expect("it is never closed");
        let began = Instant::now();
        let last = end.min(began + self.config.attempt_timeout(request.bytes(failures)));
        let response = timeout_at(last, answer).await;
        let took = began.elapsed();
        let result =
            response.unwrap_or_else(|_| Err(timed_out(format!("timed out after {} ms", took.as_millis()))));
        let failure = result.as_ref().err().map(|error| error.failure);
        self.recorder.record(request.operation, failures > 0, took, failure);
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
            let length = Some(bytes.len() as u64);
            let request = Request { operation: Operation::Create, name, bytes: length };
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
        // The trial makes many requests, so it gets the timeout of a long transfer.
        let bytes = Some(self.config.bytes_per_second_min.saturating_mul(super::trial::EXTRA_SECONDS));
        let request = Request { operation: Operation::Create, name: "trial/", bytes };
        let total = self.config.total_timeout(0).max(self.config.attempt_timeout(request.bytes(0)));
        Box::pin(self.retry_within(total, request, |_| self.store.enforces_conditional_create()))
    }

    fn erase_deleted(&self) -> StoreFuture<'_, ()> {
        self.store.erase_deleted()
    }

    fn probe(&self) -> StoreFuture<'_, ()> {
        Box::pin(async {
            let (request, began) =
                (Request { operation: Operation::List, name: "trial/", bytes: Some(0) }, Instant::now());
            for failures in 0.. {
                let listing = self.store.list_page(request.name, "", 1, None);
                match self.attempt(&request, failures, began + PROBE_SILENT_MAX, listing).await {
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
        Box::pin(self.retry(Request { operation: Operation::Get, name, bytes: None }, move |_| {
            Box::pin(async move {
                let read = self.store.get(name).await.map(|bytes| self.received(bytes));
                read.map_err(|error| self.allow_for_visibility_lag(error))
            })
        }))
    }

    fn read_back<'a>(&'a self, name: &'a str) -> StoreFuture<'a, (u64, u32)> {
        Box::pin(self.retry(Request { operation: Operation::Get, name, bytes: None }, move |_| {
            Box::pin(async move {
                self.store.read_back(name).await.map_err(|error| self.allow_for_visibility_lag(error))
            })
        }))
    }

    fn attest<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        Box::pin(self.retry(Request { operation: Operation::Info, name, bytes: Some(0) }, move |_| {
            Box::pin(async move {
                self.store.attest(name).await.map_err(|error| self.allow_for_visibility_lag(error))
            })
        }))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        let bytes = Some(range.end.saturating_sub(range.start));
        Box::pin(self.retry(Request { operation: Operation::GetRange, name, bytes }, move |_| {
            let range = range.clone();
            Box::pin(async move {
                let read = self.store.get_range(name, range).await.map(|bytes| self.received(bytes));
                read.map_err(|error| self.allow_for_visibility_lag(error))
            })
        }))
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        Box::pin(self.retry(Request { operation: Operation::Info, name, bytes: Some(0) }, move |_| {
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
        let request = Request { operation: Operation::List, name: prefix, bytes: Some(0) };
        Box::pin(self.retry(request, move |_| self.store.list_page(prefix, after, max, token)))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        let (bytes, completes) = match &step {
            Multipart::Part { bytes, .. } => (bytes.len(), false),
            Multipart::Complete { receipts, .. } => (receipts.len() * (PART_BYTES / COMPOSED_FASTER), true),
            Multipart::Begin | Multipart::Close { .. } => (0, false),
        };
        let request = Request { operation: Operation::Multipart, name, bytes: Some(bytes as u64) };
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
        Box::pin(self.retry(Request { operation: Operation::Delete, name, bytes: Some(0) }, move |_| {
            self.store.delete(name)
        }))
    }
}
