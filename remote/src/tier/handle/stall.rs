//! When a caller stops waiting for uploads, and which cause it gets.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::store::{Failure, ObjectStore, Operation, StoreError};
use crate::tier::status::Shared;

/// The caller gives up when no byte has moved for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Adds the last failure to the reason for giving up.
pub(super) fn with_cause(reason: &str, shared: &Shared) -> String {
    let cause = shared.pace.progress.seen().failure.map(|it| it.to_string()).or(shared.last_failure().1);
    cause.map_or(reason.to_owned(), |cause| format!("{reason}; the last failure was: {cause}"))
}

/// Resolves when uploads have stalled, or the store is seen to be down.
pub(super) async fn stalled(store: &dyn ObjectStore, shared: &Shared) -> StoreError {
    let (began, progress, mut has_probed) = (Instant::now(), &shared.pace.progress, false);
    loop {
        sleep(CHECK_EVERY).await;
        let seen = progress.seen();
        if seen.moved_at.map_or(began, |at| at.max(began)).elapsed() >= SILENCE_MAX {
            let reason = with_cause(&format!("no byte has moved for {} s", SILENCE_MAX.as_secs()), shared);
            let silent =
                StoreError::new(store.url(), Operation::Create, "segment/", Failure::Unreachable, &reason);
            return seen.failure.unwrap_or(silent);
        }
        // The uploader may be in a long backoff, so only a new request tells whether the store is still down.
        let is_suspect = seen.failure.is_some_and(|it| it.failure == Failure::Unreachable);
        if is_suspect
            && !has_probed
            && let Err(error) = store.probe().await
            && error.failure == Failure::Unreachable
            && progress.seen().moved_at == seen.moved_at
        {
            return error;
        }
        has_probed = is_suspect;
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;

    use super::*;
    use crate::store::{
        Hook, Hooked, Memory, Request, RetryConfig, RetryingStore, StoreFuture, report_progress,
    };

    /// Moves a byte every 5 s for so many times, and then fails or hangs.
    struct Link(u32, Option<Failure>);

    impl Hook for Link {
        async fn handle<T: Any + Send>(
            &self,
            it: Request<'_>,
            _: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            for _ in 0..self.0 {
                sleep(Duration::from_secs(5)).await;
                report_progress(1);
            }
            let Some(failure) = self.1 else { return std::future::pending().await };
            Err(it.error(failure))
        }
    }

    /// The seconds after which the caller of an upload gives up, and its error.
    async fn gives_up(link: Link) -> (u64, String) {
        let store = Hooked::new(std::sync::Arc::new(Memory::default()), link);
        let store = RetryingStore::new(store, RetryConfig::default()).unwrap();
        let (shared, began) = (Shared::new("memory:", None, None), Instant::now());
        tokio::select! {
            _ = shared.pace.progress.watch(store.create("a", "b".into())) => panic!("the upload ended first"),
            error = stalled(&store, &shared) => (began.elapsed().as_secs(), error.to_string()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_waits_while_bytes_move_and_gets_the_cause() {
        for (link, seconds, cause) in [
            (Link(100, None), 510, "no byte has moved"),
            (Link(0, Some(Failure::Throttled)), 10, "an injected fault"),
            (Link(0, Some(Failure::Unreachable)), 0, "an injected fault"),
        ] {
            let (waited, error) = gives_up(link).await;
            assert!(waited == seconds && error.contains(cause), "after {waited} s: {error}");
        }
    }
}
