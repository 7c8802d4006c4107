//! Keeps a broker that was paused from responding before it has looked for a successor.

use std::time::Duration;

use futures_util::future::OptionFuture;
use thalweg_remote::internal::tier::{OWNER_CHECK_INTERVAL, TierExt};
use thalweg_remote::tier::TierError;
use tokio::time::{Instant, sleep, timeout};

use crate::tiering::History;

/// A recovery may have ended during a longer pause.
const PAUSE_MAX: Duration = OWNER_CHECK_INTERVAL.saturating_add(Duration::from_millis(500));
const RENEW_EVERY: Duration = Duration::from_millis(500);
/// Local topics are served during an outage of the store, so responses wait no longer for it.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Default)]
pub(super) enum Standing {
    #[default]
    Unwatched,
    OwnerUntil(Instant),
    Replaced,
}

/// Releases the responses when the broker stops for another reason.
struct Watching<'a>(&'a History);

impl Drop for Watching<'_> {
    fn drop(&mut self) {
        self.0.standing.send_replace(Standing::Unwatched);
    }
}

impl History {
    /// Resolves when another data directory, or a copy of a single broker's, has taken over the store.
    pub(crate) async fn fenced(&self, is_single: bool) -> TierError {
        let (watching, store) = (Watching(self), self.raw_store());
        let copied =
            OptionFuture::from(self.freshness.as_ref().filter(|_| is_single).map(|it| it.watch(&*store)));
        let error = tokio::select! {
            biased;
            error = self.tier.fenced() => error,
            error = self.watch_pauses() => error,
            Some(error) = copied => error,
        };
        std::mem::forget(watching);
        self.standing.send_replace(Standing::Replaced);
        error
    }

    async fn watch_pauses(&self) -> TierError {
        loop {
            let until = Instant::now() + PAUSE_MAX;
            self.standing.send_replace(Standing::OwnerUntil(until));
            sleep(RENEW_EVERY).await;
            if Instant::now() >= until
                && let Ok(Err(error @ TierError::Fenced { .. })) =
                    timeout(CHECK_TIMEOUT, self.tier.check_owner()).await
            {
                return error;
            }
        }
    }

    /// Whether a response that is ready `now` may be sent. It waits only after a pause of the process.
    pub(crate) async fn may_respond(&self, now: Instant) -> bool {
        let verdict = |standing: &Standing| match standing {
            Standing::OwnerUntil(until) => (now < *until).then_some(true),
            other => Some(matches!(other, Standing::Unwatched)),
        };
        if let Some(verdict) = verdict(&self.standing.borrow()) {
            return verdict;
        }
        let mut changes = self.standing.subscribe();
        changes.wait_for(|it| verdict(it).is_some()).await.is_ok_and(|it| verdict(&it) == Some(true))
    }
}
