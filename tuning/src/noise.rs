//! How long a core is taken away from a thread that always wants it: the floor below every tail.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;
use thalweg_io::pin;

/// An event is due this often; how late it is noticed is what is measured.
const EVERY_NS: u64 = 1_000;
/// Delays are told apart up to here.
const DELAY_NS_MAX: u64 = 60_000_000_000;
/// Shorter gaps between two looks at the clock are the looking itself, or nearly so.
const STALL_NS_MIN: u64 = 1_000;
/// Stalls are counted in ranges, each this many times as long as the one before.
const RANGE: u64 = 4;
const RANGES: usize = 10;
/// A stall is counted in at most so many steps, so that counting a long one is no stall itself.
const PARTS: u64 = 100;
/// Single stalls that are kept.
const LONGEST: usize = 5;

/// Stalls of similar length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Stalls {
    /// The shortest that counts here, ns; the next range begins at four times as much.
    pub from_ns: u64,
    /// How many there were.
    pub count: u64,
    /// Time lost to them, ns.
    pub lost_ns: u64,
}

/// What a core did to a spinning thread.
#[derive(Clone, Debug, Serialize)]
pub struct Noise {
    /// The core.
    pub core: usize,
    /// Time measured, ns.
    pub measured_ns: u64,
    /// How late something that is due at any moment would be noticed, ns: half of all moments.
    pub p50_ns: u64,
    /// The same for 99 of 100 moments.
    pub p99_ns: u64,
    /// For 999 of 1,000.
    pub p999_ns: u64,
    /// For 9,999 of 10,000.
    pub p9999_ns: u64,
    /// The longest single stalls, the longest first, ns.
    pub longest_ns: Vec<u64>,
    /// All stalls by length.
    pub stalls: Vec<Stalls>,
}

impl Noise {
    /// The part of the time that went into stalls, percent.
    #[must_use]
    pub fn lost_percent(&self) -> f64 {
        let lost: u64 = self.stalls.iter().map(|range| range.lost_ns).sum();
        100.0 * lost as f64 / self.measured_ns.max(1) as f64
    }
}

/// Gathers gaps between two looks at the clock.
struct Gaps {
    delays: Histogram<u64>,
    longest: Vec<u64>,
    stalls: [Stalls; RANGES],
    /// Time between looks without a stall, and how many of those there were.
    quiet_ns: u64,
    looks: u64,
    stalled_ns: u64,
}

impl Gaps {
    fn new() -> io::Result<Gaps> {
        let delays = Histogram::new_with_bounds(1, DELAY_NS_MAX, 3).map_err(io::Error::other)?;
        let mut from_ns = STALL_NS_MIN;
        let stalls = std::array::from_fn(|_| {
            let range = Stalls { from_ns, ..Stalls::default() };
            from_ns = from_ns.saturating_mul(RANGE);
            range
        });
        let longest = Vec::with_capacity(LONGEST + 1);
        Ok(Gaps { delays, longest, stalls, quiet_ns: 0, looks: 0, stalled_ns: 0 })
    }

    /// The clock was not looked at for `gap` ns. Says whether that was a stall.
    fn add(&mut self, gap: u64) -> bool {
        let Some(range) = self.stalls.iter_mut().rfind(|range| range.from_ns <= gap) else {
            self.quiet_ns += gap;
            self.looks += 1;
            return false;
        };
        range.count += 1;
        range.lost_ns += gap;
        self.stalled_ns += gap;
        let step = (gap / PARTS).max(EVERY_NS);
        let mut delay = gap;
        while delay > 0 {
            self.delays.saturating_record_n(delay, step.min(delay).div_ceil(EVERY_NS));
            delay = delay.saturating_sub(step);
        }
        let place = self.longest.partition_point(|longer| *longer >= gap);
        self.longest.insert(place, gap);
        self.longest.truncate(LONGEST);
        true
    }

    fn summary(mut self, core: usize) -> Noise {
        let look = self.quiet_ns / self.looks.max(1);
        self.delays.saturating_record_n(look.max(1), self.quiet_ns / EVERY_NS);
        // The histogram rounds up, and nothing waited for longer than the longest stall.
        let longest = self.longest.first().copied().unwrap_or(STALL_NS_MIN);
        let at = |quantile| self.delays.value_at_quantile(quantile).min(longest);
        let used = self.stalls.iter().rposition(|range| range.count > 0).map_or(0, |last| last + 1);
        Noise {
            core,
            measured_ns: self.quiet_ns + self.stalled_ns,
            p50_ns: at(0.5),
            p99_ns: at(0.99),
            p999_ns: at(0.999),
            p9999_ns: at(0.9999),
            longest_ns: self.longest,
            stalls: self.stalls[..used].to_vec(),
        }
    }
}

/// Spins on `core` for `time` and reads the clock continuously. It never yields, so whatever else needs that
/// core has to preempt it: do not measure beside a log that is in use.
///
/// # Errors
/// `InvalidInput` when the process may not use the core.
pub fn measure(core: usize, time: Duration) -> io::Result<Noise> {
    let spin = move || {
        pin::pin_to(core)?;
        let mut gaps = Gaps::new()?;
        let mut last = Instant::now();
        while u128::from(gaps.quiet_ns + gaps.stalled_ns) < time.as_nanos() {
            let now = Instant::now();
            let gap = u64::try_from((now - last).as_nanos()).unwrap_or(u64::MAX);
            // Counting a stall takes time, which is none.
            last = if gaps.add(gap) { Instant::now() } else { now };
        }
        Ok(gaps.summary(core))
    };
    thread::scope(|scope| scope.spawn(spin).join())
        .unwrap_or_else(|_| Err(io::Error::other("the measuring thread panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_delays_all_that_is_due_within_it() {
        let mut gaps = Gaps::new().unwrap();
        for _ in 0..36_000 {
            assert!(!gaps.add(250));
        }
        assert!(gaps.add(1_000_000) && gaps.add(5_000));
        let noise = gaps.summary(3);
        assert_eq!((noise.core, noise.measured_ns, noise.p50_ns), (3, 10_005_000, 250));
        // A tenth of the time was one stall, so a hundredth of all moments wait for nine tenths of it.
        assert!((890_000..910_000).contains(&noise.p99_ns), "{noise:?}");
        assert_eq!(noise.longest_ns, [1_000_000, 5_000]);
        assert!((10.0..10.1).contains(&noise.lost_percent()), "{noise:?}");
        let counted: Vec<_> = noise.stalls.iter().map(|range| (range.from_ns, range.count)).collect();
        assert_eq!(counted, [(1_000, 0), (4_000, 1), (16_000, 0), (64_000, 0), (256_000, 1)]);
    }

    #[test]
    fn a_core_is_measured_for_about_as_long_as_asked() {
        let core = pin::allowed_cores().unwrap()[0];
        let noise = measure(core, Duration::from_millis(20)).unwrap();
        assert!(noise.measured_ns > 10_000_000 && noise.p50_ns > 0, "{noise:?}");
        assert_eq!(measure(usize::MAX, Duration::ZERO).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
