//! How fast readers get the history while records are appended.
//!
//! Each byte from the store is received, copied and checked on cores that producers need as well. A reader
//! who is far behind would take all of one, and appends would wait for their turn on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::status::Shared;

/// Readers may always have so many times what is uploaded: else they could fall behind for good.
const TIMES_UPLOADED: f64 = 1.5;
/// Over how long uploads are counted for that: several rounds, where it matters.
const COUNTED_OVER: Duration = Duration::from_secs(2);
/// How late a timer may ring without the readers losing by it.
const LATE_MAX: Duration = Duration::from_millis(2);

/// What all readers of a history share.
pub(super) struct ReadQuota {
    bytes_per_s: f64,
    shared: Arc<Shared>,
    /// As the last fetch found it.
    beside_commits: AtomicBool,
    /// Held by whoever is next; the others wait in the order in which they came.
    turn: Mutex<Turn>,
}

struct Turn {
    /// When it is.
    at: Instant,
    /// When uploads were last counted, and their bytes until then.
    counted: (Instant, u64),
    /// What they had before that, bytes/s.
    uploaded_per_s: f64,
}

impl ReadQuota {
    /// Of `bytes_per_s` beside commits, or more where `shared` tells of uploads that are faster.
    pub(super) fn new(bytes_per_s: u64, shared: Arc<Shared>) -> ReadQuota {
        let now = Instant::now();
        let turn = Mutex::new(Turn { at: now, counted: (now, shared.uploaded_bytes()), uploaded_per_s: 0.0 });
        ReadQuota { bytes_per_s: bytes_per_s as f64, shared, beside_commits: AtomicBool::new(false), turn }
    }

    /// Says whether commits are under way. Without them there is no bound.
    pub(super) fn set_beside_commits(&self, beside: bool) {
        self.beside_commits.store(beside, Ordering::Relaxed);
    }

    /// Waits until `bytes` may be read: not at all if nobody has read for a while. False if they are not
    /// `wanted` by then, which costs the others nothing.
    pub(super) async fn take(&self, bytes: u64, wanted: impl Fn() -> bool) -> bool {
        let mut turn = self.turn.lock().await;
        if !self.beside_commits.load(Ordering::Relaxed) {
            return wanted();
        }
        if turn.at > Instant::now() {
            sleep_until(turn.at).await;
        }
        if !wanted() {
            return false;
        }
        let (now, (since, before)) = (Instant::now(), turn.counted);
        if now - since >= COUNTED_OVER {
            turn.counted = (now, self.shared.uploaded_bytes());
            turn.uploaded_per_s = (turn.counted.1 - before) as f64 / (now - since).as_secs_f64();
        }
        let rate = self.bytes_per_s.max(turn.uploaded_per_s * TIMES_UPLOADED);
        let from = if now - turn.at > LATE_MAX { now } else { turn.at };
        turn.at = from + Duration::from_secs_f64(bytes as f64 / rate);
        true
    }
}

#[cfg(test)]
mod tests {
    use thalweg::FileNumber;

    use super::super::edit::ObjectMeta;
    use super::super::upload::Uploaded;
    use super::*;

    const MB: u64 = 1_000_000;

    fn beside_commits() -> ReadQuota {
        let quota = ReadQuota::new(100 * MB, Arc::default());
        quota.set_beside_commits(true);
        quota
    }

    /// Seconds that it takes to ask for so many MB, a tenth of one at a time.
    async fn seconds_for(quota: &ReadQuota, megabytes: u64, wanted: bool) -> f64 {
        let begin = Instant::now();
        for _ in 0..megabytes * 10 {
            assert_eq!(quota.take(MB / 10, || wanted).await, wanted);
        }
        begin.elapsed().as_secs_f64()
    }

    #[tokio::test(start_paused = true)]
    async fn readers_share_the_rate_beside_commits_and_have_no_bound_without() {
        let quota = beside_commits();
        let (one, other) = tokio::join!(seconds_for(&quota, 150, true), seconds_for(&quota, 150, true));
        assert!([one, other].iter().all(|took| (2.99..3.01).contains(took)), "{one} and {other} s");
        quota.set_beside_commits(false);
        assert!(seconds_for(&quota, 1000, true).await < 0.001);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_fetch_does_not_wait_and_a_rest_saves_nothing_up() {
        let quota = beside_commits();
        tokio::time::sleep(Duration::from_secs(60)).await;
        let begin = Instant::now();
        assert!(quota.take(50 * MB, || true).await && begin.elapsed().is_zero());
        let took = seconds_for(&quota, 50, true).await;
        assert!((0.99..1.01).contains(&took), "{took} s");
    }

    #[tokio::test(start_paused = true)]
    async fn what_nobody_waits_for_any_more_holds_nobody_up() {
        assert!(seconds_for(&beside_commits(), 1000, false).await < 0.001);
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
        let took =
            tokio::select! { took = seconds_for(&quota, 12_000, true) => took, never = uploads => never };
        assert!((19.0..24.0).contains(&took), "{took} s for what is uploaded in 30");
    }
}
