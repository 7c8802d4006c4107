//! Predicts how long a new append would take. The shard measures, and callers read without a lock.
//!
//! An append waits for the linger and for the bytes ahead of it. Then its commit takes the device's latency,
//! and its bytes over the device's bandwidth. A recent or present stall is added to that.
//!
//! A simpler forecast took the mean time of recent commits, plus three times that for each group ahead. It
//! was as good for records of one size under overload, but not in these loads on emulated disks:
//!
//! - Of 1,000 appends a second with a deadline of 10 ms on `consumer`, 250 (250–260) were on time, against
//!   810 (640–990) with this one.
//! - Of 2,000 on noisy `cloud`, of which every fifth has 512 KiB, 330 (320–330) against 1,160 (1,050–1,270).
//! - With a deadline of 2 ms, which `consumer` cannot meet, it accepted 10% (9–10), and this one none.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use thalweg_io::{BLOCK, Nanos};

use crate::config::Config;
use crate::metrics::PublishedGroup;
use crate::record::BATCH_HEADER_BYTES;

/// A slow commit counts half as much after this time.
const HALF_LIFE_NS: f64 = 250e6;
/// The full groups ahead of an append may each take this many times the average: under load, maintenance
/// competes with them.
const MARGIN: u64 = 3;
/// An average covers about this many commits.
const SAMPLES_MAX: u64 = 8;
/// A group that starts sooner than this may be gone before a new append reaches it, ns.
const JOIN_NS: u64 = 1_000_000;
const MIB: u64 = 1 << 20;

/// A moving average of a time, ns.
#[derive(Default)]
struct Estimate {
    average: AtomicU64,
    /// The lowest average so far, which serves as the estimate for an idle device.
    best: AtomicU64,
    /// The number of samples in the average; 0 if it is only a guess.
    samples: AtomicU64,
    measured_at: AtomicU64,
    /// The time of the first refusal since a commit last confirmed the estimate.
    refusing_since: AtomicU64,
}

impl Estimate {
    fn assume(&self, nanos: u64) {
        self.average.store(nanos, Relaxed);
        self.best.store(nanos, Relaxed);
    }

    /// Decays the average towards `best`. But `best` may also come from a busy disk, and a shard that refuses
    /// every append would never notice. So `best` decays during refusals, more slowly with more samples.
    fn at(&self, now: Nanos, refusing_ns: u64) -> u64 {
        let best = fade(self.best.load(Relaxed), refusing_ns / (1 + 16 * self.samples.load(Relaxed)));
        fade(self.average.load(Relaxed), now.since(Nanos(self.measured_at.load(Relaxed)))).max(best)
    }

    /// The estimate at `now`. The average decays only until `since`, when the shard became busy.
    fn expect(&self, since: Nanos, now: Nanos) -> u64 {
        self.at(since, moment(&self.refusing_since).map_or(0, |at| now.since(at)))
    }

    fn record(&self, expected: u64, took: u64, now: Nanos) {
        let samples = SAMPLES_MAX.min(self.samples.load(Relaxed) + 1);
        let average = expected - expected / samples + took / samples;
        self.best.store(if samples == 1 { took } else { average.min(self.best.load(Relaxed)) }, Relaxed);
        self.average.store(average, Relaxed);
        self.samples.store(samples, Relaxed);
        self.measured_at.store(now.0, Relaxed);
    }
}

/// The fastest commit so far in each power-of-two size class. No forecast is lower.
#[derive(Default)]
struct Fastest([(AtomicU64, AtomicU64); 32]);

impl Fastest {
    /// The samples that a class needs, because its first commits may all have hit cold memory or a stall.
    const SAMPLES_MIN: u64 = 4;

    fn class(bytes: u64) -> usize {
        bytes.clamp(BLOCK as u64, u32::MAX.into()).ilog2() as usize
    }

    fn record(&self, bytes: u64, took: u64) {
        let (least, samples) = &self.0[Fastest::class(bytes)];
        let before = samples.load(Relaxed);
        least.store(if before == 0 { took } else { took.min(least.load(Relaxed)) }, Relaxed);
        samples.store(before + 1, Relaxed);
    }

    /// The lower bound for a batch of `bytes`, or 0 if its class has too few samples. Larger classes count
    /// too, because they may show that the device has become faster.
    fn of(&self, bytes: u64) -> u64 {
        let classes =
            &self.0[Fastest::class((bytes + BATCH_HEADER_BYTES as u64).next_multiple_of(BLOCK as u64))..];
        let measured = classes.iter().filter(|(_, samples)| samples.load(Relaxed) > 0);
        let least = measured.map(|(least, _)| least.load(Relaxed)).min();
        least.filter(|_| classes[0].1.load(Relaxed) >= Fastest::SAMPLES_MIN).unwrap_or(0)
    }
}

/// One shard's model of its commits. Times are in ns, and a timestamp of 0 means none.
#[derive(Default)]
pub(crate) struct Forecast {
    linger: u64,
    group_bytes: u64,
    /// Commits from this size on measure the bandwidth.
    large_bytes: u64,
    latency: Estimate,
    per_mib: Estimate,
    fastest: Fastest,
    /// By how much a recent commit exceeded the model.
    excess: AtomicU64,
    published_at: AtomicU64,
    /// Since when the shard has had work and has published nothing.
    busy_since: AtomicU64,
    /// When the first request of the lingering group arrived.
    lingering_since: AtomicU64,
}

impl Forecast {
    pub(crate) fn new(config: &Config) -> Forecast {
        Forecast {
            linger: u64::from(config.group.linger_us) * 1000,
            group_bytes: config.group.bytes_max.into(),
            large_bytes: config.large_commit_bytes(),
            ..Forecast::default()
        }
    }

    /// Sets rough estimates from recovery, which the first commits replace.
    pub(crate) fn guess(&self, latency_ns: u64, bytes_per_s: u64) {
        self.latency.assume(latency_ns);
        self.per_mib.assume(MIB * 1_000_000_000 / bytes_per_s.max(MIB));
    }

    /// Called after each turn of the shard.
    pub(crate) fn set_busy(&self, is_busy: bool, now: Nanos) {
        if is_busy != self.is_busy() {
            self.busy_since.store(if is_busy { now.0.max(1) } else { 0 }, Relaxed);
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy_since.load(Relaxed) != 0
    }

    pub(crate) fn busy_since(&self) -> Option<Nanos> {
        moment(&self.busy_since)
    }

    pub(crate) fn set_lingering(&self, since: Option<Nanos>) {
        self.lingering_since.store(since.map_or(0, |since| since.0), Relaxed);
    }

    /// The estimates that apply to a commit of `bytes`.
    fn estimates(&self, bytes: u64) -> impl Iterator<Item = &Estimate> {
        std::iter::once(&self.latency).chain((bytes >= self.large_bytes).then_some(&self.per_mib))
    }

    /// Records that an append of `bytes` was refused because of this forecast.
    pub(crate) fn refused(&self, bytes: u64, now: Nanos) {
        for estimate in self.estimates(bytes).filter(|it| moment(&it.refusing_since).is_none()) {
            estimate.refusing_since.store(now.0, Relaxed);
        }
    }

    /// Updates the model with a commit group that the shard has published.
    pub(crate) fn published(&self, group: &PublishedGroup) {
        self.fastest.record(group.bytes, group.durable.since(group.submitted));
        let Some(since) = moment(&self.busy_since) else { return };
        let (now, lingered) = (group.published, group.started.min(Nanos(group.queued.0 + self.linger)));
        let took = now.since(since.max(lingered));
        let [latency, per_mib] = [&self.latency, &self.per_mib].map(|estimate| estimate.at(since, 0));
        let transfer = per_mib.saturating_mul(group.bytes) / MIB;
        // Attribute at least half of the time to either estimate, or a high one would keep the other at 0.
        let without = |other: u64| took.saturating_sub(other).max(took / 2);
        if group.bytes < self.large_bytes {
            self.latency.record(latency, without(transfer), now);
        } else {
            self.per_mib.record(per_mib, without(latency).saturating_mul(MIB) / group.bytes.max(1), now);
            // A large commit is still an upper bound for the latency.
            if now.since(group.started) < latency {
                self.latency.record(latency, now.since(group.started), now);
            }
        }
        self.excess.store(self.excess(now).max(took.saturating_sub(latency + transfer)), Relaxed);
        self.published_at.store(now.0, Relaxed);
        self.busy_since.store(now.0.max(1), Relaxed);
        // While commits are much faster than the model, it is still too high and must keep decaying.
        if took >= (latency + transfer) / 2 {
            self.estimates(group.bytes).for_each(|estimate| estimate.refusing_since.store(0, Relaxed));
        }
    }

    fn excess(&self, now: Nanos) -> u64 {
        fade(self.excess.load(Relaxed), now.since(Nanos(self.published_at.load(Relaxed))))
    }

    /// How long an append of `bytes` may take behind `queued` bytes that are not acknowledged yet.
    pub(crate) fn expect(&self, queued: u64, bytes: u64, now: Nanos) -> u64 {
        let (since, group) = (moment(&self.busy_since).unwrap_or(now), self.group_bytes.max(1));
        let [latency, per_mib] = [&self.latency, &self.per_mib].map(|estimate| estimate.expect(since, now));
        let commit = |bytes: u64| latency + per_mib.saturating_mul(bytes) / MIB;
        // Assume that a stall in progress will last as long again.
        let overdue = now.since(since).saturating_sub(self.linger + commit(queued.min(group)));
        let stall = self.excess(now).max(overdue.saturating_mul(2));
        let left = moment(&self.lingering_since).map_or(0, |at| self.linger.saturating_sub(now.since(at)));
        if left > JOIN_NS && queued + bytes <= group {
            return left + commit(queued + bytes).max(self.fastest.of(bytes)) + stall;
        }
        let partial = if queued.is_multiple_of(group) { 0 } else { commit(queued % group) };
        let ahead = (queued / group * MARGIN).saturating_mul(commit(group)).saturating_add(partial);
        let linger = if bytes < group { self.linger } else { 0 };
        ahead.max(linger).saturating_add(commit(bytes).max(self.fastest.of(bytes)) + stall)
    }
}

fn moment(stored: &AtomicU64) -> Option<Nanos> {
    Some(Nanos(stored.load(Relaxed))).filter(|at| at.0 != 0)
}

/// Close to an exponential decay for short ages, and cheaper.
fn fade(nanos: u64, age_ns: u64) -> u64 {
    if age_ns == 0 {
        return nanos;
    }
    let halvings = age_ns as f64 / HALF_LIFE_NS;
    (nanos as f64 / (1.0 + halvings * (0.7 + 0.3 * halvings))) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const HOUR_MS: u64 = 3_600_000;

    /// A forecast for a device that takes 10 ms per commit, plus 20 ms per MiB.
    fn measured(linger_ms: u32) -> Forecast {
        let mut config = crate::config::memory::resolved(&Config::default());
        config.group.linger_us = linger_ms * 1000;
        let forecast = Forecast::new(&config);
        forecast.guess(10 * MS, 50 * MIB);
        forecast.latency.samples.store(SAMPLES_MAX, Relaxed);
        forecast.fastest.record(0, 10 * MS);
        forecast
    }

    fn commit(forecast: &Forecast, bytes: u64, times_ms: [u64; 3]) {
        let [queued, started, published] = times_ms.map(|ms| Nanos(ms * MS));
        let (submitted, durable, records, is_marker) = (started, published, 1, false);
        let group = PublishedGroup {
            bytes,
            records,
            is_marker,
            is_unwritten: false,
            is_overlapped: false,
            queued,
            started,
            submitted,
            durable,
            published,
        };
        forecast.set_busy(true, queued);
        forecast.published(&group);
        forecast.set_busy(false, published);
    }

    fn expect_ms(forecast: &Forecast, queued: u64, bytes: u64, now_ms: u64) -> u64 {
        (forecast.expect(queued, bytes, Nanos(now_ms * MS)) + MS / 2) / MS
    }

    #[test]
    fn the_first_append_is_judged_by_its_bytes_and_those_ahead_however_long_the_log_was_idle() {
        for (queued, bytes, want) in [(0, 1, 10), (0, MIB, 30), (1, 1, 20), (10 * MIB, 1, 910)] {
            assert_eq!([1, HOUR_MS].map(|now| expect_ms(&measured(0), queued, bytes, now)), [want; 2]);
        }
    }

    #[test]
    fn the_linger_counts_once_and_is_not_taken_for_a_slow_device() {
        let forecast = measured(300);
        assert_eq!([1, MIB].map(|bytes| expect_ms(&forecast, 0, bytes, 1)), [310, 30]);
        commit(&forecast, 4096, [1, 301, 311]);
        assert_eq!(expect_ms(&forecast, 100, 1, 311), 310);
        forecast.set_busy(true, Nanos(400 * MS));
        forecast.set_lingering(Some(Nanos(400 * MS)));
        assert_eq!([650, 700].map(|now| expect_ms(&forecast, 100, 1, now)), [60, 310]);
        assert_eq!(expect_ms(&forecast, MIB - 1, 2, 650), 310, "it does not fit the lingering group");
    }

    #[test]
    fn a_stall_raises_the_forecast_and_time_lowers_it_to_that_of_the_idle_device() {
        let forecast = measured(0);
        forecast.set_busy(true, Nanos(MS));
        assert_eq!([11, 91].map(|now| expect_ms(&forecast, 1, 1, now)), [20, 180]);
        commit(&forecast, 4096, [1, 1, 91]);
        assert_eq!([91, 341, HOUR_MS].map(|now| expect_ms(&forecast, 0, 1, now)), [100, 50, 10]);
    }

    #[test]
    fn large_commits_teach_the_bandwidth_and_do_not_count_against_small_appends() {
        let forecast = measured(0);
        (1..100).for_each(|n| commit(&forecast, MIB, [n * 110, n * 110, (n + 1) * 110]));
        assert_eq!([1, MIB].map(|bytes| expect_ms(&forecast, 0, bytes, 11_000)), [10, 110]);
    }

    #[test]
    fn refusals_never_lower_the_forecast_below_the_fastest_commit_of_that_size() {
        let forecast = measured(0);
        (1..5).for_each(|n| commit(&forecast, MIB + 4096, [n * 100, n * 100, n * 100 + 30 + n]));
        forecast.refused(MIB, Nanos(1000 * MS));
        assert_eq!([MIB - 1024, MIB].map(|bytes| expect_ms(&forecast, 0, bytes, HOUR_MS)), [31; 2]);
        commit(&forecast, 2 * MIB, [HOUR_MS, HOUR_MS, HOUR_MS + 5]);
        forecast.refused(MIB, Nanos((HOUR_MS + 5) * MS));
        assert_eq!(expect_ms(&forecast, 0, MIB, 2 * HOUR_MS), 5);
    }

    #[test]
    fn a_shard_that_only_refuses_tries_the_device_again() {
        let forecast = measured(0);
        forecast.refused(1, Nanos(MS));
        assert_eq!([1000, 120_000].map(|now| expect_ms(&forecast, 0, 1, now)), [10, 1]);
        commit(&forecast, 4096, [120_000, 120_000, 120_010]);
        assert_eq!(expect_ms(&forecast, 0, 1, HOUR_MS), 10, "the device is as slow as before");
    }
}
