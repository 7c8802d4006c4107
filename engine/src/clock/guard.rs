//! Sets a [`Clock`] to the trusted time.
//!
//! In the library each shard has a guard, which it checks and stores itself. A broker shares one among its
//! shards and logs, and checks it with a second opinion.

use std::sync::{Arc, Mutex};

use thalweg_io::mutex::lock;
use thalweg_io::{Clock, Nanos, wall_ms};

use crate::clock::belief::{Belief, Jump};

/// For this long after an opening, records expire only by the time of the previous run, ms. The program may
/// be about to state a longer retention.
const OPENING_MS: i64 = 5000;

/// What a broker's peers or its object store say about the host's clock. Times are ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecondOpinion {
    /// The store agrees, or there is none. A doubted time is trusted once it has lasted.
    Unopposed,
    /// The store has not told its time, so a doubted time is not trusted yet.
    Awaited,
    /// The store shows that the doubted time is wrong.
    Contradicted {
        /// The store's time, if it is to replace the trusted one.
        store_ms: Option<i64>,
    },
    /// The nodes of a cluster decide together.
    Peers {
        /// The time that most of them agree on, which replaces the trusted one.
        agreed_ms: Option<i64>,
        /// The latest time by which data may expire.
        expiry_ms_max: i64,
    },
}

impl SecondOpinion {
    /// No peer or store confirms a time, so nothing expires.
    pub const ISOLATED: SecondOpinion = SecondOpinion::Peers { agreed_ms: None, expiry_ms_max: 0 };

    /// The time that others confirm.
    fn time_ms(self) -> Option<i64> {
        match self {
            SecondOpinion::Unopposed | SecondOpinion::Awaited => None,
            SecondOpinion::Contradicted { store_ms } => store_ms,
            SecondOpinion::Peers { agreed_ms, .. } => agreed_ms,
        }
    }

    /// Whether a doubted time can come to be trusted by lasting.
    fn lets_doubt_last(self) -> bool {
        matches!(self, SecondOpinion::Unopposed | SecondOpinion::Awaited)
    }
}

/// A time of the host's clock that is not trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockDoubt {
    /// How far the host's clock is ahead of the trusted time, ms. It is negative if the clock is behind.
    pub ahead_ms: i64,
    /// Whether the broker may just have been down for that long.
    pub may_be_downtime: bool,
    /// Whether it has lasted long enough, and waits only for the second opinion.
    pub has_lasted: bool,
}

#[derive(Debug)]
struct Readings {
    belief: Belief,
    /// What the monotonic clock and the host's clock showed last.
    monotonic_ms: i64,
    host_ms: i64,
    opinion: SecondOpinion,
    /// The time of the previous run, and the monotonic time until which it limits expiry.
    opening: Option<(i64, i64)>,
    /// Whether the disk is full. Keeping records for a doubt is then worse than the risk.
    is_overruled: bool,
}

impl Readings {
    fn advance(&mut self, monotonic_ms: i64, host_ms: i64) {
        self.belief.elapse(monotonic_ms - self.monotonic_ms);
        self.monotonic_ms = monotonic_ms;
        self.host_ms = host_ms;
        if !self.opinion.lets_doubt_last() {
            self.belief.overrule(self.opinion.time_ms());
        }
        self.belief.observe(host_ms, self.opinion == SecondOpinion::Unopposed);
        self.opening.take_if(|(_, until_ms)| monotonic_ms >= *until_ms);
    }

    fn expiry_ms_max(&self) -> i64 {
        match (self.opinion, self.opening) {
            (SecondOpinion::Peers { expiry_ms_max, .. }, _) => expiry_ms_max,
            _ if self.is_overruled => self.host_ms,
            (_, Some((previous_ms, _))) => previous_ms.min(self.belief.now_ms()),
            (_, None) => self.belief.now_ms(),
        }
    }
}

/// Checks the host's clock, and sets a [`Clock`] accordingly. Clones share their state.
#[derive(Clone, Debug)]
pub struct ClockGuard {
    clock: Clock,
    readings: Arc<Mutex<Readings>>,
    is_shared: bool,
}

fn millis(now: Nanos) -> i64 {
    (now.0 / 1_000_000) as i64
}

/// A broker's side.
impl ClockGuard {
    /// A guard that its owner checks and stores, for [`with_clock`](crate::internal::with_clock). It trusts
    /// the host's present time, but nothing expires before the first [`check`](Self::check).
    #[must_use]
    pub fn shared() -> ClockGuard {
        let host_ms = wall_ms();
        let guard = ClockGuard::new(Clock::with_reference(host_ms), 0, host_ms, SecondOpinion::ISOLATED);
        ClockGuard { is_shared: true, ..guard }
    }

    /// Continues from the [`belief`](Self::belief) that an earlier process has stored.
    pub fn recall(&self, stored: Belief) {
        assert!(self.is_shared, "a shard's guard resumes from its own file");
        let readings = &mut *lock(&self.readings);
        readings.monotonic_ms = self.clock.elapsed_ms();
        readings.host_ms = wall_ms();
        readings.belief = stored;
        readings.belief.restart(readings.host_ms);
        self.publish(readings);
    }

    /// Compares the host's clock with the trusted time, in the light of a second opinion. Expiry advances
    /// only by these calls, so make one about every second.
    #[must_use]
    pub fn check(&self, opinion: SecondOpinion) -> Option<ClockDoubt> {
        assert!(self.is_shared, "a shard's guard has its shard's monotonic clock");
        let readings = &mut *lock(&self.readings);
        readings.opinion = opinion;
        readings.advance(self.clock.elapsed_ms(), wall_ms());
        self.publish(readings);
        let doubt = readings.belief.doubt()?;
        let ahead_ms = readings.host_ms.saturating_sub(readings.belief.now_ms());
        let may_be_downtime = ahead_ms > 0 && !readings.belief.doubts_jump();
        Some(ClockDoubt { ahead_ms, may_be_downtime, has_lasted: doubt.has_lasted() })
    }

    /// What to store for the next start. A start believes a stored doubt without asking anyone, so the doubt
    /// is left out unless it is unopposed.
    #[must_use]
    pub fn belief(&self) -> Belief {
        let Readings { belief, opinion, .. } = *lock(&self.readings);
        if opinion == SecondOpinion::Unopposed { belief } else { belief.without_doubt() }
    }

    /// The clock that it sets.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.clock
    }
}

/// A shard's side.
impl ClockGuard {
    /// A guard that knows no earlier time, and trusts the host's.
    pub(crate) fn of_shard(now: Nanos, host_ms: i64) -> ClockGuard {
        ClockGuard::new(Clock::stepped(host_ms), millis(now), host_ms, SecondOpinion::Unopposed)
    }

    fn new(clock: Clock, monotonic_ms: i64, host_ms: i64, opinion: SecondOpinion) -> ClockGuard {
        let belief = Belief::new(host_ms);
        let readings =
            Readings { belief, monotonic_ms, host_ms, opinion, opening: None, is_overruled: false };
        let guard = ClockGuard { clock, readings: Arc::new(Mutex::new(readings)), is_shared: false };
        guard.publish(&lock(&guard.readings));
        guard
    }

    /// Whether its owner checks and stores it, rather than a shard.
    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared
    }

    pub(crate) fn jump(&self) -> Jump {
        let readings = lock(&self.readings);
        if readings.is_overruled { Jump::default() } else { readings.belief.jump() }
    }

    /// Continues from what the previous run has stored.
    pub(crate) fn resume(&self, stored: Belief) {
        let readings = &mut *lock(&self.readings);
        readings.belief = stored;
        readings.belief.restart(readings.host_ms);
        let previous_ms = stored.last_run_ms(readings.belief.now_ms());
        readings.opening = Some((previous_ms, readings.monotonic_ms + OPENING_MS));
        self.publish(readings);
    }

    /// Takes new readings of both clocks. `is_full` is asked only while the guard delays expiry.
    pub(crate) fn tick(&self, now: Nanos, host_ms: i64, is_full: impl FnOnce() -> bool) {
        assert!(!self.is_shared, "a shared guard has its own monotonic clock");
        let readings = &mut *lock(&self.readings);
        readings.advance(millis(now), host_ms);
        readings.is_overruled = (readings.belief.delays_expiry() || readings.opening.is_some()) && is_full();
        self.publish(readings);
    }

    fn publish(&self, readings: &Readings) {
        let trusted_ms = readings.belief.now_ms();
        let reference_ms = if readings.is_overruled { readings.host_ms.max(trusted_ms) } else { trusted_ms };
        // With a confirmed time, a host's clock that stays ahead does not date what arrives.
        let is_confirmed = matches!(
            readings.opinion,
            SecondOpinion::Contradicted { .. } | SecondOpinion::Peers { agreed_ms: Some(_), .. }
        );
        // The limit alone decides on expiry, so other threads may read between these steps.
        self.clock.limit_expiry(readings.expiry_ms_max());
        self.clock.set_reference(reference_ms);
        self.clock.set_confirmed(is_confirmed);
    }
}

/// Compares by identity.
impl PartialEq for ClockGuard {
    fn eq(&self, other: &ClockGuard) -> bool {
        Arc::ptr_eq(&self.readings, &other.readings)
    }
}

impl Eq for ClockGuard {}

#[cfg(test)]
mod tests {
    use super::SecondOpinion::{Awaited, Contradicted, Peers, Unopposed};
    use super::*;

    const MINUTE: i64 = 60_000;

    /// The minutes by which data expires after each check. The host's clock jumps from minute 1000 to 5000,
    /// and the checks follow a quarter of an hour apart.
    fn expiry<const N: usize>(opinions: [SecondOpinion; N]) -> [i64; N] {
        let guard = ClockGuard::of_shard(Nanos(0), 1000 * MINUTE);
        let mut elapsed_ms = 0;
        opinions.map(|opinion| {
            let host_ms = 5000 * MINUTE + elapsed_ms;
            lock(&guard.readings).opinion = opinion;
            guard.tick(Nanos(elapsed_ms as u64 * 1_000_000), host_ms, || false);
            elapsed_ms += 15 * MINUTE;
            guard.clock().expiry_at(host_ms) / MINUTE
        })
    }

    #[test]
    fn a_jump_is_trusted_once_it_has_lasted_and_the_store_agrees() {
        assert_eq!(expiry([Unopposed; 3]), [1000, 1015, 5030]);
        assert_eq!(expiry([Awaited, Awaited, Awaited, Unopposed]), [1000, 1015, 1030, 5045]);
    }

    #[test]
    fn a_contradicted_jump_has_to_last_again() {
        let (told, refused) =
            (Contradicted { store_ms: Some(2000 * MINUTE) }, Contradicted { store_ms: None });
        assert_eq!(expiry([told, refused, refused, Unopposed, Unopposed]), [2000, 2015, 2030, 2045, 5060]);
    }

    #[test]
    fn peers_confirm_a_jump_at_once_and_an_isolated_node_expires_nothing() {
        let agreed = Peers { agreed_ms: Some(5000 * MINUTE), expiry_ms_max: 4999 * MINUTE };
        assert_eq!(expiry([agreed]), [4999]);
        let isolated = SecondOpinion::ISOLATED;
        assert_eq!(expiry([isolated, isolated, isolated, Unopposed]), [0, 0, 0, 1045]);
    }

    #[test]
    fn a_shared_guard_expires_nothing_before_its_first_check() {
        let guard = ClockGuard::shared();
        guard.recall(Belief::new(1000 * MINUTE));
        assert_eq!(guard.clock().expiry_ms(), 0);
        assert!(guard.check(Unopposed).is_some_and(|it| it.may_be_downtime && !it.has_lasted));
        assert!((1000 * MINUTE..2000 * MINUTE).contains(&guard.clock().expiry_ms()));
    }
}
