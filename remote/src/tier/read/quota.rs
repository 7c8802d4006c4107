//! How fast readers get the history while records are appended.
//!
//! Each byte from the store is received, copied and checked on cores that producers need as well. A reader
//! who is far behind would take all of one, and appends would wait for their turn on it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::tier::status::Shared;

/// Together they may always have so many times what is uploaded: else not even one could catch up.
const TIMES_UPLOADED: f64 = 1.5;
/// Over how long uploads are counted for that: several rounds, where it matters.
const COUNTED_OVER: Duration = Duration::from_secs(2);
/// How late a timer may ring without the readers losing by it.
const LATE_MAX: Duration = Duration::from_millis(2);
/// A line of this length is crowded: about as long as a store takes to answer.
const CROWDED: Duration = Duration::from_millis(50);

/// What all readers of a history share.
pub(crate) struct ReadQuota {
    bytes_per_s: f64,
    shared: Arc<Shared>,
    /// As the last fetch found it.
    beside_commits: AtomicBool,
    line: Mutex<Line>,
}

struct Line {
    /// When all who wait have had their time.
    end: Instant,
    /// When uploads were last counted, and their bytes until then.
    counted: (Instant, u64),
    /// What they had before that, bytes/s.
    uploaded_per_s: f64,
}

impl ReadQuota {
    /// Of `bytes_per_s` beside commits, or more where `shared` tells of uploads that are faster.
    pub(crate) fn new(bytes_per_s: u64, shared: Arc<Shared>) -> ReadQuota {
        let now = Instant::now();
        let line =
            Mutex::new(Line { end: now, counted: (now, shared.uploaded_bytes()), uploaded_per_s: 0.0 });
        ReadQuota { bytes_per_s: bytes_per_s as f64, shared, beside_commits: AtomicBool::new(false), line }
    }

    /// Says whether commits are under way. Without them there is no bound.
    pub(crate) fn set_beside_commits(&self, beside: bool) {
        self.beside_commits.store(beside, Ordering::Relaxed);
    }

    /// Waits until `bytes` may be read, behind all who asked before: not at all if nobody has for a while.
    pub(crate) async fn take(&self, bytes: u64) {
        if let Some(at) = self.reserve(bytes).filter(|at| *at > Instant::now()) {
            sleep_until(at).await;
        }
    }

    /// Whether so much waits already that reading ahead would only be in front of what others need now.
    pub(crate) fn is_crowded(&self) -> bool {
        self.beside_commits.load(Ordering::Relaxed) && self.line().end > Instant::now() + CROWDED
    }

    /// Takes the place of `bytes` in the line. Returns when it begins; none if there is no line.
    fn reserve(&self, bytes: u64) -> Option<Instant> {
        if !self.beside_commits.load(Ordering::Relaxed) {
            return None;
        }
        let mut line = self.line();
        let (now, (since, before)) = (Instant::now(), line.counted);
        if now - since >= COUNTED_OVER {
            line.counted = (now, self.shared.uploaded_bytes());
            line.uploaded_per_s = (line.counted.1 - before) as f64 / (now - since).as_secs_f64();
        }
        let rate = self.bytes_per_s.max(line.uploaded_per_s * TIMES_UPLOADED);
        let at = if now - line.end > LATE_MAX { now } else { line.end };
        line.end = at + Duration::from_secs_f64(bytes as f64 / rate);
        Some(at)
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use thalweg::FileNumber;

    use super::*;
    use crate::tier::manifest::edit::ObjectMeta;
    use crate::tier::upload::object::Uploaded;

    const MB: u64 = 1_000_000;

    fn beside_commits() -> ReadQuota {
        let quota = ReadQuota::new(100 * MB, Arc::default());
        quota.set_beside_commits(true);
        quota
    }

    /// Seconds that it takes to ask for so many MB, a tenth of one at a time.
    async fn seconds_for(quota: &ReadQuota, megabytes: u64) -> f64 {
        let begin = Instant::now();
        for _ in 0..megabytes * 10 {
            quota.take(MB / 10).await;
        }
        begin.elapsed().as_secs_f64()
    }

    #[tokio::test(start_paused = true)]
    async fn readers_share_the_rate_beside_commits_and_have_no_bound_without() {
        let quota = beside_commits();
        let (one, other) = tokio::join!(seconds_for(&quota, 150), seconds_for(&quota, 150));
        assert!([one, other].iter().all(|took| (2.99..3.01).contains(took)), "{one} and {other} s");
        quota.set_beside_commits(false);
        assert!(seconds_for(&quota, 1000).await < 0.001);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_fetch_does_not_wait_and_a_rest_saves_nothing_up() {
        let quota = beside_commits();
        tokio::time::sleep(Duration::from_secs(60)).await;
        let begin = Instant::now();
        quota.take(50 * MB).await;
        assert!(begin.elapsed().is_zero());
        let took = seconds_for(&quota, 50).await;
        assert!((0.99..1.01).contains(&took), "{took} s");
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_is_crowded_until_it_is_short_again_or_commits_have_ended() {
        let quota = beside_commits();
        quota.take(4 * MB).await;
        assert!(!quota.is_crowded());
        quota.reserve(4 * MB);
        assert!(quota.is_crowded());
        tokio::time::sleep(Duration::from_millis(40)).await;
        assert!(!quota.is_crowded());
        quota.reserve(100 * MB);
        quota.set_beside_commits(false);
        assert!(!quota.is_crowded());
    }

    #[tokio::test(start_paused = true)]
    async fn readers_are_faster_than_the_history_grows() {
        let quota = beside_commits();
        let object =
            ObjectMeta { file: FileNumber(1), bytes: 100 * MB, footer_position: 0, crc: 0, created_ms: 0 };
        let uploads = async {
            loop {
                quota.shared.uploaded(&[Uploaded { object, runs: Vec::new() }]);
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        };
        let took = tokio::select! { took = seconds_for(&quota, 12_000) => took, never = uploads => never };
        assert!((19.0..24.0).contains(&took), "{took} s for what is uploaded in 30");
    }
}
