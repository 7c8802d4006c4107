//! The test of conditional create that a store must pass before its first commit.
//!
//! A fence races with the writer that it fences, so refusing a name that exists is not enough. Some stores
//! check the condition when an upload begins, and then let all concurrent uploads succeed.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Created, Failure, ObjectStore, Operation, StoreError};
use crate::backoff::Backoff;

const WRITERS: u8 = 6;
const OBJECT_BYTES: usize = 4 << 10;
/// Requests overlap less often in a fast store, so it gets more rounds, for as long as [`RACE_TIME`].
const ROUNDS_MAX: usize = 16;
/// The first round also opens the connections, which can keep its requests apart.
const ROUNDS_MIN: usize = 2;
const RACE_TIME: Duration = Duration::from_millis(300);
/// Some stores allow one write to a name per second. These retries outlast that.
const RETRIES_MAX: u32 = 6;
const BACKOFF: Backoff = Backoff { first_ms: 150, max_ms: 1100 };
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// What the trial may take beyond the timeout of one request.
pub(super) const EXTRA_SECONDS: u64 = 6;

/// Whether the store creates each name only once, for concurrent writers and for a later one.
pub(super) async fn creates_once<S: ObjectStore + ?Sized>(store: &S) -> Result<bool, StoreError> {
    let mut names = Vec::new();
    let verdict = try_names(store, &mut names).await;
    // The credentials may not allow it, and a few small objects do no harm.
    let deletions = Vec::from_iter(names.iter().map(|name| retry_throttled(|| store.delete(name))));
    let _ = timeout(CLEANUP_TIMEOUT, join_all(deletions)).await;
    verdict
}

/// Adds each name that it uses to `names`.
async fn try_names<S: ObjectStore + ?Sized>(store: &S, names: &mut Vec<String>) -> Result<bool, StoreError> {
    let began = Instant::now();
    while names.len() < ROUNDS_MIN || (names.len() < ROUNDS_MAX && began.elapsed() < RACE_TIME) {
        let name = format!("trial/{}", uuid::Uuid::new_v4().simple());
        let responses = race(store, &name).await;
        names.push(name);
        if responses.iter().filter(|it| matches!(it, Ok(Created::Yes))).count() > 1 {
            return Ok(false);
        }
        // A store may fail the losers with 409 or 429, or close their connections.
        if responses.iter().all(Result::is_err) {
            responses.into_iter().try_for_each(|response| response.map(drop))?;
        }
    }
    let later = retry_throttled(|| store.create(&names[0], Bytes::from_static(b"later"))).await?;
    Ok(later == Created::Exists)
}

/// The responses to concurrent creates of one name, without those that hang.
async fn race<S: ObjectStore + ?Sized>(store: &S, name: &str) -> Vec<Result<Created, StoreError>> {
    let create = |writer| store.create(name, vec![writer; OBJECT_BYTES].into());
    let (mut writers, began) = (FuturesUnordered::from_iter((0..WRITERS).map(create)), Instant::now());
    let mut responses = Vec::new();
    while !responses.iter().any(|it| matches!(it, Ok(Created::Yes)))
        && let Some(response) = writers.next().await
    {
        responses.push(response);
    }
    // A second winner takes about as long as the first.
    let deadline = Instant::now() + began.elapsed() + STRAGGLER_TIMEOUT;
    while let Ok(Some(response)) = timeout_at(deadline, writers.next()).await {
        responses.push(response);
    }
    responses
}

/// The caller's own retry would start over with new names, and meet the same limit again.
async fn retry_throttled<T, F>(request: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    for failures in 1..=RETRIES_MAX {
        match request().await {
            Err(error) if error.is_retryable() && error.failure != Failure::Unreachable => {}
            done => return done,
        }
        sleep(BACKOFF.delay(failures)).await;
    }
    request().await
}

/// The error for a store that does not enforce conditional create.
pub(crate) fn not_conditional(store: &dyn ObjectStore) -> StoreError {
    StoreError {
        store: store.url().to_owned(),
        operation: Operation::Create,
        name: "trial/".to_owned(),
        failure: Failure::Refused,
        reason: "the store let two writers create the same object, so its conditional create \
                 (If-None-Match: *) is missing or not atomic. Writers would overwrite each other's \
                 acknowledged records. Use another store, or a newer version of this one"
            .to_owned(),
    }
}

/// Call it before the first create that fences another writer, or that another writer may fence.
pub(crate) async fn require_conditional_create(store: &dyn ObjectStore) -> Result<(), StoreError> {
    if store.enforces_conditional_create().await? { Ok(()) } else { Err(not_conditional(store)) }
}
