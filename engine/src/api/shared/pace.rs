//! When a view reads its files again.
//!
//! Beside a writer with a progress page, a view reads as soon as there is news, unless it has just done so.
//! It also polls the page slowly, to notice a writer that was killed or has restarted, and the files more
//! slowly still, to notice a new manifest or a replaced directory. Without a page it can only poll the files.

use thalweg_io::Nanos;

use crate::recovery::follow::Scope;
use crate::recovery::live::Activity;

/// The slow poll's interval, and so the most that a view lags.
pub(super) const POLL_US_MAX: u64 = 100_000;
/// How often a poll looks at more than the page.
const FILES_EVERY_US: u64 = 1_000_000;
/// Without a page, the pause between polls is a quarter of the idle time, and at least this.
pub(super) const POLL_US_MIN: u64 = 10_000;
/// Between them, the followers of a log spend at most about one part in this many of the time reading it.
const SHARE_ONE_IN: u64 = 4;
/// A read that takes this long shows a slow device, which has few operations to spare. The pause is then
/// [`SLOW_PAUSE_PER_READ`] times as long as the read, up to a bound.
const SLOW_READ_US: u64 = 500;
const SLOW_PAUSE_PER_READ: u64 = 20;
const SLOW_PAUSE_US_MAX: u64 = 25_000;

/// The times from which the next read is due.
#[derive(Clone, Copy)]
pub(super) struct Due {
    /// If the writer has published news.
    pub news_at: Nanos,
    pub poll_at: Nanos,
}

impl Due {
    pub(super) fn at(self, has_news: bool) -> Nanos {
        if has_news { self.news_at.min(self.poll_at) } else { self.poll_at }
    }
}

pub(super) struct Pace {
    pub due: Due,
    files_at: Nanos,
    active_at: Nanos,
    /// How long the last read that found new groups took.
    last_us: u64,
}

impl Pace {
    pub(super) fn new(now: Nanos) -> Pace {
        Pace { due: Due { news_at: now, poll_at: now }, files_at: now, active_at: now, last_us: 0 }
    }

    /// How much a poll that begins at `now` looks at, if there is a page.
    pub(super) fn scope(&self, now: Nanos) -> Scope {
        if now >= self.files_at { Scope::All } else { Scope::News }
    }

    /// Notes a read that has ended at `now`. `activity` is none if it has failed.
    pub(super) fn note(
        &mut self,
        began: Nanos,
        now: Nanos,
        activity: Option<Activity>,
        followers: Option<u64>,
    ) {
        let took_us = now.since(began) / 1000;
        if activity.is_some_and(|it| it != Activity::Idle) {
            self.active_at = now;
        }
        if self.scope(began) == Scope::All {
            self.files_at = now.plus_us(FILES_EVERY_US);
        }
        let slow_pause_us = |read_us: u64| (read_us * SLOW_PAUSE_PER_READ).min(SLOW_PAUSE_US_MAX);
        match (activity, followers) {
            // A poll is also due at once after an error, so that each polling reader gets the error.
            (None | Some(Activity::Behind), _) => self.due.poll_at = now,
            (Some(_), None) => {
                let pause_us = (now.since(self.active_at) / 4000).max(slow_pause_us(took_us));
                self.due.poll_at = now.plus_us(pause_us.clamp(POLL_US_MIN, POLL_US_MAX));
            }
            (Some(activity), Some(followers)) => {
                self.due.poll_at = now.plus_us(POLL_US_MAX);
                if activity == Activity::Grown {
                    // One slow read says little, because the thread may have been preempted.
                    let read_us = took_us.min(std::mem::replace(&mut self.last_us, took_us));
                    let slow_us = if read_us >= SLOW_READ_US { slow_pause_us(read_us) } else { 0 };
                    self.due.news_at = now.plus_us(slow_us.max(read_us * (SHARE_ONE_IN * followers - 1)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pause before news are read, after reads that took so long.
    fn pause_us(reads_us: [u64; 2], followers: u64) -> u64 {
        let (mut pace, mut now) = (Pace::new(Nanos(0)), Nanos(0));
        for read_us in reads_us {
            let began = std::mem::replace(&mut now, pace.due.news_at.plus_us(read_us));
            pace.note(began.max(pace.due.news_at), now, Some(Activity::Grown), Some(followers));
        }
        pace.due.at(true).since(now) / 1000
    }

    #[test]
    fn the_pause_grows_with_the_followers_and_on_a_slow_device_but_not_after_one_slow_read() {
        assert_eq!([1, 8].map(|followers| pause_us([60, 60], followers)), [180, 1860]);
        assert_eq!([[1000, 1000], [60, 1000]].map(|reads| pause_us(reads, 1)), [20_000, 180]);
        assert!(pause_us([1000, 1000], 1000) <= POLL_US_MAX);
    }
}
