//! Decides whether a small commit group starts while others are in flight.
//!
//! With one write in flight, an append waits for half of it on average, and then for its own. Many devices
//! serve several writes concurrently, and overlap then saves most of that wait. The starts are spread evenly
//! over a commit's duration, so that no append waits for long.
//!
//! Other devices flush one write at a time, or have no operations to spare. There an overlapped commit only
//! queues, so the shard stops overlapping, and retries with exponential backoff.

use thalweg_io::Nanos;

/// On a faster device, overlap saves no more than the timer and the extra wake-ups cost, ns.
const LATENCY_MIN_NS: u64 = 250_000;
/// An overlapped commit is slow if it takes more than this many times the median of the lone ones.
const SLOWDOWN_MAX: f64 = 1.25;
/// Overlap pays up to this share of slow commits. Noise alone cannot make more than half of them slow.
const SLOW_SHARE_MAX: f64 = 0.625;
/// The initial share. A few slow commits end a new attempt, while an established overlap survives them.
const SLOW_SHARE_AT_START: f64 = 0.55;
/// The share covers about this many commits.
const COMMITS: f64 = 32.0;
/// The shortest and longest backoff, in commits' durations.
const PAUSE: (f64, f64) = (8.0, 8192.0);
/// No backoff lasts longer, ns.
const PAUSE_MAX_NS: u64 = 30_000_000_000;
/// Under steady overlap no commit runs alone, so a latency that is too high would hide a queue for good.
/// After this long, ns, overlap therefore pauses for a few commits.
const REMEASURE_NS: u64 = 15_000_000_000;
const REMEASURE_COMMITS: u64 = 32;

/// How overlapped commits have fared on this shard.
pub(super) struct Overlap {
    slow_share: f64,
    next_pause: f64,
    paused_until: Nanos,
}

impl Default for Overlap {
    fn default() -> Overlap {
        Overlap { slow_share: SLOW_SHARE_AT_START, next_pause: PAUSE.0, paused_until: Nanos(0) }
    }
}

impl Overlap {
    /// The time from the start of one commit to the start of the next, ns, if a lone one takes `latency_ns`.
    /// None if commits do not overlap.
    pub(super) fn spacing_ns(&self, latency_ns: u64, in_flight_max: u32, now: Nanos) -> Option<u64> {
        (now >= self.paused_until && latency_ns >= LATENCY_MIN_NS)
            .then_some(latency_ns / u64::from(in_flight_max))
    }

    /// Records an overlapped commit that took `took_ns` until `now`, where a lone commit takes `latency_ns`.
    pub(super) fn record(&mut self, took_ns: u64, latency_ns: u64, now: Nanos) {
        if now < self.paused_until {
            return;
        }
        let is_slow = took_ns as f64 > SLOWDOWN_MAX * latency_ns as f64;
        self.slow_share += (f64::from(is_slow) - self.slow_share) / COMMITS;
        // Shrink the backoff slowly: burst credit lets the first few commits of any attempt succeed.
        self.next_pause = (self.next_pause * if is_slow { 1.0 } else { 0.99 }).max(PAUSE.0);
        if self.slow_share > SLOW_SHARE_MAX {
            let pause_ns = ((self.next_pause * latency_ns as f64) as u64).min(PAUSE_MAX_NS);
            *self = Overlap {
                paused_until: Nanos(now.0 + pause_ns),
                next_pause: (4.0 * self.next_pause).min(PAUSE.1),
                ..Overlap::default()
            };
        } else if now.since(self.paused_until) >= REMEASURE_NS {
            self.paused_until = Nanos(now.0 + REMEASURE_COMMITS * latency_ns);
        }
    }
}
