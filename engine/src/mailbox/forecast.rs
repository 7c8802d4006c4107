//! Predicts how long a new append would take. The shard measures, and callers read without a lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use thalweg_io::Nanos;

/// A slow commit counts half as much after this time, so that a shard that refuses everything recovers.
const HALF_LIFE_NS: f64 = 250e6;
/// The commits ahead of an append may each take this many times the average.
const MARGIN: u64 = 3;

/// The times between a busy shard's commits, ns.
#[derive(Default)]
pub(crate) struct Forecast {
    /// Since when the shard has had work and has published nothing; 0 while it is idle.
    busy_since: AtomicU64,
    measured_at: AtomicU64,
    fastest: AtomicU64,
    average: AtomicU64,
    peak: AtomicU64,
}

impl Forecast {
    /// Called after each turn of the shard.
    pub(crate) fn set_busy(&self, is_busy: bool, now: Nanos) {
        if is_busy != self.is_busy() {
            self.busy_since.store(if is_busy { now.0.max(1) } else { 0 }, Relaxed);
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy_since.load(Relaxed) != 0
    }

    /// The shard has published a commit group.
    pub(crate) fn published(&self, now: Nanos) {
        let since = self.busy_since.load(Relaxed);
        if since == 0 {
            return;
        }
        let (took, fastest) = (now.since(Nanos(since)).max(1), self.fastest.load(Relaxed));
        let [average, peak] = self.faded(Nanos(since));
        let peak = fade(peak, took);
        self.fastest.store(if fastest == 0 { took } else { fastest.min(took) }, Relaxed);
        self.average.store(if fastest == 0 { took } else { average - average / 8 + took / 8 }, Relaxed);
        self.peak.store(peak.max(took), Relaxed);
        self.measured_at.store(now.0, Relaxed);
        self.busy_since.store(now.0.max(1), Relaxed);
    }

    /// The average and the peak, less what has faded since the last commit.
    fn faded(&self, now: Nanos) -> [u64; 2] {
        let age = now.since(Nanos(self.measured_at.load(Relaxed)));
        // The fastest commit fades too, but slowly: it may have met a busy disk.
        let floor = fade(self.fastest.load(Relaxed), age / 16);
        [&self.average, &self.peak].map(|it| fade(it.load(Relaxed), age).max(floor))
    }

    /// How long an append may take that has so many full commit groups ahead of it, ns.
    pub(crate) fn expect(&self, groups_ahead: u64, now: Nanos) -> u64 {
        let since = self.busy_since.load(Relaxed);
        let stalled = if since == 0 { 0 } else { now.since(Nanos(since)) };
        let [average, peak] = self.faded(now);
        // A stall that has lasted so long is likely to last as long again.
        (groups_ahead * MARGIN).saturating_mul(average).saturating_add(peak.max(stalled.saturating_mul(2)))
    }
}

/// Close to an exponential decay for short ages, and cheaper.
fn fade(nanos: u64, age_ns: u64) -> u64 {
    let halvings = age_ns as f64 / HALF_LIFE_NS;
    (nanos as f64 / (1.0 + halvings * (0.7 + 0.3 * halvings))) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn the_queue_a_stall_and_a_slow_commit_each_raise_the_forecast_and_time_lowers_it() {
        let (forecast, at) = (Forecast::default(), |ms| Nanos(ms * MS));
        forecast.set_busy(true, at(1));
        (2..=10).for_each(|ms| forecast.published(at(ms)));
        assert_eq!((forecast.expect(0, at(10)), forecast.expect(10, at(10))), (MS, 31 * MS));
        assert_eq!(forecast.expect(0, at(110)), 200 * MS);
        forecast.published(at(110));
        forecast.set_busy(false, at(110));
        assert_eq!((forecast.expect(0, at(110)), forecast.expect(0, at(360))), (100 * MS, 50 * MS));
        assert!(forecast.expect(0, at(60_000)) < MS / 10);
    }
}
