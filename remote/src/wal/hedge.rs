//! Uploads one object. A slow request delays every later commit, so it is sent again instead of awaited.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_all;
use tokio::time::{Instant, sleep, timeout};

use super::handle::Shared;
use crate::store::{PutOutcome, put_if_absent};

/// Requests for one object that may be in flight together.
const ATTEMPTS_MAX: usize = 3;
const SAMPLES_MAX: usize = 100;
const DELAY_WITHOUT_SAMPLES: Duration = Duration::from_millis(500);
/// Keeps ordinary jitter from doubling the requests.
const MARGIN: Duration = Duration::from_millis(10);
/// Below this size, the latency of a request hardly depends on it.
const SMALL_BYTES: usize = 1 << 20;
/// The delay between hedges doubles up to this.
const REPLACE_AFTER_MAX: Duration = Duration::from_mins(1);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The latency and the size of recent uploads.
#[derive(Default)]
pub(super) struct Latencies(VecDeque<(Duration, usize)>);

impl Latencies {
    pub(super) fn record(&mut self, latency: Duration, bytes: usize) {
        self.0.truncate(SAMPLES_MAX - 1);
        self.0.push_front((latency, bytes));
    }

    /// When to send an object again: shortly after the 95th percentile, and later for a large one.
    pub(super) fn hedge_after(&self, bytes: usize) -> Duration {
        let mut latencies = Vec::from_iter(self.0.iter().map(|(latency, _)| *latency));
        latencies.sort_unstable();
        let p95 = latencies.get(latencies.len().saturating_sub(1) * 95 / 100);
        let usual_bytes = self.0.iter().map(|(_, bytes)| bytes).sum::<usize>() / self.0.len().max(1);
        let factor = (bytes as f64 / usual_bytes.max(SMALL_BYTES) as f64).max(1.0);
        p95.map_or(DELAY_WITHOUT_SAMPLES, |p95| *p95 + MARGIN).mul_f64(factor)
    }
}

/// Retries until it is known whose object has the name. Also returns the latency of the deciding request.
pub(super) async fn upload(
    wal: Arc<Shared>,
    name: String,
    bytes: Bytes,
    mut hedge_after: Duration,
) -> (PutOutcome, Duration) {
    let attempt = || {
        Box::pin(async {
            let start = Instant::now();
            put_if_absent(&*wal.store, &name, bytes.clone()).await.map(|outcome| (outcome, start.elapsed()))
        })
    };
    let mut attempts = vec![attempt()];
    loop {
        match timeout(hedge_after, select_all(&mut attempts)).await.map(|(result, at, _)| (result, at)) {
            Ok((Ok(done), _)) => return done,
            Ok((Err(error), at)) => {
                wal.warn("upload an object", &error);
                drop(attempts.remove(at));
                if attempts.is_empty() {
                    sleep(RETRY_AFTER).await;
                    attempts.push(attempt());
                }
            }
            // A request that trickles never times out, so a new one replaces the newest. The older ones go
            // on, in case the link is what is slow.
            Err(_) => {
                wal.count(|stats| stats.hedges += 1);
                attempts.truncate(ATTEMPTS_MAX - 1);
                attempts.push(attempt());
                hedge_after = hedge_after.saturating_mul(2).min(hedge_after.max(REPLACE_AFTER_MAX));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_outliers_do_not_delay_the_hedge_and_large_objects_get_more_time() {
        let (mut latencies, ms) = (Latencies::default(), Duration::from_millis);
        (0..500).for_each(|at| latencies.record(if at % 50 == 0 { ms(2000) } else { ms(100) }, 1000));
        assert_eq!(latencies.hedge_after(1000), ms(100) + MARGIN);
        assert_eq!(latencies.hedge_after(4 * SMALL_BYTES), 4 * (ms(100) + MARGIN));
    }
}
