//! How much of a device's time an upload has beside commits: nearly all where it holds none up, little where
//! it does.
//!
//! The [pace](super::pace) counts commits that are slower than 99 % without company. It does not see work
//! that makes every commit a little longer, on the device or on the cores, and behind those the appends of a
//! busy log queue up. So an upload pauses now and then, and commits beside it are compared with those in its
//! pauses. That takes minutes, and a load may rise in a moment: so the share also falls at once with the time
//! that commits leave idle.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use thalweg_io::Nanos;

use crate::scheduler::baseline::{SIZE_CLASSES, size_class};

/// By how much an upload may make the usual commit longer.
const LONGER_MAX: f64 = 0.02;
/// The least share, percent: a backlog has to go some day.
pub(crate) const PERCENT_MIN: u32 = 2;
/// The least share, and the first, where commits leave [`IDLE_AMPLE`] of the time idle, or more.
const PART_MIN: f64 = 0.05;
const IDLE_AMPLE: f64 = 0.8;
/// What is left of that share where they leave none: a device that does many things at once may have room.
const WEIGHT_MIN: f64 = 0.1;
/// In about so long the estimate of the usual commit follows, ns: within a pause.
const FOLLOW_USUAL_NS: f64 = 40e6;
/// In so long the share changes by as much as commits are off, ns: from the first to all in three minutes
/// where they are no longer at all. At 50 ms it followed the moods of a shared host from end to end.
const FOLLOW_PART_NS: f64 = 1e9;
/// One commit stands for no more time than this, ns.
const COMMIT_NS_MAX: u64 = 3_000_000;
/// For how long after a request commits count as beside the upload, ns: its bytes are checked and copied.
const BESIDE_NS: u64 = 5_000_000;
/// How long an upload goes on, and how long it pauses then, ns.
const WORK_NS: u64 = 450_000_000;
const PAUSE_NS: u64 = 50_000_000;
/// Longest rest after a request, ns: one that met a stall of the device was not its cause.
const REST_NS_MAX: u64 = 10_000_000;
/// So many times what comes in is read on top of the share. An upload does not read while it sends, and has
/// to gain on the appends with a store that is not much faster than they are.
const SPARED_TIMES: u64 = 4;
/// Bytes of that which are saved up.
const SPARED_BYTES_MAX: u64 = 1 << 20;

/// The share on one device. Every value may be a moment old.
#[derive(Debug, Default)]
pub(crate) struct Share {
    /// What commits of each size take without an upload, ns; 0 before the first.
    usual_ns: [AtomicU64; SIZE_CLASSES],
    /// The part of the time in which a request may be in flight, before [`weight`], in 10⁹; 0 is the least.
    part: AtomicU64,
    /// Bytes that may be read without a rest.
    spared_bytes: AtomicU64,
    /// When the last commit began, ns.
    last_commit: AtomicU64,
    /// Until when commits are beside an upload, and since when without a break, ns.
    beside_until: AtomicU64,
    beside_since: AtomicU64,
    /// When the next request may start, ns.
    next: AtomicU64,
}

impl Share {
    /// A commit of `bytes` was in flight from `start` to `end`; commits leave the part `idle` of the time.
    pub(crate) fn committed(&self, start: Nanos, end: Nanos, bytes: u64, idle: f64) {
        let beside_until = self.beside_until.load(Relaxed);
        if beside_until == 0 {
            return; // a log that never uploads writes nothing here, where all its shards would
        }
        let known = &self.usual_ns[size_class(bytes)];
        let (usual, took) = (known.load(Relaxed) as f64, end.since(start).max(1) as f64);
        // About the logarithm of their ratio, and never more than 2: one stall decides nothing.
        let longer = 2.0 * (took - usual) / (took + usual);
        // Not up to its own end: a long one would count for more.
        let counts_ns = start.since(Nanos(self.last_commit.swap(start.0, Relaxed))).min(COMMIT_NS_MAX) as f64;
        if start.0 >= beside_until {
            let usual =
                if usual == 0.0 { took } else { usual * (1.0 + longer * counts_ns / FOLLOW_USUAL_NS) };
            known.store(usual.round() as u64, Relaxed);
        } else if usual > 0.0 {
            let part = self.part() * (1.0 + (LONGER_MAX - longer) * counts_ns / FOLLOW_PART_NS);
            self.part.store((part.min(1.0 / weight(idle)) * 1e9).round() as u64, Relaxed);
        }
    }

    fn part(&self) -> f64 {
        (self.part.load(Relaxed) as f64 / 1e9).max(PART_MIN)
    }

    /// So many bytes came in that will be uploaded.
    pub(crate) fn appended(&self, bytes: u64) {
        if bytes > 0 && self.spared_bytes.load(Relaxed) < SPARED_BYTES_MAX {
            self.spared_bytes.fetch_add(bytes * SPARED_TIMES, Relaxed);
        }
    }

    /// A request of `bytes` was in flight from `start` to `end`, for a log whose uploads have `percent_min`
    /// of the time whatever commits take. Those leave the part `idle` of it.
    pub(crate) fn used(&self, start: Nanos, end: Nanos, bytes: u64, percent_min: u32, idle: f64) {
        if self.beside_until.swap(end.0 + BESIDE_NS, Relaxed) < start.0 {
            self.beside_since.store(start.0, Relaxed);
        }
        let less = |left: u64| left.checked_sub(bytes);
        if percent_min >= 100 || self.spared_bytes.fetch_update(Relaxed, Relaxed, less).is_ok() {
            return;
        }
        let next = if end.since(Nanos(self.beside_since.load(Relaxed))) > WORK_NS {
            // Also where the allowance does not let it pause.
            self.beside_since.store(end.0, Relaxed);
            end.0 + PAUSE_NS
        } else {
            let part = (self.part() * weight(idle)).max(f64::from(percent_min) / 100.0);
            let cost_ns = (end.since(start) as f64 / part) as u64;
            (self.next().0.max(start.0) + cost_ns).min(end.0 + REST_NS_MAX)
        };
        self.next.fetch_max(next, Relaxed);
    }

    /// When the next request may start.
    pub(crate) fn next(&self) -> Nanos {
        Nanos(self.next.load(Relaxed))
    }
}

/// What is left of a share where commits leave the part `idle` of the time. The wait in a queue grows with
/// one over that, and so with one over its square for each bit of work more (Pollaczek and Khinchine).
fn weight(idle: f64) -> f64 {
    (idle / IDLE_AMPLE).powi(2).clamp(WEIGHT_MIN, 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST_BYTES: u64 = 64 << 10;
    const REQUEST_NS: u64 = 100_000;
    const INTERVAL_NS: u64 = 500_000;
    const SECOND_NS: u64 = 1_000_000_000;

    /// An upload that reads whenever it may, beside 2,000 commits a second: small and large ones, whose times
    /// vary by half, one in a hundred stalled.
    #[derive(Default)]
    struct Device {
        share: Share,
        percent_min: u32,
        /// The part of the time that commits are said to take.
        load: f64,
        now_ns: u64,
    }

    impl Device {
        /// The part of the time that the upload has in the last 100 s of 400, if having all of it would make
        /// commits so many `times` as long, and each brings `bytes` to be uploaded.
        fn part_of_time(&mut self, times: f64, bytes: u64) -> f64 {
            let (begin, mut requests, mut busy) = (self.now_ns, 0, 0.0);
            let mut free = Nanos(begin);
            while self.now_ns < begin + 400 * SECOND_NS {
                self.now_ns += INTERVAL_NS;
                let (now, nth) = (Nanos(self.now_ns), self.now_ns / INTERVAL_NS);
                busy *= 0.75;
                while free.max(self.share.next()) < now {
                    let start = free.max(self.share.next());
                    free = Nanos(start.0 + REQUEST_NS);
                    self.share.used(start, free, REQUEST_BYTES, self.percent_min, 1.0 - self.load);
                    requests += u64::from(now.0 > begin + 300 * SECOND_NS);
                    busy += 0.25 * REQUEST_NS as f64 / INTERVAL_NS as f64;
                }
                let (size, usual) = if nth % 7 == 0 { (1 << 20, 300_000) } else { (4096, 100_000) };
                let took = if nth % 101 == 0 { 20_000_000 } else { usual + usual * (nth * 37 % 50) / 100 };
                let took = (took as f64 * (1.0 + (times - 1.0) * busy)) as u64;
                self.share.committed(now, Nanos(now.0 + took), size, 1.0 - self.load);
                self.share.appended(bytes);
            }
            (requests * REQUEST_NS) as f64 / (100 * SECOND_NS) as f64
        }
    }

    #[test]
    fn the_share_follows_what_an_upload_does_to_commits() {
        let mut device = Device::default();
        for (times, parts) in [(1.0, 0.7..=0.91), (2.0, 0.04..=0.06), (1.06, 0.2..=0.5), (0.9, 0.7..=0.91)] {
            let part = device.part_of_time(times, 0);
            assert!(parts.contains(&part), "{part} of the time where commits take {times} times as long");
        }
    }

    #[test]
    fn the_share_falls_at_once_when_commits_leave_little_time_and_comes_back_if_it_does_no_harm() {
        let mut device = Device::default();
        device.part_of_time(1.0, 0);
        let times = |idle| {
            let start = Nanos(device.share.next().0 + SECOND_NS);
            device.share.used(start, Nanos(start.0 + REQUEST_NS), REQUEST_BYTES, PERCENT_MIN, idle);
            (device.share.next().since(start) as f64 / REQUEST_NS as f64).round() as u64
        };
        assert_eq!([1.0, 0.8, 0.4, 0.0].map(times), [1, 1, 4, 10]);
        for (times, parts) in [(1.0, 0.7..=0.91), (3.0, 0.015..=0.025)] {
            let part =
                Device { load: 1.0, percent_min: PERCENT_MIN, ..Device::default() }.part_of_time(times, 0);
            assert!(parts.contains(&part), "{part} of the time where commits take {times} times as long");
        }
    }

    #[test]
    fn four_times_what_comes_in_is_read_on_top_of_the_least_share() {
        let part = Device::default().part_of_time(2.0, REQUEST_BYTES / 4);
        assert!((0.21..=0.26).contains(&part), "{part}");
    }

    #[test]
    fn an_upload_has_as_much_as_is_set_whatever_it_does_to_commits() {
        for (percent_min, parts) in [(50, 0.44..=0.51), (100, 1.0..=1.0)] {
            let part = Device { percent_min, ..Device::default() }.part_of_time(2.0, 0);
            assert!(parts.contains(&part), "{part} of the time for {percent_min} %");
        }
    }

    #[test]
    fn a_request_is_followed_by_a_rest_that_a_stall_does_not_make_endless() {
        let (share, us) = (Share::default(), |us: u64| Nanos(us * 1000));
        share.used(us(1000), us(1100), REQUEST_BYTES, 10, 1.0);
        // One that had its leave already.
        share.used(us(1100), us(1200), REQUEST_BYTES, 10, 1.0);
        assert_eq!(share.next(), us(3000));
        share.used(us(3000), us(100_000), REQUEST_BYTES, 10, 1.0);
        assert_eq!(share.next(), us(110_000));
    }
}
