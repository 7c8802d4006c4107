//! The test of conditional create that a store must pass before its first commit.
//!
//! A fence races with the writer that it fences, so refusing a name that exists is not enough. Some stores
//! check the condition when an upload begins, and then let all concurrent uploads succeed.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all, select_ok};
use tokio::time::{Instant, sleep, timeout};

use super::{Created, Failure, ObjectStore, Operation, StoreError};
use crate::backoff::Backoff;

const WRITERS: u8 = 3;
const OBJECT_BYTES: usize = 4 << 10;
/// On a fast store, only some of the races overlap. So there are many, and those of a round run together.
const ROUNDS: usize = 4;
const NAMES_PER_ROUND: usize = 8;
/// No round starts after this time, so that the trial of a slow store ends within its timeout.
const RACE_TIME: Duration = Duration::from_secs(3);
/// MinIO closes the connections of losers, and the next request on each of those fails.
const RECONNECTS_MAX: u32 = 3;
/// Some stores allow one write to a name per second. These retries outlast that.
const RETRIES_MAX: u32 = 6;
const BACKOFF: Backoff = Backoff { first_ms: 150, max_ms: 1100 };
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);
/// A refusal is noted in this object, because a later trial of the same store may pass by chance.
const REFUSAL_NAME: &str = "trial/refused";
const REFUSAL: &[u8] =
    b"This store let two writers create the same object. Delete this once it is replaced.\n";
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// What the trial may take beyond the timeout of one request.
pub(super) const EXTRA_SECONDS: u64 = 10;

/// Whether the store creates each name only once, also for concurrent writers.
pub(super) async fn creates_once<S: ObjectStore + ?Sized>(store: &S) -> Result<bool, StoreError> {
    let mut names = Vec::new();
    let verdict = try_names(store, &mut names).await;
    // The credentials may not allow it, and a few small objects do no harm.
    let deletions = Vec::from_iter(names.iter().map(|name| retry_throttled(|| store.delete(name))));
    let cleanup = timeout(CLEANUP_TIMEOUT, join_all(deletions));
    join(cleanup, remember_refusal(store, verdict)).await.1
}

/// Notes a refusal in the store, or looks for an earlier one. If the store fails at that, the verdict stands.
async fn remember_refusal<S: ObjectStore + ?Sized>(
    store: &S,
    verdict: Result<bool, StoreError>,
) -> Result<bool, StoreError> {
    if verdict? {
        let noted = timeout(CLEANUP_TIMEOUT, reconnecting(|| store.get(REFUSAL_NAME))).await;
        return Ok(!matches!(noted, Ok(Ok(bytes)) if bytes == REFUSAL));
    }
    let _ = timeout(CLEANUP_TIMEOUT, reconnecting(|| store.create(REFUSAL_NAME, REFUSAL.into()))).await;
    Ok(false)
}

/// Adds each name that it uses to `names`.
async fn try_names<S: ObjectStore + ?Sized>(store: &S, names: &mut Vec<String>) -> Result<bool, StoreError> {
    let (began, mut created, mut has_refused) = (Instant::now(), Vec::new(), false);
    for _ in 0..ROUNDS {
        let round = [(); NAMES_PER_ROUND].map(|()| format!("trial/{}", uuid::Uuid::new_v4().simple()));
        let outcomes = join_all(round.each_ref().map(|name| race(store, name))).await;
        names.extend_from_slice(&round);
        let mut failures = Vec::new();
        for (name, responses) in round.into_iter().zip(outcomes) {
            match responses {
                Ok(all) if all.iter().filter(|it| **it == Created::Yes).count() > 1 => return Ok(false),
                Ok(all) => {
                    has_refused |= all.contains(&Created::Exists);
                    created.push(name);
                }
                Err(error) => failures.push(error),
            }
        }
        if 2 * failures.len() > NAMES_PER_ROUND {
            return Err(failures.swap_remove(0));
        } else if began.elapsed() >= RACE_TIME {
            break;
        }
    }
    if has_refused {
        return Ok(true);
    }
    // All losers were throttled, which says nothing about the condition.
    let later = retry_throttled(|| store.create(&created[0], Bytes::from_static(b"later"))).await?;
    Ok(later == Created::Exists)
}

/// Creates a name from several writers at once. It fails only if all of them do, because a store may respond
/// to the losers with 409 or 429, or close their connections.
async fn race<S: ObjectStore + ?Sized>(store: &S, name: &str) -> Result<Vec<Created>, StoreError> {
    let create =
        |writer| Box::pin(reconnecting(move || store.create(name, vec![writer; OBJECT_BYTES].into())));
    let began = Instant::now();
    let (first, others) = select_ok(Vec::from_iter((0..WRITERS).map(create))).await?;
    // A second winner takes about as long as the first, and a request that hangs must not fail the trial.
    let patience = began.elapsed() + STRAGGLER_TIMEOUT;
    let others = Vec::from_iter(others.into_iter().map(|writer| timeout(patience, writer)));
    Ok(join_all(others).await.into_iter().flatten().flatten().chain([first]).collect())
}

async fn reconnecting<T, F>(request: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    for _ in 0..RECONNECTS_MAX {
        match request().await {
            Err(error) if error.failure == Failure::Unreachable => {}
            done => return done,
        }
    }
    request().await
}

/// The caller's own retry would start over with new names, and meet the same limit again.
async fn retry_throttled<T, F>(request: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    for failures in 1..=RETRIES_MAX {
        match reconnecting(&request).await {
            Err(error) if error.is_retryable() && error.failure != Failure::Unreachable => {}
            done => return done,
        }
        sleep(BACKOFF.delay(failures)).await;
    }
    request().await
}

/// The error for a store that does not enforce conditional create.
pub(crate) fn not_conditional(store: &dyn ObjectStore) -> StoreError {
    let reason = "the store let two writers create the same object, so its conditional create \
                  (If-None-Match: *) is missing or not atomic. Writers would overwrite each other's \
                  acknowledged records. Use another store, or a newer version of this one. The refusal lasts \
                  until you delete the object trial/refused";
    StoreError::new(store.url(), Operation::Create, "trial/", Failure::Refused, reason)
}

/// Call it before the first create that fences another writer, or that another writer may fence.
pub(crate) async fn require_conditional_create(store: &dyn ObjectStore) -> Result<(), StoreError> {
    if store.enforces_conditional_create().await? { Ok(()) } else { Err(not_conditional(store)) }
}
