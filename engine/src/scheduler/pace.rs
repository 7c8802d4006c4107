//! The pace of background I/O on a device, which all shards on it share.
//!
//! It follows what such work does to commits: each that took longer than nearly all do without company lowers
//! it, each that did not raises it a little, and so does one that met none while there was work to do.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use thalweg_io::Nanos;

use crate::scheduler::allowance::Allowance;
use crate::scheduler::baseline::Baseline;

/// Commits count as under way for so many times their usual distance after the last one.
const QUIET_AFTER_INTERVALS: u64 = 4;
/// Bounds on that time, ns.
const QUIET_AFTER_NS: (u64, u64) = (10_000_000, 1_000_000_000);
/// About as long as a small request takes, ns: so long before a commit is due one would be in its way.
const REQUEST_NS: u64 = 60_000;
/// Upkeep is never slower than this, bytes/s, or sealing would stop the appends it makes room for.
const UPKEEP_RATE_MIN: f64 = 32.0 * 1024.0 * 1024.0;
/// Nor is a reader, bytes/s: it has to get to the end some day.
const READ_RATE_MIN: f64 = 4.0 * 1024.0 * 1024.0;
/// The fastest rate that is tried, bytes/s.
const RATE_MAX: f64 = 4e9;
/// The rate before anything is known, bytes/s.
const RATE_FIRST: f64 = 32.0 * 1024.0 * 1024.0;
/// What a slow commit takes off the rate.
const LOWER: f64 = 0.05;
/// Commits that background work may make slow: so many times the part that is slow without it, and this part.
/// The rate then stands still.
const SLOW_MORE: f64 = 0.25;
const SLOW_PART: f64 = 0.002;

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// A reader waits for it.
    Read,
    /// The same, to keep elsewhere what he reads: he must not fall behind for good.
    History,
    /// Sealing, merging, preparing files: appends may come to wait for it.
    Upkeep,
}

/// The pace of background I/O on one device. Every value may be a moment old: nothing here is
/// locked, least of all for a commit.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// When a commit was last completed, ns; 0 is never.
    last_commit: AtomicU64,
    /// When one last began, ns.
    last_begun: AtomicU64,
    /// Usual distance of two commits, and time of one, ns.
    interval: AtomicU64,
    duration: AtomicU64,
    /// Background requests in flight.
    in_flight: AtomicU32,
    /// Those that wait for one of them to end.
    waiting: AtomicU32,
    /// The shard whose request entered last, and who comes next to be told from others.
    entered_last: AtomicU32,
    shards: AtomicU32,
    reads: Lane,
    upkeep: Lane,
    pub allowance: Allowance,
}

/// The pace of one kind of work, and what it does to commits.
#[derive(Debug)]
struct Lane {
    /// What commits take without such work beside them.
    without: Baseline,
    /// Bytes per second at present.
    rate: AtomicU64,
    /// When the next request may start, ns.
    next: AtomicU64,
    /// Requests in flight.
    in_flight: AtomicU32,
    /// When one of them last ended, ns; 0 is never.
    last_ended: AtomicU64,
}

impl Default for Lane {
    fn default() -> Lane {
        let zero = || AtomicU64::new(0);
        let rate = AtomicU64::new(RATE_FIRST as u64);
        Lane {
            without: Baseline::default(),
            rate,
            next: zero(),
            in_flight: AtomicU32::new(0),
            last_ended: zero(),
        }
    }
}

impl Lane {
    /// Whether such work was under way at any time since `start`.
    fn was_beside(&self, start: Nanos) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0 || self.last_ended.load(Ordering::Relaxed) >= start.0
    }

    /// A commit of `bytes` was in flight from `start` to `end`; `counts` if nothing else made it slow.
    /// `wanted`: whether there was such work to do, under way or not.
    fn committed(&self, (start, end): (Nanos, Nanos), bytes: u64, counts: bool, wanted: bool) {
        let (without, took) = (self.without.of(bytes), end.since(start));
        let more = without.slow_part() * SLOW_MORE + SLOW_PART;
        if self.was_beside(start) {
            // Of a size that none is known of all are slow: one without company has to come by.
            if without.is_known() || counts {
                let accepted = without.slow_part() + more;
                self.change(if without.is_slow(took) { -LOWER } else { LOWER * accepted });
            }
        } else if counts {
            without.learn(took);
            // It is one of those among which so many may be slow.
            if wanted {
                self.change(LOWER * more);
            }
        }
    }

    /// Whether a request was waiting for its time.
    fn had_next(&self, start: Nanos) -> bool {
        self.next.load(Ordering::Relaxed) > start.0
    }

    fn change(&self, by: f64) {
        let rate = (self.rate.load(Ordering::Relaxed) as f64 * (1.0 + by)).clamp(READ_RATE_MIN, RATE_MAX);
        self.rate.store(rate.ceil() as u64, Ordering::Relaxed);
    }

    /// Commits that are slow beside reads at their slowest are no fault of the reads: the device has
    /// become slower.
    fn learn_at_slowest(&self, start: Nanos, end: Nanos, bytes: u64) {
        let (without, took) = (self.without.of(bytes), end.since(start));
        let at_slowest = self.rate.load(Ordering::Relaxed) as f64 <= READ_RATE_MIN;
        if self.was_beside(start) && without.is_slow(took) && at_slowest {
            without.follow(took);
        }
    }
}

impl Pace {
    /// The pace of a device that nothing is known of.
    pub(crate) fn new() -> Arc<Pace> {
        Arc::new(Pace::default())
    }

    /// The pace of a device of this host, by its number: all engines of the process share it.
    pub(crate) fn of_device(device: u64) -> Arc<Pace> {
        static DEVICES: Mutex<BTreeMap<u64, Weak<Pace>>> = Mutex::new(BTreeMap::new());
        // Nothing panics while it holds the lock.
        let mut devices = DEVICES.lock().unwrap_or_else(PoisonError::into_inner);
        devices.retain(|_, pace| pace.strong_count() > 0);
        if let Some(known) = devices.get(&device).and_then(Weak::upgrade) {
            return known;
        }
        let pace = Pace::new();
        devices.insert(device, Arc::downgrade(&pace));
        pace
    }

    /// A number for a shard that works at this pace.
    pub(crate) fn join(&self) -> u32 {
        self.shards.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// A commit is in flight from `start` on.
    pub(crate) fn committing(&self, start: Nanos) {
        self.last_begun.store(start.0, Ordering::Relaxed);
    }

    /// Whether a commit is in flight, and none has ended after `since`.
    pub(crate) fn is_committing(&self, since: Nanos) -> bool {
        let ended = self.last_commit.load(Ordering::Relaxed);
        ended <= since.0 && ended < self.last_begun.load(Ordering::Relaxed)
    }

    /// Whether the next commit begins about `now`, if they go on as they came.
    pub(crate) fn is_commit_due(&self, now: Nanos) -> bool {
        let next = self.last_begun.load(Ordering::Relaxed) + self.interval.load(Ordering::Relaxed);
        now.0.abs_diff(next) < REQUEST_NS
    }

    /// Whether a small request usually fits between two commits.
    pub(crate) fn has_gaps(&self) -> bool {
        self.interval.load(Ordering::Relaxed) > self.duration.load(Ordering::Relaxed) + REQUEST_NS
    }

    /// The part of the time in which no commit is in flight, of late.
    pub(crate) fn idle_part(&self) -> f64 {
        let interval = self.interval.load(Ordering::Relaxed).max(1);
        interval.saturating_sub(self.duration.load(Ordering::Relaxed)) as f64 / interval as f64
    }

    /// A commit of `bytes` was in flight from `start` to `end`.
    pub(crate) fn committed(&self, start: Nanos, end: Nanos, bytes: u64) {
        let smooth = |usual: &AtomicU64, since: Nanos| {
            let newest = end.since(since).min(QUIET_AFTER_NS.1 / QUIET_AFTER_INTERVALS);
            let before = usual.load(Ordering::Relaxed);
            usual.store(before - before / 8 + newest / 8, Ordering::Relaxed);
        };
        let last = self.last_commit.load(Ordering::Relaxed);
        if last > 0 {
            smooth(&self.interval, Nanos(last));
            smooth(&self.duration, start);
        }
        self.last_commit.store(end.0, Ordering::Relaxed);
        let wanted = self.reads.had_next(start) || self.allowance.had_next(start);
        self.reads.committed((start, end), bytes, true, wanted);
        if !self.upkeep.was_beside(start) {
            self.reads.learn_at_slowest(start, end, bytes);
        }
        let (counts, wanted) = (!self.reads.was_beside(start), self.upkeep.had_next(start));
        self.upkeep.committed((start, end), bytes, counts, wanted);
    }

    fn lane(&self, work: Work) -> &Lane {
        match work {
            Work::Read | Work::History => &self.reads,
            Work::Upkeep => &self.upkeep,
        }
    }

    /// Whether no commits are under way.
    pub(crate) fn is_quiet(&self, now: Nanos) -> bool {
        let (last, interval) =
            (self.last_commit.load(Ordering::Relaxed), self.interval.load(Ordering::Relaxed));
        let ((least, most), begun) = (QUIET_AFTER_NS, self.last_begun.load(Ordering::Relaxed));
        // One that stalls is under way: large requests would be in front of all that wait behind it.
        if begun > last && now.since(Nanos(begun)) <= most {
            return false;
        }
        last == 0 || now.since(Nanos(last)) > (interval * QUIET_AFTER_INTERVALS).clamp(least, most)
    }

    /// Bytes a second that work of a kind has at present, of `rate_max` that it may have.
    pub(crate) fn rate(&self, work: Work, rate_max: f64) -> f64 {
        let least = if work == Work::Upkeep { UPKEEP_RATE_MIN } else { READ_RATE_MIN };
        (self.lane(work).rate.load(Ordering::Relaxed) as f64).max(least).min(rate_max)
    }

    /// Takes the place of `bytes` in the line of its kind. Returns when it begins.
    pub(crate) fn reserve(&self, work: Work, bytes: usize, now: Nanos, rate_max: f64) -> Nanos {
        let cost = (bytes as f64 / self.rate(work, rate_max) * 1e9) as u64;
        let take = |next: u64| Some(next.max(now.0) + cost);
        let before = self.lane(work).next.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
        Nanos(before.unwrap_or(now.0).max(now.0))
    }

    /// One more request of `shard` in flight, if there may be. Where others wait too nobody has two turns
    /// in a row: a shard that goes on at once is always there first. `own` of those who wait are its.
    pub(crate) fn enter(&self, work: Work, depth_max: u32, shard: u32, own: u32) -> bool {
        let others_wait = self.waiting.load(Ordering::Relaxed) > own;
        if others_wait && self.entered_last.load(Ordering::Relaxed) == shard {
            return false;
        }
        let one_more = |depth: u32| (depth < depth_max).then_some(depth + 1);
        let entered = self.in_flight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok();
        if entered {
            self.entered_last.store(shard, Ordering::Relaxed);
            self.lane(work).in_flight.fetch_add(1, Ordering::Relaxed);
        }
        entered
    }

    pub(crate) fn leave(&self, work: Work, now: Nanos) {
        if work == Work::History {
            self.allowance.ended(now);
        }
        let lane = self.lane(work);
        lane.last_ended.store(now.0, Ordering::Relaxed);
        lane.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A request that waits for its turn; no longer when dropped.
pub(crate) struct Waiting<'a> {
    pace: &'a Pace,
    own: &'a Cell<u32>,
}

impl<'a> Waiting<'a> {
    pub(crate) fn begin(pace: &'a Pace, own: &'a Cell<u32>) -> Waiting<'a> {
        pace.waiting.fetch_add(1, Ordering::Relaxed);
        own.set(own.get() + 1);
        Waiting { pace, own }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.pace.waiting.fetch_sub(1, Ordering::Relaxed);
        self.own.set(self.own.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use thalweg_io::Reactor;
    use thalweg_io::sim::{SimDisk, SimOptions};

    use super::*;

    #[test]
    fn shards_that_wait_have_turns_one_after_the_other() {
        let pace = Pace::new();
        let enter = |shard, own| pace.enter(Work::Upkeep, 1, shard, own);
        assert!(enter(1, 0));
        assert!(!enter(2, 0));
        let own = Cell::new(0);
        let waits = Waiting::begin(&pace, &own);
        pace.leave(Work::Upkeep, Nanos(1));
        // The first one is there again before the second has looked.
        assert!(!enter(1, 0));
        assert!(enter(2, own.get()));
        drop(waits);
        pace.leave(Work::Upkeep, Nanos(2));
        // It does not wait for itself.
        let _two = [Waiting::begin(&pace, &own), Waiting::begin(&pace, &own)];
        assert!(enter(2, own.get()));
    }

    #[test]
    fn a_device_is_not_quiet_while_a_commit_stalls() {
        let (pace, ms) = (Pace::new(), |ms: u64| Nanos(ms * 1_000_000));
        pace.committed(ms(1), ms(2), 4096);
        assert!(pace.is_quiet(ms(30)));
        pace.committing(ms(30));
        assert!(!pace.is_quiet(ms(60)));
        assert!(pace.is_quiet(ms(2000)), "it may never end");
    }

    /// So many commits of `bytes` that took `took` ns each; returns the rate of reads after them.
    fn commits(pace: &Pace, count: u64, bytes: u64, took: u64) -> f64 {
        let start = Nanos(1000);
        (0..count).for_each(|_| pace.committed(start, Nanos(start.0 + took), bytes));
        pace.reads.rate.load(Ordering::Relaxed) as f64
    }

    #[test]
    fn readers_get_their_pace_back_on_a_device_that_became_slower_for_good() {
        let pace = Pace::new();
        commits(&pace, 2000, 4096, 100);
        // From here on each has a read beside it.
        pace.reads.in_flight.store(1, Ordering::Relaxed);
        let rate = commits(&pace, 60, 4096, 500);
        assert!(rate <= READ_RATE_MIN, "{rate}");
        let rate = commits(&pace, 100_000, 4096, 500);
        assert!(rate > 4.0 * READ_RATE_MIN, "{rate}");
    }

    #[test]
    fn reads_that_hold_small_commits_up_are_slowed_though_large_ones_take_longer() {
        let pace = Pace::new();
        commits(&pace, 2000, 4096, 100);
        commits(&pace, 2000, 1 << 20, 5000);
        pace.reads.in_flight.store(1, Ordering::Relaxed);
        let before = commits(&pace, 60, 1 << 20, 5000);
        let after = commits(&pace, 60, 4096, 500);
        assert!(before >= RATE_FIRST && after <= READ_RATE_MIN, "{before} and {after}");
    }

    #[test]
    fn reads_make_way_for_commits_of_a_size_that_was_never_seen_without_them() {
        let pace = Pace::new();
        commits(&pace, 2000, 1 << 20, 5000);
        pace.reads.in_flight.store(1, Ordering::Relaxed);
        let rate = commits(&pace, 60, 4096, 500);
        assert!(rate < RATE_FIRST / 4.0, "{rate}");
        let rate = commits(&pace, 100_000, 4096, 500);
        assert!(rate > RATE_FIRST, "{rate}");
    }

    #[test]
    fn reads_may_hold_a_few_commits_up_among_many_that_meet_none() {
        let reactor = Reactor::new(SimDisk::with_options(1, SimOptions::random()).backend());
        let rate_if_one_in = |every: u32, work: Work| {
            let pace = Pace::new();
            commits(&pace, 2000, 4096, 100);
            // The next one has to wait for longer than all this takes.
            if work == Work::History {
                reactor.block_on(pace.allowance.wait(&reactor, (4096, 4096), || 1.0));
            } else {
                pace.reserve(work, 4096, Nanos(0), 1.0);
            }
            for nth in 0..20_000 {
                let beside = nth % every == 0;
                pace.reads.in_flight.store(u32::from(beside), Ordering::Relaxed);
                commits(&pace, 1, 4096, if beside { 500 } else { 100 });
            }
            pace.reads.rate.load(Ordering::Relaxed) as f64
        };
        for work in [Work::Read, Work::History] {
            let (few, many) = (rate_if_one_in(1000, work), rate_if_one_in(100, work));
            assert!(few > 2.0 * RATE_FIRST && many < 1.1 * READ_RATE_MIN, "{work:?}: {few} and {many}");
        }
    }

    #[test]
    fn the_rate_asked_for_bounds_the_least_rate_too() {
        let pace = Pace::new();
        let second = 1_000_000_000;
        pace.reserve(Work::Upkeep, 1 << 20, Nanos(0), (1 << 20) as f64);
        let next = pace.reserve(Work::Upkeep, 1 << 20, Nanos(0), (1 << 20) as f64);
        assert_eq!(next, Nanos(second));
    }
}
