//! When a caller stops waiting for uploads, and which cause it gets.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::store::{Failure, ObjectStore, Operation, StoreError};
use crate::tier::status::Shared;

/// The caller gives up when no byte has moved for this long, unless a proxy may be passing an upload on.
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
        if seen.buffered_uploads > 0 {
            // Only a response shows whether those bytes move, so the request's own deadline decides. A probe
            // would wait behind them.
            continue;
        }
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

    /// Takes this much of each upload at once. It then responds after that time, with this failure if any.
    struct Proxy(usize, Duration, Option<Failure>);

    impl Hook for Proxy {
        async fn handle<T: Any + Send>(
            &self,
            it: Request<'_>,
            send: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            if let Some(body) = it.body.as_ref() {
                report_progress(body.len().min(self.0) as u64);
            } else if let Some(failure) = self.2 {
                return Err(it.error(failure));
            } else if it.operation == Operation::Info {
                return send.await;
            }
            sleep(self.1).await;
            if let Some(failure) = self.2 { Err(it.error(failure)) } else { send.await }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_request_decides_once_a_proxy_has_taken_a_whole_upload() {
        const BYTES: usize = 1 << 20;
        let after = Duration::from_secs;
        for (proxy, want) in [
            (Proxy(BYTES, after(16), None), (26, "uploaded")),
            // Attempts of 10, 20, 40 and 80 s begin within the deadline.
            (Proxy(BYTES, after(1000), None), (150, "the request has failed")),
            (Proxy(BYTES / 2, after(1000), None), (10, "stalled")),
            (Proxy(BYTES, after(3), Some(Failure::Unreachable)), (3, "stalled")),
        ] {
            let store = Hooked::new(std::sync::Arc::new(Memory::default()), proxy);
            let store = RetryingStore::new(store, RetryConfig::default()).unwrap();
            let shared = Shared::new("memory:", None, None);
            let began = Instant::now();
            let outcome = tokio::select! {
                biased;
                _ = stalled(&store, &shared) => "stalled",
                created = shared.pace.progress.watch(store.create("a", vec![0; BYTES].into())) => {
                    if created.is_ok() { "uploaded" } else { "the request has failed" }
                }
            };
            assert_eq!((began.elapsed().as_secs(), outcome), want);
            assert_eq!(shared.pace.progress.seen().buffered_uploads, 0);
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
