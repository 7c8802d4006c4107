//! The I/O timeout of appends: the shard first warns, and then stops and fails its callers.
//!
//! The shard's thread enforces the timeout, so appends have none while that thread itself waits for the disk:
//!
//! - Without io_uring, if the process cannot start another thread. The shard then makes its calls itself, and
//!   warns once.
//! - On a network or FUSE file system that no longer answers `stat` or `statfs`. Local file systems answer
//!   those from memory.
//! - While a full disk is freed by punching holes, and with io_uring before Linux 6.9 while a file is
//!   truncated.

use thalweg_io::Nanos;

use crate::ids::GroupNumber;

/// Checks within one timeout. Each counts for at most its share of the timeout, so that a paused process or
/// machine is not mistaken for a slow device.
const CHECKS: u64 = 10;

/// The I/O that appends are waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Watched {
    /// The oldest group in flight.
    Group(GroupNumber),
    /// The reactor's oldest operation, while the next group waits for background work, such as a WAL file.
    /// A slow read may have nothing to do with that work, so each write restarts the wait for one.
    Operation((u64, u64)),
}

/// How long appends have waited for the same I/O.
pub(crate) struct Watchdog {
    timeout_ns: u64,
    watched: Option<Watched>,
    checked: Nanos,
    waited_ns: u64,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IoStatus {
    /// Nothing new to report.
    Pending,
    /// A tenth of the timeout has passed.
    Slow,
    /// The timeout has expired.
    TimedOut,
}

impl Watchdog {
    pub(crate) fn new(io_timeout_ms: u32) -> Watchdog {
        let timeout_ns = u64::from(io_timeout_ms) * 1_000_000;
        Watchdog { timeout_ns, watched: None, checked: Nanos(0), waited_ns: 0 }
    }

    /// Checks the I/O that appends are waiting for at `now`, if there is any.
    pub(crate) fn check(&mut self, watched: Option<Watched>, now: Nanos) -> IoStatus {
        if self.watched != watched || watched.is_none() {
            (self.watched, self.waited_ns) = (watched, 0);
            self.checked = now;
            return IoStatus::Pending;
        }
        let share = self.timeout_ns / CHECKS;
        let before = self.waited_ns;
        self.waited_ns += now.since(self.checked).min(share);
        self.checked = now;
        match self.waited_ns {
            waited if waited >= self.timeout_ns => IoStatus::TimedOut,
            waited if waited >= share && before < share => IoStatus::Slow,
            _ => IoStatus::Pending,
        }
    }

    /// When to next check a group that was sent at `sent`.
    pub(crate) fn next_check(&self, sent: Nanos) -> Nanos {
        self.checked.max(sent).plus_us(self.timeout_ns / CHECKS / 1000)
    }

    /// When to next check the background operation that appends are waiting for.
    pub(crate) fn next_operation_check(&self) -> Option<Nanos> {
        matches!(self.watched, Some(Watched::Operation(_))).then(|| self.next_check(self.checked))
    }

    /// The time after which a group counts as slow, ms.
    pub(crate) fn slow_ms(&self) -> u64 {
        self.timeout_ns / CHECKS / 1_000_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Checks group 1 at each of these times.
    fn checks(seconds: &[u64]) -> Vec<IoStatus> {
        let mut watchdog = Watchdog::new(30_000);
        seconds
            .iter()
            .map(|at| watchdog.check(Some(Watched::Group(GroupNumber(1))), Nanos(at * SECOND)))
            .collect()
    }

    #[test]
    fn a_group_is_overdue_once_and_stuck_in_the_end() {
        use IoStatus::{Pending, Slow, TimedOut};
        let seconds: Vec<u64> = (100..=130).collect();
        let seen = checks(&seconds);
        assert_eq!(seen.iter().position(|check| *check == Slow), Some(3));
        assert_eq!(seen.iter().position(|check| *check == TimedOut), Some(30));
        assert_eq!(seen.iter().filter(|check| **check == Pending).count(), 29);
    }

    #[test]
    fn time_in_which_nobody_looked_is_not_the_devices() {
        assert_eq!(checks(&[100, 100_000, 100_001]), [IoStatus::Pending, IoStatus::Slow, IoStatus::Pending]);
    }

    #[test]
    fn each_group_has_all_of_the_time() {
        let mut watchdog = Watchdog::new(30_000);
        for group in 1..100 {
            for second in 0..3 {
                let now = Nanos((group * 3 + second) * SECOND);
                assert_eq!(watchdog.check(Some(Watched::Group(GroupNumber(group))), now), IoStatus::Pending);
            }
        }
    }
}
