//! Tracks how long a small commit usually takes.

use thalweg_io::Nanos;

/// A commit is slow if it takes a third longer than usual, and at least this much, ns. Shorter delays come
/// from the CPU as often as from the device.
const DELAY_MIN_NS: u64 = 250_000;
/// This many of the first commits move the medians in large steps.
const FIRST_COMMITS: u64 = 8;
/// Each later commit moves them by at most one part in this many.
const STEPS: u64 = 64;
/// The baseline drifts by at most this part of itself in a nanosecond, which is a twelfth in a second.
const DRIFT: f64 = 1e-9 / 12.0;

/// The durations of small commits, ns. All are 0 before the first.
#[derive(Debug, Default)]
pub(super) struct Latency {
    /// The medians of the commits that had the device to themselves, and of all.
    lone_ns: u64,
    all_ns: u64,
    baseline_ns: u64,
    commits: u64,
    last_end: Nanos,
}

impl Latency {
    /// Records a commit that took `took_ns` until `now`.
    pub(super) fn record(&mut self, took_ns: u64, is_alone: bool, now: Nanos) {
        let gap_ns = now.since(std::mem::replace(&mut self.last_end, now));
        self.commits += 1;
        let is_early = self.commits <= FIRST_COMMITS;
        // The first commits may all have met a stall.
        if self.commits == 1 || (is_early && took_ns < self.all_ns / 2) {
            (self.lone_ns, self.all_ns) = (took_ns, took_ns);
        }
        let steps = if is_early { FIRST_COMMITS } else { STEPS };
        let approach = |median: u64| took_ns.clamp(median - median / steps, median + median / steps + 1);
        self.all_ns = approach(self.all_ns);
        // Under steady overlap no commit runs alone. Others may have queued, so they only lower the estimate.
        let lone_ns = if is_alone { approach(self.lone_ns) } else { self.lone_ns };
        self.lone_ns = lone_ns.min(self.all_ns + self.all_ns / 4);
        let (usual_ns, drift_ns) =
            (self.usual_ns(), (self.baseline_ns as f64 * DRIFT * gap_ns as f64).ceil() as u64);
        let drifted_ns =
            usual_ns.clamp(self.baseline_ns.saturating_sub(drift_ns), self.baseline_ns + drift_ns);
        self.baseline_ns =
            if self.commits <= STEPS / 2 { usual_ns } else { drifted_ns.min(usual_ns + usual_ns / 4) };
    }

    /// The usual duration of a commit that has the device to itself.
    pub(super) fn usual_ns(&self) -> u64 {
        self.lone_ns.min(self.all_ns)
    }

    /// Follows [`usual_ns`](Self::usual_ns) without its noise. It rises so slowly that a queue in the device
    /// is found before it counts as usual.
    pub(super) fn baseline_ns(&self) -> u64 {
        self.baseline_ns
    }

    /// The duration above which a commit that needs `writes` writes in turn is slow.
    pub(super) fn slow_ns(&self, writes: u64) -> u64 {
        let usual_ns = self.baseline_ns * writes;
        usual_ns + DELAY_MIN_NS.max(usual_ns / 3)
    }
}
