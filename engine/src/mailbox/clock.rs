//! Decides which time a shard believes, unless the log was given a clock, as a broker's is.
//!
//! The rule is that of a single broker: a time that neither the monotonic clock nor a short downtime explains
//! is in *doubt* until it has lasted, and records meanwhile expire by the believed time. A program may never
//! run for that long, so a doubt is stored, and a later start confirms or refutes it. A program that runs
//! briefly and rarely therefore expires records by the time of its previous start.

use std::sync::{Mutex, MutexGuard, PoisonError};

use thalweg_io::{Clock, Nanos};

use crate::config::Retention;
use crate::record::is_ahead;
use crate::wire::Fields;

const MAGIC: [u8; 8] = *b"TLWCLK\x00\x01";
/// For this long after an opening, records expire only by the time of the previous run, ms. The program may
/// be about to state a longer retention.
const OPENING_MS: i64 = 5000;
/// While nothing else changes, the believed time is stored this often, ms.
const STORE_EVERY_MS: u64 = 600_000;
/// A jump of less than these three days may be a suspend, ms.
const SUSPEND_MS_MAX: i64 = 3 * 86_400_000;

/// A time of the host's clock that is not believed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Doubt {
    /// What that clock should show now.
    shown_ms: i64,
    lasted_ms: i64,
    /// Whether the clock was seen to move, so that a downtime does not explain it.
    is_jump: bool,
}

/// The last jump ahead that was believed. The clock was wrong before it or is wrong since, so the records
/// from before it are younger than they seem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Jump {
    believed_ms: i64,
    by_ms: i64,
}

impl Jump {
    /// Takes the jump off `now_ms` while records from before it may be within the retention. No later record
    /// can have expired by then.
    pub(crate) fn discount(self, retention: &Retention, now_ms: i64) -> i64 {
        let since_ms = u64::try_from(now_ms.saturating_sub(self.believed_ms)).ok();
        let is_recent = since_ms.zip(retention.age_max_ms).is_some_and(|(since, age)| since <= age);
        if is_recent { now_ms.saturating_sub(self.by_ms) } else { now_ms }
    }
}

/// Times are ms. Source: `docs/internals/format.md`, "The clock".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Belief {
    now_ms: i64,
    doubt: Option<Doubt>,
    jump: Jump,
}

impl Belief {
    pub(crate) fn new(now_ms: i64) -> Belief {
        Belief { now_ms, ..Belief::default() }
    }

    /// Follows the host's clock after `elapsed_ms` of the monotonic one.
    fn advance(&mut self, elapsed_ms: i64, host_ms: i64) {
        self.now_ms = self.now_ms.saturating_add(elapsed_ms);
        if let Some(doubt) = &mut self.doubt {
            doubt.shown_ms = doubt.shown_ms.saturating_add(elapsed_ms);
            doubt.lasted_ms = doubt.lasted_ms.saturating_add(elapsed_ms);
        }
        self.compare(host_ms, true);
    }

    /// Follows the host's clock after a downtime of unknown length.
    fn restart(&mut self, host_ms: i64) {
        let was_behind = self.doubt.is_some_and(|it| it.shown_ms < self.now_ms);
        let follow = |ms: &mut i64| {
            if (0..=Clock::DOWNTIME_MS_MAX).contains(&host_ms.saturating_sub(*ms)) {
                *ms = host_ms;
            }
        };
        follow(&mut self.now_ms);
        if let Some(doubt) = &mut self.doubt {
            doubt.lasted_ms = doubt.lasted_ms.saturating_add(host_ms.saturating_sub(doubt.shown_ms).max(0));
            follow(&mut doubt.shown_ms);
        }
        self.compare(host_ms, was_behind);
    }

    fn compare(&mut self, host_ms: i64, is_jump: bool) {
        // The host's clock refutes a doubted time by going back, or by passing the believed one.
        let believed_ms = self.now_ms;
        let stands = |it: &Doubt| {
            !is_ahead(it.shown_ms, host_ms) && (it.shown_ms > believed_ms) == (host_ms > believed_ms)
        };
        self.doubt = self.doubt.filter(stands);
        if let Some(doubt) = self.doubt.take_if(|it| it.lasted_ms >= Clock::BELIEVE_AFTER_MS) {
            self.now_ms = doubt.shown_ms;
            let by_ms = self.now_ms.saturating_sub(believed_ms).max(0);
            // A suspend must not end the discount of a larger jump.
            let is_minor = (1..self.jump.by_ms.min(SUSPEND_MS_MAX)).contains(&by_ms);
            if (doubt.is_jump || self.now_ms < believed_ms) && !is_minor {
                self.jump = Jump { believed_ms: self.now_ms, by_ms };
            }
        }
        if host_ms.abs_diff(self.now_ms) <= Clock::TOLERANCE_MS {
            (self.now_ms, self.doubt) = (host_ms, None);
        } else {
            self.doubt.get_or_insert(Doubt { shown_ms: host_ms, lasted_ms: 0, is_jump });
        }
    }

    /// Whether the next start would be misled by `stored`.
    pub(crate) fn outdates(&self, stored: &Belief) -> bool {
        let events = |it: &Belief| (it.doubt.map(|it| it.shown_ms.saturating_sub(it.lasted_ms)), it.jump);
        events(self) != events(stored) || self.now_ms.abs_diff(stored.now_ms) >= STORE_EVERY_MS
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let doubt = self.doubt.map_or([0; 3], |it| [1 + i64::from(it.is_jump), it.shown_ms, it.lasted_ms]);
        let fields = [self.now_ms].into_iter().chain(doubt).chain([self.jump.believed_ms, self.jump.by_ms]);
        let mut bytes = Vec::from_iter(MAGIC.into_iter().chain(fields.flat_map(i64::to_le_bytes)));
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Belief> {
        let mut fields = Fields::new(bytes.strip_prefix(&MAGIC)?);
        let mut next = || fields.i64("clock").ok();
        let (now_ms, kind, shown_ms, lasted_ms) = (next()?, next()?, next()?, next()?);
        let doubt = (kind != 0).then_some(Doubt { shown_ms, lasted_ms, is_jump: kind == 2 });
        let belief = Belief { now_ms, doubt, jump: Jump { believed_ms: next()?, by_ms: next()? } };
        bytes.starts_with(&belief.encode()).then_some(belief)
    }
}

struct Readings {
    belief: Belief,
    /// What the monotonic clock and the host's clock showed last.
    monotonic_ms: i64,
    host_ms: i64,
    /// The time of the previous run, and the monotonic time until which it limits expiry.
    opening: Option<(i64, i64)>,
    /// Whether the disk is full. Keeping records for a doubt is then worse than the risk.
    is_overruled: bool,
}

/// Sets a shard's [`Clock`].
pub(crate) struct ClockGuard {
    clock: Clock,
    readings: Mutex<Readings>,
}

fn millis(now: Nanos) -> i64 {
    (now.0 / 1_000_000) as i64
}

impl ClockGuard {
    /// A guard that knows no earlier time, and believes the host's.
    pub(crate) fn new(now: Nanos, host_ms: i64) -> ClockGuard {
        let (belief, monotonic_ms) = (Belief::new(host_ms), millis(now));
        let readings = Readings { belief, monotonic_ms, host_ms, opening: None, is_overruled: false };
        let guard = ClockGuard { clock: Clock::stepped(host_ms), readings: Mutex::new(readings) };
        guard.publish(&guard.lock());
        guard
    }

    fn lock(&self) -> MutexGuard<'_, Readings> {
        self.readings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(crate) fn belief(&self) -> Belief {
        self.lock().belief
    }

    pub(crate) fn jump(&self) -> Jump {
        let readings = self.lock();
        if readings.is_overruled { Jump::default() } else { readings.belief.jump }
    }

    /// Continues from what the previous run has stored.
    pub(crate) fn resume(&self, stored: Belief) {
        let readings = &mut *self.lock();
        readings.belief = stored;
        readings.belief.restart(readings.host_ms);
        let confirmed_ms = stored.doubt.map(|it| it.shown_ms).filter(|it| *it <= readings.belief.now_ms);
        let previous_ms = confirmed_ms.map_or(stored.now_ms, |it| it.max(stored.now_ms));
        readings.opening = Some((previous_ms, readings.monotonic_ms + OPENING_MS));
        self.publish(readings);
    }

    /// Takes new readings of both clocks. `is_full` is asked only while the guard delays expiry.
    pub(crate) fn tick(&self, now: Nanos, host_ms: i64, is_full: impl FnOnce() -> bool) {
        let (readings, monotonic_ms) = (&mut *self.lock(), millis(now));
        readings.belief.advance(monotonic_ms - readings.monotonic_ms, host_ms);
        (readings.monotonic_ms, readings.host_ms) = (monotonic_ms, host_ms);
        readings.opening.take_if(|(_, until_ms)| monotonic_ms >= *until_ms);
        let Belief { doubt, jump, .. } = readings.belief;
        readings.is_overruled =
            (doubt.is_some() || readings.opening.is_some() || jump.by_ms > 0) && is_full();
        self.publish(readings);
    }

    fn publish(&self, readings: &Readings) {
        let Readings { belief, host_ms, opening, is_overruled, .. } = *readings;
        let limit_ms = opening.map_or(belief.now_ms, |(previous_ms, _)| previous_ms.min(belief.now_ms));
        // The limit alone decides on expiry, so other threads may read between these two steps.
        self.clock.limit_expiry(if is_overruled { host_ms } else { limit_ms });
        self.clock.set_reference(if is_overruled { host_ms.max(belief.now_ms) } else { belief.now_ms });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000;
    const DAY: i64 = 1440 * MINUTE;

    /// The believed day after each of these brief starts of a log that was last used on day 100.
    fn believed<const N: usize>(starts: [i64; N]) -> [i64; N] {
        let mut belief = Belief::new(100 * DAY);
        starts.map(|host_ms| {
            belief = Belief::decode(&belief.encode()).unwrap();
            belief.restart(host_ms);
            belief.now_ms / DAY
        })
    }

    #[test]
    fn one_wrong_start_is_never_believed() {
        assert_eq!(believed([900 * DAY, 900 * DAY + MINUTE, 101 * DAY, 102 * DAY]), [100, 100, 100, 101]);
        assert_eq!(believed([0, 101 * DAY, 102 * DAY]), [100, 100, 101]);
    }

    #[test]
    fn a_later_start_confirms_a_downtime() {
        assert_eq!(believed([130 * DAY, 160 * DAY, 190 * DAY]), [100, 130, 160]);
        assert_eq!(believed([0, 10, 19, 20].map(|it| 130 * DAY + it * MINUTE)), [100, 100, 100, 130]);
        assert_eq!(believed([50 * DAY, 50 * DAY + 20 * MINUTE]), [100, 50]);
    }

    #[test]
    fn a_clock_that_keeps_jumping_does_not_stop_the_time() {
        let mut belief = Belief::new(0);
        (1..=100).for_each(|it| belief.advance(MINUTE, it * DAY));
        assert!(belief.now_ms >= 60 * DAY, "{belief:?}");
    }

    #[test]
    fn a_jump_does_not_age_the_records_from_before_it() {
        let (mut belief, retention) =
            (Belief::new(0), Retention { bytes_max: None, age_max_ms: Some(DAY as u64) });
        belief.advance(0, 100 * DAY);
        belief.advance(20 * MINUTE, 100 * DAY + 20 * MINUTE);
        let expiry_ms = |days: i64| belief.jump.discount(&retention, belief.now_ms + days * DAY);
        assert_eq!([0, 1, 2].map(expiry_ms), [0, 1, 102].map(|days| days * DAY + 20 * MINUTE));
        let (jump, resumed_ms) = (belief.jump, belief.now_ms + 60 * MINUTE);
        belief.advance(0, resumed_ms);
        belief.advance(20 * MINUTE, resumed_ms + 20 * MINUTE);
        assert_eq!((belief.now_ms, belief.jump), (resumed_ms + 20 * MINUTE, jump), "after a suspend");
    }

    #[test]
    fn a_belief_has_the_documented_bytes() {
        let doubt = Some(Doubt { shown_ms: 3, lasted_ms: 4, is_jump: true });
        let belief = Belief { now_ms: 1, doubt, jump: Jump { believed_ms: 5, by_ms: 6 } };
        let mut bytes = belief.encode();
        let fields = [8, 16, 24, 32, 40, 48].map(|at| bytes[at]);
        assert_eq!((&bytes[..8], fields, bytes.len()), (&MAGIC[..], [1, 2, 3, 4, 5, 6], 60));
        assert_eq!(Belief::decode(&bytes), Some(belief));
        bytes[9] ^= 1;
        assert_eq!(Belief::decode(&bytes), None);
    }
}
