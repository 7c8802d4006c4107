//! Keeps a node's view of a shared manifest recent, with few requests while nothing changes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::context::Context;
use super::error::TierError;
use super::manifest::edit::edit_name;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Once the manifest has not changed for `IDLE_AFTER`.
const CHECK_IDLE_EVERY: Duration = Duration::from_secs(4);
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// Asking for the next version costs a tenth of a listing, but that version is eventually deleted.
const LIST_EVERY: Duration = Duration::from_secs(120);

pub(crate) struct Follower {
    /// The last version that was seen, and since when.
    seen: (u64, Instant),
    checked_at: Instant,
    listed_at: Instant,
}

impl Follower {
    pub(crate) fn new() -> Follower {
        let now = Instant::now();
        Follower { seen: (0, now), checked_at: now, listed_at: now }
    }

    /// Catches up, and reads the other nodes' commits if that is due or `is_fresh`.
    pub(crate) async fn follow(&mut self, cx: &Context, is_fresh: bool) -> Result<(), TierError> {
        let (number, since_check) = (cx.catalog().number, self.checked_at.elapsed());
        if number != self.seen.0 {
            self.seen = (number, Instant::now());
        }
        let is_awaited =
            cx.shared.refreshes.load(Ordering::Acquire) < cx.shared.refreshes_awaited.load(Ordering::Acquire);
        let is_idle = !is_awaited && self.seen.1.elapsed() >= IDLE_AFTER;
        if !cx.is_shared() || !is_fresh && since_check < if is_idle { CHECK_IDLE_EVERY } else { CHECK_EVERY }
        {
            return cx.catch_up(false).await;
        }
        self.checked_at = Instant::now();
        let lists = is_fresh
            || is_awaited
            // The process may have been paused.
            || since_check > 2 * CHECK_IDLE_EVERY
            || self.listed_at.elapsed() >= LIST_EVERY
            || cx.store.info(&edit_name(number + 1)).await?.is_some();
        let publishes = cx.trusts_store();
        cx.catch_up(lists).await?;
        if lists && publishes {
            self.listed_at = Instant::now();
            cx.shared.refreshes.fetch_add(1, Ordering::Release);
        }
        Ok(())
    }
}
