//! Deletes objects that nothing needs any more. One that the store refuses to delete, as under a legal hold,
//! delays neither the caller nor the other objects.
//!
//! Nothing here is durable. Each caller finds its objects again after a restart, in the manifest or in a
//! listing. A deletion may take effect much later, so the object's name must never be needed again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::join;
use futures_util::{StreamExt, stream};
use thalweg_io::mutex::lock;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::listing::CONCURRENT_REQUESTS;
use super::{Failure, ObjectInfo, ObjectStore, Operation, StoreError};
use crate::throttle::LogThrottle;

/// The most names that wait for their first attempt, and the most that wait for a retry.
const NAMES_MAX: usize = 128 << 10;
/// Allows for one request that times out, and its retry.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_EVERY: Duration = Duration::from_secs(10);
const RETRIES_AT_ONCE: usize = 4;
/// A round of retries ends after so many objects, or so many failures. The next one continues from there.
const ROUND_OBJECTS_MAX: usize = 4096;
const ROUND_FAILURES_MAX: usize = 16;

/// The state of one object's deletion.
#[derive(Clone, Default)]
pub(crate) struct Deletion(Arc<OnceLock<bool>>);

impl Deletion {
    pub(crate) fn is_done(&self) -> bool {
        self.0.get() == Some(&true)
    }

    /// Whether the deleter had no room for it, so that it must be requested again.
    pub(crate) fn is_dropped(&self) -> bool {
        self.0.get() == Some(&false)
    }
}

#[derive(Default)]
struct State {
    pending: BTreeMap<String, Deletion>,
    queue: Vec<String>,
    /// The callers that wait for the attempts at what is in `queue`.
    waiting: Vec<oneshot::Sender<()>>,
    /// Those of `pending` that have failed.
    overdue: BTreeSet<String>,
    last_error: Option<StoreError>,
}

pub(crate) struct Deleter {
    store: Arc<dyn ObjectStore>,
    at_once: usize,
    state: Mutex<State>,
    queued: Notify,
    warnings: LogThrottle,
}

impl Deleter {
    /// It deletes nothing until it [runs](Self::run).
    pub(crate) fn new(store: Arc<dyn ObjectStore>, at_once: usize) -> Arc<Deleter> {
        let (state, queued, warnings) = Default::default();
        Arc::new(Deleter { store, at_once, state, queued, warnings })
    }

    /// Queues an object, unless its deletion is pending already.
    pub(crate) fn delete(&self, name: String) -> Deletion {
        let mut state = lock(&self.state);
        if let Some(deletion) = state.pending.get(&name) {
            return deletion.clone();
        } else if state.queue.len() >= NAMES_MAX {
            return Deletion(Arc::new(false.into()));
        }
        state.queue.push(name.clone());
        self.queued.notify_one();
        state.pending.entry(name).or_default().clone()
    }

    /// How many objects wait for a retry.
    pub(crate) fn overdue(&self) -> u64 {
        lock(&self.state).overdue.len() as u64
    }

    /// Waits until each object that is queued now has had an attempt.
    pub(crate) async fn attempted(&self) {
        let (sender, attempted) = oneshot::channel();
        lock(&self.state).waiting.push(sender);
        self.queued.notify_one();
        let _ = attempted.await;
    }

    /// Attempts all pending deletions now.
    ///
    /// # Errors
    /// The last error, if any object is left.
    pub(crate) async fn flush(&self) -> Result<(), StoreError> {
        {
            let State { queue, overdue, .. } = &mut *lock(&self.state);
            queue.extend(overdue.iter().cloned());
        }
        self.attempted().await;
        let state = lock(&self.state);
        state.last_error.clone().filter(|_| !state.overdue.is_empty()).map_or(Ok(()), Err)
    }

    /// Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        join(self.attempt_queued(), self.retry_overdue()).await;
    }

    async fn attempt_queued(&self) {
        loop {
            self.queued.notified().await;
            let (names, _waiting) = {
                let mut state = lock(&self.state);
                (std::mem::take(&mut state.queue), std::mem::take(&mut state.waiting))
            };
            let attempt = |name: String| async move { _ = self.attempt(&name).await };
            stream::iter(names).for_each_concurrent(self.at_once, attempt).await;
        }
    }

    async fn retry_overdue(&self) {
        let mut last = String::new();
        loop {
            sleep(RETRY_EVERY).await;
            let names = {
                let overdue = &lock(&self.state).overdue;
                let later = overdue.range::<String, _>((Excluded(&last), Unbounded));
                let all = later.chain(overdue.range::<String, _>(..=&last));
                Vec::from_iter(all.take(ROUND_OBJECTS_MAX).cloned())
            };
            let attempt = |name: String| async move { (self.attempt(&name).await, name) };
            let (mut attempts, mut failures) =
                (stream::iter(names).map(attempt).buffered(RETRIES_AT_ONCE), 0);
            while failures < ROUND_FAILURES_MAX
                && let Some((is_done, name)) = attempts.next().await
            {
                (failures, last) = (failures + usize::from(!is_done), name);
            }
        }
    }

    /// Returns whether the object is gone.
    async fn attempt(&self, name: &str) -> bool {
        let timed_out = |_| {
            let reason = format!("no attempt has succeeded within {} s", ATTEMPT_TIMEOUT.as_secs());
            StoreError::new(self.store.url(), Operation::Delete, name, Failure::Unreachable, &reason)
        };
        let deleted = timeout(ATTEMPT_TIMEOUT, self.store.delete(name)).await.map_err(timed_out).flatten();
        let (mut state, is_done) = (lock(&self.state), deleted.is_ok());
        if !is_done && state.pending.contains_key(name) && state.overdue.len() < NAMES_MAX {
            state.overdue.insert(name.to_owned());
        } else if is_done || !state.overdue.contains(name) {
            state.overdue.remove(name);
            state.pending.remove(name).inspect(|deletion| _ = deletion.0.set(is_done));
        }
        if let Err(error) = deleted {
            if self.warnings.allows() {
                tracing::warn!(
                    %error,
                    overdue = state.overdue.len(),
                    "cannot delete an object that is no longer needed; retrying. Check for a hold, a \
                     retention policy or a snapshot, and that the credentials allow deletions"
                );
            }
            state.last_error = Some(error);
        }
        is_done
    }
}

/// Deletes objects now, several at a time, for a caller that must wait for that.
///
/// # Errors
/// The first error. It goes on past an object that is refused, but not through an outage.
pub(crate) async fn delete_each(
    store: &dyn ObjectStore,
    names: Vec<String>,
    mut deleted: impl FnMut(),
) -> Result<(), StoreError> {
    let delete = |name: String| async move { store.delete(&name).await };
    let mut deletions = stream::iter(names).map(delete).buffer_unordered(CONCURRENT_REQUESTS);
    let (mut outcome, mut failures) = (Ok(()), 0);
    while failures < CONCURRENT_REQUESTS
        && let Some(result) = deletions.next().await
    {
        failures += usize::from(result.as_ref().is_err_and(StoreError::is_retryable));
        outcome = outcome.and(result.map(|()| deleted()));
    }
    outcome
}

/// As [`delete_each`], for the result of a listing.
pub(crate) async fn delete_all(store: &dyn ObjectStore, objects: &[ObjectInfo]) -> Result<(), StoreError> {
    delete_each(store, objects.iter().map(|it| it.name.clone()).collect(), || ()).await
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::store::{Hook, Hooked, Request, StoreFuture};

    #[derive(Default)]
    struct Holds {
        are_lifted: AtomicBool,
    }

    impl Hook for Holds {
        async fn handle<T: Any + Send>(
            &self,
            request: Request<'_>,
            send: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            match request.name.split('/').next() {
                _ if request.operation != Operation::Delete || self.are_lifted.load(Relaxed) => send.await,
                Some("held") => Err(request.error(Failure::Refused)),
                Some("hangs") => std::future::pending().await,
                _ => send.await,
            }
        }
    }

    async fn filled() -> (Arc<Hooked<Holds>>, Vec<String>) {
        let store = Arc::<Hooked<Holds>>::default();
        let names = ["held", "unheld"].iter().flat_map(|it| (0..40).map(move |at| format!("{it}/{at}")));
        let names = Vec::from_iter(names);
        for name in &names {
            store.create(name, "x".into()).await.unwrap();
        }
        (store, names)
    }

    #[tokio::test(start_paused = true)]
    async fn objects_that_cannot_be_deleted_delay_no_other_and_are_retried() {
        let (store, names) = filled().await;
        let deleter = Deleter::new(store.clone(), 2);
        tokio::spawn(deleter.clone().run());
        let hung = deleter.delete("hangs/0".into());
        let deletions = Vec::from_iter(names.into_iter().map(|name| deleter.delete(name)));
        sleep(Duration::from_secs(1)).await;
        assert_eq!((deletions.iter().filter(|it| it.is_done()).count(), deleter.overdue()), (40, 40));
        deleter.flush().await.unwrap_err();
        assert_eq!(deleter.overdue(), 41);

        store.are_lifted.store(true, Relaxed);
        sleep(ATTEMPT_TIMEOUT + 2 * RETRY_EVERY).await;
        assert!(hung.is_done() && deletions.iter().all(Deletion::is_done) && deleter.overdue() == 0);
        assert_eq!(store.list("", "", 1).await.unwrap(), []);
    }

    #[tokio::test]
    async fn a_caller_that_waits_gets_the_refusal_after_the_other_objects_are_deleted() {
        let (store, names) = filled().await;
        assert_eq!(delete_each(&*store, names, || ()).await.unwrap_err().failure, Failure::Refused);
        assert_eq!(store.list("unheld/", "", 1).await.unwrap(), []);
    }
}
