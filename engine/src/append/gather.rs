//! Lets the next group wait briefly for the callers that the last one has released.
//!
//! Otherwise callers that wait for each append split into two sets, which alternate and need a sync each.
//!
//! Measured against a build without it, on the emulated disk `consumer`: 16 threads that call
//! `append_blocking` with 200 bytes store 4,280 (3,670–4,460) records a second instead of 2,260
//! (2,220–2,450). The bursts of `append_many` save syncs in the same way: with 64 records of 4 KiB over 1,000
//! partitions, they store 16,500 (14,700–16,600) instead of 10,300 (9,300–11,400). Both change the rate by at
//! most 6% on `cloud`, which takes several syncs at once. Bursts of 200-byte records gain under 20% on every
//! disk.

use thalweg_io::Nanos;

/// The most groups that start without waiting after a wait that was not worthwhile.
const SKIPS_MAX: u32 = 255;

/// The callers that the next group expects.
struct Expected {
    released: usize,
    /// The requests that are queued once all of them have returned.
    requests: usize,
    until: Nanos,
    has_waited: bool,
}

/// Decides whether the next group waits. It does while the callers usually return in time.
pub(super) struct Gathering {
    wait_max_ns: u64,
    expected: Option<Expected>,
    /// Grows faster than it shrinks, so that an open-loop load, whose requests come in time only by chance,
    /// hardly ever waits.
    backoff: u32,
    skips_left: u32,
}

impl Gathering {
    pub(super) fn new(wait_max_us: u32) -> Gathering {
        Gathering { wait_max_ns: u64::from(wait_max_us) * 1000, expected: None, backoff: 0, skips_left: 0 }
    }

    /// Records that a commit of `commit_ns` released its callers at `now`, with `queued` requests waiting.
    pub(super) fn release(&mut self, released: usize, queued: usize, commit_ns: u64, now: Nanos) {
        // A wait as long as a commit would gain nothing.
        let until = Nanos(now.0 + (commit_ns / 4 * 3).min(self.wait_max_ns));
        let is_due = released > 0 && released + queued > 1 && self.skips_left == 0;
        self.expected =
            is_due.then_some(Expected { released, requests: released + queued, until, has_waited: false });
        self.skips_left = self.skips_left.saturating_sub(1);
    }

    /// Until when a group of `queued` requests waits, or `None` if it starts now.
    pub(super) fn wait(&mut self, queued: usize, now: Nanos) -> Option<Nanos> {
        let expected = self.expected.as_mut()?;
        let missing = expected.requests.saturating_sub(queued);
        if missing > 0 && now < expected.until {
            expected.has_waited = true;
            return Some(expected.until);
        }
        if expected.has_waited {
            let has_paid = missing <= expected.released / 4;
            self.backoff = if has_paid { self.backoff / 2 } else { SKIPS_MAX.min(4 * self.backoff + 1) };
            self.skips_left = if has_paid { 0 } else { self.backoff };
        }
        self.expected = None;
        None
    }

    /// The end of the wait, if a group is waiting.
    pub(super) fn until(&self) -> Option<Nanos> {
        self.expected.as_ref().filter(|it| it.has_waited).map(|it| it.until)
    }

    /// Cancels the wait, because the next group starts for another reason.
    pub(super) fn cancel(&mut self) {
        self.expected = None;
    }
}

#[cfg(test)]
mod tests {
    use thalweg_io::sim::SimRandom;

    use super::*;

    const COMMIT_US: u64 = 100;

    /// Commits for a simulated second. `again` gives the time at which a caller sends its next request, from
    /// that of its last response. Returns the requests per group, and their mean latency in µs.
    fn simulate(callers: u64, wait_max_us: u32, mut again: impl FnMut(u64) -> u64) -> (f64, f64) {
        let (mut gathering, mut sent) =
            (Gathering::new(wait_max_us), Vec::from_iter((0..callers).map(|it| it * 10)));
        let (mut now, mut groups, mut requests, mut latency) = (0, 0, 0, 0);
        while now < 1_000_000 {
            let queued = |sent: &[u64], now| sent.iter().filter(|at| **at <= now).count();
            let count = queued(&sent, now);
            if count == 0 || gathering.wait(count, Nanos(now * 1000)).is_some() {
                now += 1;
                continue;
            }
            let end = now + COMMIT_US;
            gathering.release(count, queued(&sent, end) - count, COMMIT_US * 1000, Nanos(end * 1000));
            for at in sent.iter_mut().filter(|at| **at <= now) {
                latency += end - *at;
                *at = again(end);
            }
            (now, groups, requests) = (end, groups + 1, requests + count);
        }
        (requests as f64 / f64::from(groups), latency as f64 / requests as f64)
    }

    #[test]
    fn callers_that_return_soon_share_a_sync() {
        let mut random = SimRandom::new(1, "callers");
        for callers in [2, 3, 4, 16] {
            let mut per_group =
                |wait_max_us| simulate(callers, wait_max_us, |end| end + 1 + random.below(50)).0;
            assert!(
                per_group(0) <= callers as f64 * 0.51 && per_group(500) >= callers as f64 * 0.99,
                "{callers}"
            );
        }
    }

    #[test]
    fn a_lone_caller_never_waits() {
        assert_eq!(simulate(1, 500, |end| end + 5), (1.0, COMMIT_US as f64));
    }

    #[test]
    fn slow_callers_and_an_open_loop_lose_next_to_nothing() {
        for (callers, pause_us) in [(2, 90..200), (8, 100..400), (200, 1..80_000), (200, 1..20_000)] {
            let [without, with] = [0, 500].map(|wait_max_us| {
                let mut random = SimRandom::new(1, "callers");
                simulate(callers, wait_max_us, |end| {
                    end + pause_us.start + random.below(pause_us.end - pause_us.start)
                })
                .1
            });
            assert!(with < without * 1.02, "{callers} callers: {with} µs instead of {without}");
        }
    }
}
