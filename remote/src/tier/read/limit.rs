//! The rate limit on remote reads while commits are active: `tier.read_bytes_per_core_s`.
//!
//! These reads do not use the disk, but receiving, checking and unpacking their bytes takes cores that
//! producers need. The engine's I/O scheduler decides when the limit applies, and its lowest rate.

use std::sync::Mutex;
use std::time::Duration;

use thalweg_io::mutex::lock;
use tokio::time::{Instant, sleep_until};

/// Unused time that readers may make up for, because timers fire late.
const CATCH_UP: Duration = Duration::from_millis(2);
/// A queue this long is crowded: about as long as a store takes to respond.
const CROWDED: Duration = Duration::from_millis(50);

/// Shared by all remote readers of a log.
pub(crate) struct ReadLimit {
    bytes_per_s: u64,
    queue: Mutex<Queue>,
}

struct Queue {
    /// None while there is no limit.
    bytes_per_s: Option<u64>,
    /// When the time that the queued reads have reserved ends.
    end: Instant,
}

impl ReadLimit {
    pub(crate) fn new(bytes_per_s: u64) -> ReadLimit {
        ReadLimit { bytes_per_s, queue: Mutex::new(Queue { bytes_per_s: None, end: Instant::now() }) }
    }

    /// Takes the engine's guaranteed rate from the newest fetch; none means that no commits are active.
    pub(crate) fn set_guaranteed(&self, bytes_per_s_min: Option<u64>) {
        lock(&self.queue).bytes_per_s = bytes_per_s_min.map(|least| least.max(self.bytes_per_s));
    }

    /// Waits until `bytes` may be read, after all earlier callers.
    pub(crate) async fn take(&self, bytes: u64) {
        if let Some(at) = self.reserve(bytes).filter(|at| *at > Instant::now()) {
            sleep_until(at).await;
        }
    }

    /// Whether the queue is so long that read-ahead would only delay the fetches that are waiting.
    pub(crate) fn is_crowded(&self) -> bool {
        let queue = lock(&self.queue);
        queue.bytes_per_s.is_some() && queue.end > Instant::now() + CROWDED
    }

    /// Returns when a read of `bytes` may begin; none if there is no limit.
    fn reserve(&self, bytes: u64) -> Option<Instant> {
        let (mut queue, now) = (lock(&self.queue), Instant::now());
        let duration = Duration::from_secs_f64(bytes as f64 / queue.bytes_per_s? as f64);
        let at = if now - queue.end > CATCH_UP { now } else { queue.end };
        queue.end = at + duration;
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn beside_commits() -> ReadLimit {
        let limit = ReadLimit::new(100 * MB);
        limit.set_guaranteed(Some(1));
        limit
    }

    /// Seconds that it takes to ask for so many MB, a tenth of one at a time.
    async fn seconds_for(limit: &ReadLimit, megabytes: u64) -> f64 {
        let begin = Instant::now();
        for _ in 0..megabytes * 10 {
            limit.take(MB / 10).await;
        }
        begin.elapsed().as_secs_f64()
    }

    #[tokio::test(start_paused = true)]
    async fn readers_share_the_rate_beside_commits_and_have_no_bound_without() {
        let limit = beside_commits();
        let (one, other) = tokio::join!(seconds_for(&limit, 150), seconds_for(&limit, 150));
        assert!([one, other].iter().all(|took| (2.99..3.01).contains(took)), "{one} and {other} s");
        limit.set_guaranteed(None);
        assert!(seconds_for(&limit, 1000).await < 0.001);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_fetch_does_not_wait_and_a_rest_saves_nothing_up() {
        let limit = beside_commits();
        tokio::time::sleep(Duration::from_secs(60)).await;
        let begin = Instant::now();
        limit.take(50 * MB).await;
        assert!(begin.elapsed().is_zero());
        let took = seconds_for(&limit, 50).await;
        assert!((0.99..1.01).contains(&took), "{took} s");
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_is_crowded_until_it_is_short_again_or_commits_have_ended() {
        let limit = beside_commits();
        limit.take(4 * MB).await;
        assert!(!limit.is_crowded());
        limit.reserve(4 * MB);
        assert!(limit.is_crowded());
        tokio::time::sleep(Duration::from_millis(40)).await;
        assert!(!limit.is_crowded());
        limit.reserve(100 * MB);
        limit.set_guaranteed(None);
        assert!(!limit.is_crowded());
    }

    #[tokio::test(start_paused = true)]
    async fn the_guaranteed_rate_overrides_the_limit() {
        let limit = beside_commits();
        limit.set_guaranteed(Some(400 * MB));
        let took = seconds_for(&limit, 1200).await;
        assert!((2.99..3.01).contains(&took), "{took} s");
    }
}
