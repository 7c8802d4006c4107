//! Decides whether an idle shard busy-polls or sleeps. It polls while work is likely to arrive sooner than a
//! wake-up would take.
//!
//! A sleep costs a wake-up, which on many hosts costs as much as the commit itself. So a busy shard polls:
//! for the end of a commit if it expects that within `threads.poll_us`, and for the next request if it
//! expects that within a fifth of the time. A shard that is idle for most of the time sleeps, so that a light
//! load does not take a whole core. It also sleeps when other threads compete for the core: the kernel runs a
//! thread that wakes ahead of CPU-bound threads, but not a thread that yields.

use thalweg_io::Nanos;
use thalweg_io::spin::IDLE_ONE_IN;

/// Weight of the newest sample in the smoothed times.
const NEWEST: f64 = 0.125;
/// How long to poll beyond twice the expected time, ns. Covers the jitter of very short times.
const GRACE_NS: f64 = 10_000.0;
/// A yield that takes longer than this has lost the core to a CPU-bound thread, ns.
const CROWDED_NS: u64 = 200_000;
/// How long polling is suspended after such a yield, ns.
const CROWDED_FOR_NS: u64 = 20_000_000;

/// A shard's estimates of when its next work arrives.
pub(crate) struct Polling {
    /// The longest time to poll without a break, ns. With 0, the shard sleeps at once.
    longest_ns: f64,
    /// Smoothed time of a commit, ns.
    commit_ns: f64,
    /// Smoothed time from becoming idle, with no commit in flight, to the next request, ns.
    gap_ns: f64,
    /// When the shard became idle, and whether a commit was in flight then.
    idle: Option<(Nanos, bool)>,
    crowded_until: Nanos,
}

impl Polling {
    pub(crate) fn new(longest_us: u32) -> Polling {
        Polling {
            longest_ns: f64::from(longest_us) * 1000.0,
            commit_ns: 0.0,
            gap_ns: 0.0,
            idle: None,
            crowded_until: Nanos(0),
        }
    }

    /// A commit took `nanos`.
    pub(crate) fn committed(&mut self, nanos: u64) {
        smooth(&mut self.commit_ns, nanos);
    }

    /// Whether the shard has had nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        self.idle.is_some()
    }

    /// Records that the shard found work at `now`.
    pub(crate) fn worked(&mut self, now: Nanos) {
        if let Some((since, false)) = self.idle.take() {
            // Cap the sample, so that after a long pause a few requests suffice to resume polling.
            smooth(&mut self.gap_ns, now.since(since).min(4 * self.longest_ns as u64));
        }
    }

    /// Records that a group has started, so that the idle time so far is not a gap between requests.
    pub(crate) fn sent(&mut self) {
        self.idle = None;
    }

    /// The next group was ready when a commit ended.
    pub(crate) fn had_no_gap(&mut self) {
        smooth(&mut self.gap_ns, 0);
    }

    /// Whether a shard that is idle at `now` should keep polling instead of sleeping.
    pub(crate) fn pays(&mut self, now: Nanos, in_flight: bool) -> bool {
        let (since, _) = *self.idle.get_or_insert((now, in_flight));
        let gap_max_ns = self.longest_ns / IDLE_ONE_IN as f64;
        let (expected, limit) = match in_flight {
            true if self.gap_ns > gap_max_ns.max(self.commit_ns) => return false,
            true => (self.commit_ns, self.longest_ns),
            false => (self.gap_ns, gap_max_ns),
        };
        let longest = (2.0 * expected + GRACE_NS).min(limit);
        expected <= limit && (now.since(since) as f64) < longest && self.may_yield(now)
    }

    /// Whether a yield is likely to return soon, because no CPU-bound thread has taken the core lately.
    pub(crate) fn may_yield(&self, now: Nanos) -> bool {
        now >= self.crowded_until
    }

    /// A yield of the core lasted from `before` to `after`.
    pub(crate) fn yielded(&mut self, before: Nanos, after: Nanos) {
        if after.since(before) > CROWDED_NS {
            self.crowded_until = after.plus_us(CROWDED_FOR_NS / 1000);
        }
    }
}

fn smooth(smoothed: &mut f64, nanos: u64) {
    *smoothed += (nanos as f64 - *smoothed) * NEWEST;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_us(micros: u64) -> Nanos {
        Nanos(0).plus_us(micros)
    }

    fn looks_for_us(polling: &mut Polling, in_flight: bool) -> u64 {
        polling.idle = None;
        (0..).find(|us| !polling.pays(at_us(1000 + us), in_flight)).unwrap()
    }

    #[test]
    fn a_commit_is_waited_for_awake_if_it_ends_in_time() {
        let mut polling = Polling::new(500);
        (0..100).for_each(|_| polling.committed(100_000));
        assert_eq!(looks_for_us(&mut polling, true), 210);
        (0..100).for_each(|_| polling.committed(600_000));
        assert_eq!(looks_for_us(&mut polling, true), 0);
    }

    #[test]
    fn the_next_request_is_waited_for_awake_if_requests_come_often() {
        let mut polling = Polling::new(500);
        let gaps = |polling: &mut Polling, micros| {
            for n in 0..100 {
                polling.idle = Some((at_us(n), false));
                polling.worked(at_us(n + micros));
            }
        };
        gaps(&mut polling, 20);
        assert_eq!(looks_for_us(&mut polling, false), 50);
        gaps(&mut polling, 400);
        (0..100).for_each(|_| polling.committed(100_000));
        assert_eq!([false, true].map(|in_flight| looks_for_us(&mut polling, in_flight)), [0, 0]);
        (0..11).for_each(|_| polling.had_no_gap());
        assert_eq!(looks_for_us(&mut polling, true), 210);
        let mut with_spare_cores = Polling::new(2500);
        gaps(&mut with_spare_cores, 400);
        assert_eq!(looks_for_us(&mut with_spare_cores, false), 500);
    }

    #[test]
    fn waiting_for_the_device_says_nothing_of_when_requests_come() {
        let mut polling = Polling::new(500);
        polling.idle = Some((at_us(0), true));
        polling.worked(at_us(100_000));
        assert_eq!(polling.gap_ns, 0.0);
        assert!(!polling.is_idle());
        // Nor does the time that a small group lingered for more appends.
        polling.idle = Some((at_us(0), false));
        polling.sent();
        polling.worked(at_us(100_000));
        assert_eq!(polling.gap_ns, 0.0);
    }

    #[test]
    fn where_others_want_the_core_a_shard_sleeps() {
        let mut polling = Polling::new(500);
        assert!(polling.pays(at_us(10), false));
        polling.yielded(at_us(10), at_us(3000));
        assert_eq!(looks_for_us(&mut polling, false), 0);
        polling.idle = None;
        assert!(polling.pays(at_us(30_000), false));
    }

    #[test]
    fn none_is_looked_for_when_told_so() {
        let mut polling = Polling::new(0);
        assert_eq!(looks_for_us(&mut polling, true), 0);
        assert_eq!(looks_for_us(&mut polling, false), 0);
    }
}
