//! A store that is asked again: with limits on how long, how often, and how much at once.

mod config;
mod stats;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

pub use self::config::{PatientConfig, PatientConfigError};
pub(crate) use self::stats::Gathered;
pub use self::stats::{OperationFigures, StoreFigures};
use super::conditional::{Claim, whose};
use super::listing::list_of_pages;
use super::name::{OBJECT_BYTES_MAX, USUAL_BYTES_MAX};
use super::{
    Answer, Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, PART_BYTES, Page, StoreError,
};
use crate::throttle::LogThrottle;

/// A store puts parts together so many times faster than the slowest way to it is.
const COMPOSED_FASTER: usize = 8;

/// Any store, asked with patience: what fails in passing is tried again up to a deadline.
///
/// Time is tokio's and pauses are drawn by `fastrand`, so a simulation can have both in its hands.
pub struct Patient {
    store: Arc<dyn ObjectStore>,
    config: PatientConfig,
    places: Semaphore,
    gathered: Gathered<Operation>,
    warnings: LogThrottle,
    /// What we created a moment ago, with the end of that moment: the store may not show it yet.
    fresh: Mutex<BTreeMap<String, Instant>>,
}

/// What is asked.
struct Request<'a> {
    operation: Operation,
    name: &'a str,
    /// What it moves, none if only the answer tells.
    bytes: Option<u64>,
}

impl Request<'_> {
    /// The most that a try may move after so many that failed. Most objects that are read whole are small,
    /// and a store that hangs must not be given the time that the largest takes; who needs it gets it later.
    fn bytes(&self, failed: u32) -> u64 {
        self.bytes
            .unwrap_or(((USUAL_BYTES_MAX >> 6) << failed.saturating_mul(3).min(12)).min(OBJECT_BYTES_MAX))
    }
}

impl Patient {
    /// Asks `store` as `config` says.
    ///
    /// # Errors
    /// [`PatientConfigError`]
    pub fn new(store: Arc<dyn ObjectStore>, config: PatientConfig) -> Result<Self, PatientConfigError> {
        config.validate()?;
        let places = Semaphore::new(config.requests_max as usize);
        let (gathered, warnings) = (Gathered::default(), LogThrottle::default());
        Ok(Self { store, config, places, gathered, warnings, fresh: Mutex::default() })
    }

    /// What was asked so far, and how it went.
    #[must_use]
    pub fn figures(&self) -> StoreFigures {
        let under_way = self.config.requests_max - self.places.available_permits() as u32;
        StoreFigures { operations: self.gathered.operations(), under_way }
    }

    /// Tries until it succeeds, can't, or there is no time for another try. `ask` is told whether this is the
    /// first one.
    async fn persist<'a, T>(
        &'a self,
        request: Request<'_>,
        ask: impl Fn(bool) -> Answer<'a, T>,
    ) -> Result<T, StoreError> {
        let began = Instant::now();
        let end = began + self.config.all_tries_max(request.bytes(0));
        let mut failed = 0;
        loop {
            let error = match self.one_try(&request, failed, end, ask(failed == 0)).await {
                Err(error) if error.is_passing() => error,
                done => return done,
            };
            failed += 1;
            let pause = self.config.pause(failed);
            if Instant::now() + pause >= end {
                let reason = format!("{} (tried {failed} times)", error.reason);
                return Err(StoreError { reason, ..error });
            }
            // The caller hears of it only at the deadline, which may be minutes away.
            if began.elapsed() >= Duration::from_millis(self.config.answer_ms) && self.warnings.allows() {
                tracing::warn!(%error, attempts = failed, "an object store request keeps failing; retrying");
            } else {
                tracing::debug!(%error, attempts = failed, "an object store request failed; retrying");
            }
            sleep(pause).await;
        }
    }

    async fn one_try<T>(
        &self,
        request: &Request<'_>,
        failed: u32,
        end: Instant,
        answer: Answer<'_, T>,
    ) -> Result<T, StoreError> {
        let late = |reason: String| StoreError {
            store: self.url().to_owned(),
            operation: request.operation,
            name: request.name.to_owned(),
            failure: Failure::Unreachable,
            reason,
        };
        let Ok(place) = timeout_at(end, self.places.acquire()).await else {
            let others = self.config.requests_max;
            return Err(late(format!("{others} other requests were under way all the time")));
        };
        let _place = place.expect("it is never closed");
        let began = Instant::now();
        let last = end.min(began + self.config.try_max(request.bytes(failed)));
        let answered = timeout_at(last, answer).await;
        let took = began.elapsed();
        let result = answered.unwrap_or_else(|_| Err(late(format!("no answer in {} ms", took.as_millis()))));
        let failure = result.as_ref().err().map(|error| error.failure);
        self.gathered.note(request.operation, failed > 0, took, failure);
        result
    }

    fn remember(&self, name: &str) {
        let now = Instant::now();
        let mut fresh = self.fresh.lock().expect("no holder of this lock panics");
        fresh.retain(|_, end| *end > now);
        fresh.insert(name.to_owned(), now + Duration::from_millis(self.config.settle_ms));
    }

    fn forget(&self, name: &str) {
        self.fresh.lock().expect("no holder of this lock panics").remove(name);
    }

    /// Says that an object is not there, unless we have made it just now: then it is late.
    fn doubt(&self, missing: StoreError) -> StoreError {
        let fresh = self.fresh.lock().expect("no holder of this lock panics");
        if missing.failure != Failure::NotFound
            || fresh.get(&missing.name).is_none_or(|end| *end <= Instant::now())
        {
            return missing;
        }
        let reason = "it was created a moment ago, and is not there yet".to_owned();
        StoreError { failure: Failure::Unreachable, reason, ..missing }
    }
}

impl ObjectStore for Patient {
    fn url(&self) -> &str {
        self.store.url()
    }

    /// Like any store's, but [`Created::Yes`] also if an earlier try of this call did it. Two callers who
    /// create the same bytes may then both be told so: see [`claim`](super::claim()).
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> Answer<'a, Created> {
        Box::pin(async move {
            let store = &*self.store;
            let length = Some(bytes.len() as u64);
            let request = Request { operation: Operation::Create, name, bytes: length };
            let created = self.persist(request, |is_first| {
                let bytes = bytes.clone();
                Box::pin(async move {
                    // Asked before: what is there need not be sent again to find the name taken.
                    if is_first || store.info(name).await?.is_none() {
                        let created = store.create(name, bytes.clone()).await?;
                        if is_first || created == Created::Yes {
                            return Ok(created);
                        }
                    }
                    let whose = whose(store, name, &bytes).await?;
                    Ok(if whose == Claim::Ours { Created::Yes } else { Created::Exists })
                })
            });
            let created = created.await?;
            self.remember(name);
            Ok(created)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> Answer<'a, Bytes> {
        Box::pin(self.persist(Request { operation: Operation::Get, name, bytes: None }, move |_| {
            Box::pin(async move { self.store.get(name).await.map_err(|error| self.doubt(error)) })
        }))
    }

    fn read_back<'a>(&'a self, name: &'a str) -> Answer<'a, (u64, u32)> {
        Box::pin(self.persist(Request { operation: Operation::Get, name, bytes: None }, move |_| {
            Box::pin(async move { self.store.read_back(name).await.map_err(|error| self.doubt(error)) })
        }))
    }

    fn attest<'a>(&'a self, name: &'a str) -> Answer<'a, Option<(u64, u32)>> {
        Box::pin(self.persist(Request { operation: Operation::Info, name, bytes: Some(0) }, move |_| {
            Box::pin(async move { self.store.attest(name).await.map_err(|error| self.doubt(error)) })
        }))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Answer<'a, Bytes> {
        let bytes = Some(range.end.saturating_sub(range.start));
        Box::pin(self.persist(Request { operation: Operation::GetRange, name, bytes }, move |_| {
            let range = range.clone();
            Box::pin(
                async move { self.store.get_range(name, range).await.map_err(|error| self.doubt(error)) },
            )
        }))
    }

    fn info<'a>(&'a self, name: &'a str) -> Answer<'a, Option<ObjectInfo>> {
        Box::pin(self.persist(Request { operation: Operation::Info, name, bytes: Some(0) }, move |_| {
            Box::pin(async move {
                let found = self.store.info(name).await?;
                if found.is_some() {
                    return Ok(found);
                }
                let missing = StoreError {
                    store: self.url().to_owned(),
                    operation: Operation::Info,
                    name: name.to_owned(),
                    failure: Failure::NotFound,
                    reason: "no such object".to_owned(),
                };
                let error = self.doubt(missing);
                if error.failure == Failure::NotFound { Ok(None) } else { Err(error) }
            })
        }))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> Answer<'a, Vec<ObjectInfo>> {
        Box::pin(list_of_pages(self, prefix, after, max))
    }

    fn list_page<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        max: usize,
        token: Option<&'a str>,
    ) -> Answer<'a, Page> {
        let request = Request { operation: Operation::List, name: prefix, bytes: Some(0) };
        Box::pin(self.persist(request, move |_| self.store.list_page(prefix, after, max, token)))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> Answer<'a, String> {
        let (bytes, completes) = match &step {
            Multipart::Part { bytes, .. } => (bytes.len(), false),
            Multipart::Complete { receipts, .. } => (receipts.len() * (PART_BYTES / COMPOSED_FASTER), true),
            Multipart::Begin | Multipart::Close { .. } => (0, false),
        };
        let request = Request { operation: Operation::Multipart, name, bytes: Some(bytes as u64) };
        Box::pin(self.persist(request, move |is_first| {
            let step = step.clone();
            Box::pin(async move {
                // An upload whose last answer was lost is no longer known.
                let is_done = completes && !is_first && self.store.info(name).await?.is_some();
                let answer = if is_done { String::new() } else { self.store.multipart(name, step).await? };
                if completes {
                    self.remember(name);
                }
                Ok(answer)
            })
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Answer<'a, ()> {
        self.forget(name);
        Box::pin(self.persist(Request { operation: Operation::Delete, name, bytes: Some(0) }, move |_| {
            self.store.delete(name)
        }))
    }
}
