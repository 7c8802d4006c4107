//! How much of a device's time an upload has beside commits: all of it where its reads hold none up, a tenth
//! where they wait behind each other.
//!
//! The [pace](crate::pace) counts commits that are slower than 99 % without company. It does not see reads
//! that make every commit a little longer, and behind those the appends of a busy device queue up.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use thalweg_io::Nanos;

use crate::baseline::{SIZE_CLASSES, size_class};

/// By how much reads may make commits longer, on average over all of them.
const LONGER_MAX: f64 = 0.02;
/// The least share: a backlog has to go some day.
const SHARE_MIN: f64 = 0.1;
/// How fast the estimates follow: of what commits take, and of what a read adds. The second is a small
/// difference between times that vary by half.
const FOLLOW_USUAL: f64 = 1.0 / 64.0;
const FOLLOW_LONGER: f64 = 1.0 / 512.0;
/// Longest rest after a request, ns: one that met a stall of the device was not its cause.
const REST_NS_MAX: u64 = 50_000_000;

/// The share on one device. Every value may be a moment old.
#[derive(Debug)]
pub(crate) struct Share {
    /// What commits of each size take that begin with no request in flight, ns; 0 before the first.
    usual_ns: [AtomicU64; SIZE_CLASSES],
    /// How much longer they take that begin behind one, in 1,000,000.
    longer: AtomicI64,
    /// When the next request may start, ns.
    next: AtomicU64,
}

impl Default for Share {
    /// The least, until the device has shown that it bears more.
    fn default() -> Share {
        let longer = AtomicI64::new((LONGER_MAX / SHARE_MIN * 1e6) as i64);
        Share { usual_ns: Default::default(), longer, next: AtomicU64::new(0) }
    }
}

impl Share {
    /// A commit of `bytes` took `took_ns`; `behind` if a request was in flight when it began. Those that
    /// begin later do not count: the longer a commit takes for any reason, the likelier it is to meet one.
    pub(crate) fn committed(&self, bytes: u64, took_ns: u64, behind: bool) {
        let known = &self.usual_ns[size_class(bytes)];
        let (usual, took) = (known.load(Ordering::Relaxed) as f64, took_ns as f64);
        if usual == 0.0 {
            return known.store(if behind { 0 } else { took_ns }, Ordering::Relaxed);
        }
        // About the logarithm of their ratio, and never more than 2: one stall decides nothing.
        let more = 2.0 * (took - usual) / (took + usual);
        if behind {
            let longer = self.longer() + (more - self.longer()) * FOLLOW_LONGER;
            self.longer.store((longer * 1e6).round() as i64, Ordering::Relaxed);
        } else {
            known.store((usual * (1.0 + more * FOLLOW_USUAL)).round() as u64, Ordering::Relaxed);
        }
    }

    fn longer(&self) -> f64 {
        self.longer.load(Ordering::Relaxed) as f64 / 1e6
    }

    /// The part of the time in which a request may be in flight.
    fn part(&self) -> f64 {
        (LONGER_MAX / self.longer().max(LONGER_MAX)).max(SHARE_MIN)
    }

    /// A request was in flight from `start` to `end`.
    pub(crate) fn used(&self, start: Nanos, end: Nanos) {
        let next = self.next().0.max(start.0) + (end.since(start) as f64 / self.part()) as u64;
        self.next.store(next.min(end.0 + REST_NS_MAX), Ordering::Relaxed);
    }

    /// When the next request may start.
    pub(crate) fn next(&self) -> Nanos {
        Nanos(self.next.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Small and large commits whose times vary by half, one in a hundred stalled. Every third begins behind
    /// a request, and takes so many `times` as long for it.
    fn commits(share: &Share, times: f64) -> f64 {
        for nth in 0..20_000_u64 {
            let (bytes, usual) = if nth % 7 == 0 { (1 << 20, 900_000) } else { (4096, 100_000) };
            let took = if nth % 101 == 0 { 20_000_000 } else { usual + usual * (nth * 37 % 50) / 100 };
            let behind = nth % 3 == 0;
            share.committed(bytes, (took as f64 * if behind { times } else { 1.0 }) as u64, behind);
        }
        share.part()
    }

    #[test]
    fn the_share_follows_what_a_request_does_to_the_commit_behind_it() {
        let share = Share::default();
        assert!(share.part() < 0.11);
        for (times, parts) in [(1.0, 1.0..=1.0), (1.5, 0.1..=0.1), (1.05, 0.3..=0.6), (0.9, 1.0..=1.0)] {
            let part = commits(&share, times);
            assert!(parts.contains(&part), "{part} of the time where commits take {times} times as long");
        }
    }

    #[test]
    fn a_request_is_followed_by_a_rest_that_a_stall_does_not_make_endless() {
        let (share, us) = (Share::default(), |us: u64| Nanos(us * 1000));
        commits(&share, 2.0);
        share.used(us(1000), us(1100));
        // One that had its leave already.
        share.used(us(1100), us(1200));
        assert_eq!(share.next(), us(3000));
        share.used(us(3000), us(1_000_000));
        assert_eq!(share.next(), us(1_050_000));
    }
}
