//! The last minutes, second by second, so that whoever opens the page sees where things come from.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use hdrhistogram::Histogram;
use serde::Serialize;
use thalweg::detail::Latency;
use thalweg_io::mutex::lock;

use crate::metrics::{Metrics, Totals, requests};

/// Seconds that are kept.
pub(crate) const SAMPLES_MAX: usize = 180;
/// How often the times of appends so far are kept, in seconds; and how many of those.
const SLICE: u64 = 10;
const SLICES_MAX: usize = 6;

/// What went through the broker in one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Moment {
    /// Records stored, a second.
    pub produced_records: f64,
    /// Their bytes.
    pub produced_bytes: f64,
    /// Records sent to consumers, a second.
    pub fetched_records: f64,
    /// Their bytes.
    pub fetched_bytes: f64,
}

/// What is remembered.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    moments: VecDeque<Moment>,
    last: Option<(Instant, Totals)>,
    seconds: u64,
    /// The times of all appends up to some moments of the last minute, the oldest first.
    appends: VecDeque<Histogram<u64>>,
}

impl Kept {
    fn tick(&mut self, now: Instant, totals: Totals) {
        if let Some((before, last)) = self.last.replace((now, totals)) {
            let seconds = now.saturating_duration_since(before).as_secs_f64().max(1e-3);
            let rate = |now: u64, last: u64| now.saturating_sub(last) as f64 / seconds;
            self.moments.push_back(Moment {
                produced_records: rate(totals.produced_records, last.produced_records),
                produced_bytes: rate(totals.produced_bytes, last.produced_bytes),
                fetched_records: rate(totals.fetched_records, last.fetched_records),
                fetched_bytes: rate(totals.fetched_bytes, last.fetched_bytes),
            });
            if self.moments.len() > SAMPLES_MAX {
                self.moments.pop_front();
            }
        }
    }

    /// To be called each second; `appends` only when it is time to keep them.
    fn slice(&mut self, appends: impl FnOnce() -> Histogram<u64>) {
        if self.seconds.is_multiple_of(SLICE) {
            self.appends.push_back(appends());
            if self.appends.len() > SLICES_MAX {
                self.appends.pop_front();
            }
        }
        self.seconds += 1;
    }
}

impl History {
    fn lock(&self) -> MutexGuard<'_, Kept> {
        lock(&self.0)
    }
}

impl Metrics {
    /// Remembers the second that has passed.
    pub(crate) fn tick(&self) {
        let mut kept = self.history.lock();
        kept.tick(Instant::now(), self.traffic.totals());
        kept.slice(|| self.requests.appends());
    }

    /// The last minutes, the latest second last.
    pub(crate) fn moments(&self) -> Vec<Moment> {
        self.history.lock().moments.iter().copied().collect()
    }

    /// How long producers waited for their answers in the last minute; none if nobody produced.
    pub(crate) fn recent_appends(&self) -> Option<Latency> {
        let mut appends = self.requests.appends();
        if let Some(before) = self.history.lock().appends.front() {
            // It holds all that was in the older one.
            let _ = appends.subtract(before);
        }
        requests::latency(&appends)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_are_for_a_second_however_long_it_took() {
        let (mut kept, start) = (Kept::default(), Instant::now());
        kept.tick(start, Totals { produced_records: 100, ..Totals::default() });
        assert!(kept.moments.is_empty(), "one look tells no rate");
        kept.tick(start + Duration::from_secs(2), Totals { produced_records: 700, ..Totals::default() });
        assert_eq!(kept.moments.back().unwrap().produced_records, 300.0);
    }

    #[test]
    fn only_so_many_seconds_are_kept() {
        let (mut kept, start) = (Kept::default(), Instant::now());
        for second in 0..1000 {
            kept.tick(start + Duration::from_secs(second), Totals::default());
            kept.slice(requests::histogram);
        }
        assert_eq!((kept.moments.len(), kept.appends.len()), (SAMPLES_MAX, SLICES_MAX));
    }
}
