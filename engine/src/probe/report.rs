//! The measurements of a probe, and what follows from them.

use std::fmt;

use crate::probe::scratch::Load;

/// The shortest latency that is attributed to waiting for a scheduler tick, which is 1 to 10 ms.
const TICK_NS: u64 = 1_000_000;
/// A starved commit takes more than this multiple of the median without polling.
const STARVED_FACTOR: u64 = 10;
/// Stalls matter if they leave less than this fraction of the rate. A smaller loss is normal on a busy host.
const STALLED_RATE_FRACTION: f64 = 0.8;
/// On a busy host, latencies within this factor of each other may differ only by noise.
const NOISE_FACTOR: u64 = 2;
/// A median is unreliable if its confidence interval is wider than this fraction of it.
const SPREAD_MAX: f64 = 0.1;
/// The factor by which more groups in flight must raise the throughput to be worth their memory.
const GAIN_MIN: f64 = 1.25;
/// The group size that shows whether groups in flight overlap.
const OVERLAP_BYTES: u32 = 64 << 10;

/// The commits of one load, over all rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Measurement {
    /// The load.
    pub load: Load,
    /// Whether the thread polled for completions before it slept.
    pub polls: bool,
    /// The number of commits measured.
    pub commits: u64,
    /// Latency from submission to in-order completion, ns: the median of the rounds' medians.
    pub p50_ns: u64,
    /// 99th percentile, ns: the median of the 99th percentiles of a few periods of the run.
    pub p99_ns: u64,
    /// 99.9th percentile, ns, computed likewise. A period with fewer than 1,000 commits gives its slowest.
    pub p999_ns: u64,
    /// The median of the rounds' rates.
    pub commits_per_s: f64,
    /// The width of the median's 95% confidence interval, as a fraction of the median; 1 if there were too
    /// few rounds to compute it.
    pub spread: f64,
}

impl Measurement {
    /// The rate of serial commits, divided by the rate that their median implies. It is 1 without stalls.
    fn efficiency(&self) -> f64 {
        self.commits_per_s * self.p50_ns as f64 / 1e9
    }
}

/// Why a probe may have measured other load on the host rather than the device.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Doubt {
    /// The median's confidence interval is too wide. Holds [`Measurement::spread`].
    Spread(f64),
    /// Commits waited for a core that other programs were using: a single commit took a scheduler tick or
    /// more, while commits under a heavier load were faster.
    Crowded,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Doubt::Spread(fraction) => {
                write!(f, "the 95% confidence interval is {:.0}% of the median wide", fraction * 100.0)
            }
            Doubt::Crowded => f.write_str("commits waited for a core that other programs were using"),
        }
    }
}

/// What a probe has measured.
#[derive(Clone, Debug, PartialEq)]
pub struct ProbeReport {
    /// [`Load::SMALLEST`], with the thread waiting as a shard would.
    pub smallest: Measurement,
    /// The same load without polling, if a shard would poll.
    pub sleeping: Option<Measurement>,
    /// Larger groups and more groups in flight, in ascending order.
    pub heavier: Vec<Measurement>,
    /// See [`thalweg_io::Device::is_uncached_hard_disk`].
    pub(super) is_uncached_hard_disk: bool,
}

impl ProbeReport {
    /// All measurements, the smallest load first.
    pub fn measurements(&self) -> impl Iterator<Item = &Measurement> {
        std::iter::once(&self.smallest).chain(&self.sleeping).chain(&self.heavier)
    }

    /// Whether polling starves the kernel threads that complete the commits, so that these take whole
    /// scheduler ticks. A busy host delays a few commits anyway, so stalls count only if they lower the rate.
    #[must_use]
    pub fn is_starved(&self) -> bool {
        let (polling, Some(sleeping)) = (&self.smallest, &self.sleeping) else { return false };
        let takes_ticks = |ns: u64| ns >= TICK_NS && ns > sleeping.p50_ns.saturating_mul(STARVED_FACTOR);
        let stalls = takes_ticks(polling.p999_ns)
            && polling.p999_ns > sleeping.p999_ns.saturating_mul(NOISE_FACTOR)
            && polling.efficiency() < sleeping.efficiency() * STALLED_RATE_FRACTION;
        takes_ticks(polling.p50_ns) || stalls
    }

    /// Why the median of the smallest load is unreliable, or `None` if more rounds would hardly change it.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        let Measurement { p50_ns, spread, .. } = self.smallest;
        let is_slower_alone = p50_ns >= TICK_NS
            && self.heavier.iter().any(|heavier| p50_ns > heavier.p50_ns.saturating_mul(NOISE_FACTOR));
        // A hard disk writes concurrent commits in one rotation, and starvation is reported by itself.
        if is_slower_alone && !self.is_uncached_hard_disk && !self.is_starved() {
            return Some(Doubt::Crowded);
        }
        (spread > SPREAD_MAX).then_some(Doubt::Spread(spread))
    }

    /// The number of groups in flight up to which the device's throughput increases.
    #[must_use]
    pub fn useful_in_flight(&self) -> u8 {
        let steps = Vec::from_iter(self.heavier.iter().filter(|each| each.load.bytes == OVERLAP_BYTES));
        let gains =
            steps.windows(2).take_while(|pair| pair[1].commits_per_s >= pair[0].commits_per_s * GAIN_MIN);
        gains.last().map_or(1, |pair| pair[1].load.in_flight)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(p50_us: u64, p99_us: u64) -> Measurement {
        Measurement {
            load: Load::SMALLEST,
            polls: true,
            commits: 1000,
            p50_ns: p50_us * 1000,
            p99_ns: p99_us * 1000,
            p999_ns: p99_us * 1100,
            // One commit in fifty takes as long as the 99th percentile.
            commits_per_s: 1e6 / (0.98 * p50_us as f64 + 0.02 * p99_us as f64),
            spread: 0.0,
        }
    }

    fn report(smallest: Measurement, sleeping: Option<Measurement>, heavier: &[Measurement]) -> ProbeReport {
        ProbeReport { smallest, sleeping, heavier: heavier.to_vec(), is_uncached_hard_disk: false }
    }

    #[test]
    fn ticks_are_starvation_unless_a_sleeping_thread_has_them_too() {
        let is_starved = |polling, sleeping| report(polling, Some(sleeping), &[]).is_starved();
        assert!(is_starved(measured(4000, 4100), measured(42, 100)));
        assert!(is_starved(measured(45, 3600), measured(42, 100)));
        assert!(!is_starved(measured(45, 3600), measured(42, 3000)));
        assert!(!is_starved(measured(5000, 9000), measured(4800, 8000)));
        assert!(!report(measured(4000, 4100), None, &[]).is_starved());
        // A few delayed commits are not starvation, unless they are frequent enough to reduce the rate.
        let stalling = |commits_per_s| Measurement { p999_ns: 3_600_000, commits_per_s, ..measured(40, 100) };
        assert!(!is_starved(stalling(23_500.0), measured(42, 100)));
        assert!(is_starved(stalling(17_000.0), measured(42, 100)));
    }

    #[test]
    fn a_commit_that_takes_longer_alone_than_among_others_waited_for_the_core() {
        let of = |alone_us, heavier_us| report(measured(alone_us, 9000), None, &[measured(heavier_us, 9000)]);
        assert_eq!(of(3995, 275).doubt(), Some(Doubt::Crowded));
        assert_eq!(ProbeReport { sleeping: Some(measured(42, 100)), ..of(3995, 275) }.doubt(), None);
        // A hard disk, with and without a volatile cache.
        assert_eq!(of(8000, 8300).doubt(), None);
        assert_eq!(ProbeReport { is_uncached_hard_disk: true, ..of(8300, 900) }.doubt(), None);
        // A device that sleeps between commits.
        assert_eq!(of(200, 80).doubt(), None);
    }

    #[test]
    fn a_wide_confidence_interval_is_doubted() {
        let doubt = |spread| report(Measurement { spread, ..measured(40, 80) }, None, &[]).doubt();
        assert_eq!([0.1, 0.3].map(doubt), [None, Some(Doubt::Spread(0.3))]);
    }

    #[test]
    fn groups_in_flight_are_useful_while_they_raise_the_throughput() {
        let useful = |rates: [f64; 3]| {
            let steps = [0, 1, 2].map(|step| Measurement {
                load: Load { bytes: OVERLAP_BYTES, in_flight: 1 << step },
                commits_per_s: rates[step],
                ..measured(40, 100)
            });
            report(measured(40, 100), None, &steps).useful_in_flight()
        };
        assert_eq!([[10e3, 11e3, 30e3], [10e3, 15e3, 16e3], [10e3, 15e3, 25e3]].map(useful), [1, 2, 4]);
    }
}
