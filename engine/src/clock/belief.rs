//! The rule for one host: which times of its clock are trusted.
//!
//! A time that neither the monotonic clock nor a short downtime explains is in *doubt* until it has lasted,
//! and data meanwhile expires by the trusted time. A process may never run for that long, so a doubt is
//! stored, and a later start confirms or refutes it. A program that runs briefly and rarely therefore expires
//! records by the time of its previous start.
//!
//! A jump that the process has seen is stored too, so that no restart takes it for a downtime.
//!
//! After a restore or a recovery, the downtime counts from the time of the data.

use thalweg_io::Clock;

use crate::record::is_ahead;
use crate::wire::Fields;

const MAGIC: [u8; 8] = *b"TLWCLK\x00\x01";
/// The length of the stored form up to the end of its checksum.
const CHECKED_BYTES: usize = 60;
/// While nothing else changes, the trusted time is stored this often, ms.
const STORE_EVERY_MS: u64 = 600_000;
/// A jump of less than these three days may be a suspend, ms.
const SUSPEND_MS_MAX: i64 = 3 * 86_400_000;

/// A time of the host's clock that is not trusted yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Doubt {
    /// What that clock should show now.
    shown_ms: i64,
    lasted_ms: i64,
    /// Whether the clock was seen to move, so that a downtime does not explain it.
    is_jump: bool,
}

impl Doubt {
    pub(super) fn has_lasted(&self) -> bool {
        self.lasted_ms >= Clock::BELIEVE_AFTER_MS
    }

    /// What the clock showed when the doubt began.
    fn began_ms(&self) -> i64 {
        self.shown_ms.saturating_sub(self.lasted_ms)
    }
}

/// The last jump ahead that was trusted. The clock was wrong before it or is wrong since, so the records
/// from before it are younger than they seem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Jump {
    trusted_ms: i64,
    by_ms: i64,
}

impl Jump {
    /// Takes the jump off `now_ms` while records from before it may be within the retention. No later record
    /// can have expired by then. That includes the times before it was trusted, by which an opening expires.
    pub(crate) fn discount(self, age_max_ms: Option<u64>, now_ms: i64) -> i64 {
        let is_recent = age_max_ms.is_some_and(|age| now_ms <= self.trusted_ms.saturating_add_unsigned(age));
        if is_recent { now_ms.saturating_sub(self.by_ms) } else { now_ms }
    }
}

/// All that a guard knows about the host's clock, which a program and a broker store for their next start.
/// Times are ms. Source: `docs/internals/format.md`, "The clock".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Belief {
    now_ms: i64,
    doubt: Option<Doubt>,
    jump: Jump,
    /// Whether the clock was seen to jump ahead by more than `doubt` covers. The next doubt is then a jump.
    has_pending_jump: bool,
}

impl Belief {
    /// A belief that trusts `now_ms`, and knows nothing else.
    #[must_use]
    pub fn new(now_ms: i64) -> Belief {
        Belief { now_ms, ..Belief::default() }
    }

    /// The trusted time.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// Whether the clock was seen to jump ahead to a time that is not trusted yet.
    #[must_use]
    pub fn doubts_jump(&self) -> bool {
        self.has_pending_jump || self.doubt.is_some_and(|it| it.is_jump && it.shown_ms > self.now_ms)
    }

    /// Whether it knows of a jump ahead, trusted or not.
    #[must_use]
    pub fn has_seen_jump(&self) -> bool {
        self.doubts_jump() || self.jump.by_ms > 0
    }

    /// This belief for a next start that must not confirm the doubt. That start still knows of a jump.
    #[must_use]
    pub fn without_doubt(self) -> Belief {
        Belief { doubt: None, has_pending_jump: self.doubts_jump(), ..self }
    }

    pub(super) fn doubt(&self) -> Option<Doubt> {
        self.doubt
    }

    pub(super) fn jump(&self) -> Jump {
        self.jump
    }

    pub(super) fn delays_expiry(&self) -> bool {
        self.doubt.is_some() || self.jump.by_ms > 0
    }

    /// When this stored belief's process last ran, given the time that the next start trusts.
    pub(super) fn last_run_ms(&self, next_ms: i64) -> i64 {
        let confirmed_ms = self.doubt.map(|it| it.shown_ms).filter(|it| *it <= next_ms);
        confirmed_ms.map_or(self.now_ms, |it| it.max(self.now_ms))
    }

    /// Follows the monotonic clock.
    pub(super) fn elapse(&mut self, elapsed_ms: i64) {
        self.now_ms = self.now_ms.saturating_add(elapsed_ms);
        if let Some(doubt) = &mut self.doubt {
            doubt.shown_ms = doubt.shown_ms.saturating_add(elapsed_ms);
            doubt.lasted_ms = doubt.lasted_ms.saturating_add(elapsed_ms);
        }
    }

    /// Lets other machines decide: their time is trusted, if they tell one, and a doubt has to last again.
    pub(super) fn overrule(&mut self, their_ms: Option<i64>) {
        self.now_ms = their_ms.unwrap_or(self.now_ms);
        // The trusted jump was wrong. Its discount would otherwise last until the time had caught up.
        if their_ms.is_some_and(|ms| is_ahead(self.jump.trusted_ms, ms)) {
            self.jump = Jump::default();
        }
        if let Some(doubt) = &mut self.doubt {
            doubt.lasted_ms = 0;
        }
    }

    /// Takes a reading of the host's clock. A doubt that has lasted ends only if it `may_trust`.
    pub(super) fn observe(&mut self, host_ms: i64, may_trust: bool) {
        self.compare(host_ms, may_trust, true);
    }

    /// Follows the host's clock after a downtime of unknown length.
    pub(super) fn restart(&mut self, host_ms: i64) {
        let is_jump = self.has_pending_jump || self.doubt.is_some_and(|it| it.shown_ms < self.now_ms);
        let is_downtime = |ms: i64| (0..=Clock::DOWNTIME_MS_MAX).contains(&ms);
        // While a jump stands, the host's clock is ahead by more than the downtime.
        let stopped_ms = match self.doubt {
            Some(doubt) if self.doubts_jump() && host_ms >= doubt.shown_ms => doubt.shown_ms,
            _ => self.now_ms,
        };
        let downtime_ms = host_ms.saturating_sub(stopped_ms);
        if is_downtime(downtime_ms) && !self.has_pending_jump {
            self.now_ms = self.now_ms.saturating_add(downtime_ms);
        }
        if let Some(doubt) = &mut self.doubt {
            let passed_ms = host_ms.saturating_sub(doubt.shown_ms);
            doubt.lasted_ms = doubt.lasted_ms.saturating_add(passed_ms.max(0));
            if is_downtime(passed_ms) {
                doubt.shown_ms = host_ms;
                doubt.is_jump |= self.has_pending_jump;
            }
        }
        self.compare(host_ms, true, is_jump);
    }

    fn compare(&mut self, host_ms: i64, may_trust: bool, is_jump: bool) {
        // The host's clock refutes a doubted time by going back, or by reaching or passing the trusted one.
        let trusted_ms = self.now_ms;
        let agrees_with = |ms: i64| host_ms.abs_diff(ms) <= Clock::TOLERANCE_MS;
        let stands = |it: &Doubt| {
            !is_ahead(it.shown_ms, host_ms) && (it.shown_ms > trusted_ms) == (host_ms > trusted_ms)
        };
        self.doubt = self.doubt.filter(|it| stands(it) && !agrees_with(trusted_ms));
        if let Some(doubt) = self.doubt.take_if(|it| may_trust && it.has_lasted()) {
            self.now_ms = doubt.shown_ms;
            let by_ms = self.now_ms.saturating_sub(trusted_ms).max(0);
            // A suspend must not end the discount of a larger jump.
            let is_minor = (1..self.jump.by_ms.min(SUSPEND_MS_MAX)).contains(&by_ms);
            if (doubt.is_jump || self.now_ms < trusted_ms) && !is_minor {
                self.jump = Jump { trusted_ms: self.now_ms, by_ms };
            }
        }
        if agrees_with(self.now_ms) {
            self.now_ms = host_ms;
            self.doubt = None;
        } else {
            self.doubt.get_or_insert(Doubt { shown_ms: host_ms, lasted_ms: 0, is_jump });
        }
        self.has_pending_jump = self.doubt.is_some_and(|it| is_ahead(host_ms, it.shown_ms));
        assert!(self.doubt.is_some() || self.now_ms == host_ms, "the host's time is trusted or in doubt");
    }

    /// Whether the next start would be misled by `stored`.
    pub(crate) fn outdates(&self, stored: &Belief) -> bool {
        self.has_changed_since(stored) || self.now_ms.abs_diff(stored.now_ms) >= STORE_EVERY_MS
    }

    /// Whether it differs from `stored` by more than the passing of time.
    #[must_use]
    pub fn has_changed_since(&self, stored: &Belief) -> bool {
        let events = |it: &Belief| (it.doubt.map(|it| it.began_ms()), it.jump, it.has_pending_jump);
        events(self) != events(stored)
    }

    /// Its stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let doubt = self.doubt.map_or([0; 3], |it| [1 + i64::from(it.is_jump), it.shown_ms, it.lasted_ms]);
        let fields = [self.now_ms].into_iter().chain(doubt).chain([self.jump.trusted_ms, self.jump.by_ms]);
        let mut bytes = Vec::from_iter(MAGIC.into_iter().chain(fields.flat_map(i64::to_le_bytes)));
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        // After the checksum, where release 0.3.0 ignores it.
        if self.has_pending_jump {
            bytes.push(1);
        }
        bytes
    }

    /// Reads the stored form, which zeros may follow. None if it is corrupt.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Belief> {
        let mut fields = Fields::new(bytes.strip_prefix(&MAGIC)?);
        let mut next = || fields.i64("clock").ok();
        let (now_ms, kind, shown_ms, lasted_ms) = (next()?, next()?, next()?, next()?);
        let doubt = (kind != 0).then_some(Doubt { shown_ms, lasted_ms, is_jump: kind == 2 });
        let jump = Jump { trusted_ms: next()?, by_ms: next()? };
        let belief = Belief { now_ms, doubt, jump, has_pending_jump: bytes.get(CHECKED_BYTES) == Some(&1) };
        bytes.starts_with(&belief.encode()).then_some(belief)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000;
    const DAY: i64 = 1440 * MINUTE;

    impl Belief {
        fn advance(&mut self, elapsed_ms: i64, host_ms: i64) {
            self.elapse(elapsed_ms);
            self.observe(host_ms, true);
        }
    }

    /// The trusted day after each of these brief starts of a log that was last used on day 100.
    fn trusted<const N: usize>(starts: [i64; N]) -> [i64; N] {
        let mut belief = Belief::new(100 * DAY);
        starts.map(|host_ms| {
            belief = Belief::decode(&belief.encode()).unwrap();
            belief.restart(host_ms);
            belief.now_ms / DAY
        })
    }

    #[test]
    fn one_wrong_start_is_never_trusted() {
        assert_eq!(trusted([900 * DAY, 900 * DAY + MINUTE, 101 * DAY, 102 * DAY]), [100, 100, 100, 101]);
        assert_eq!(trusted([0, 101 * DAY, 102 * DAY]), [100, 100, 101]);
    }

    #[test]
    fn a_later_start_confirms_a_downtime() {
        assert_eq!(trusted([130 * DAY, 160 * DAY, 190 * DAY]), [100, 130, 160]);
        assert_eq!(trusted([0, 10, 19, 20].map(|it| 130 * DAY + it * MINUTE)), [100, 100, 100, 130]);
        assert_eq!(trusted([50 * DAY, 50 * DAY + 20 * MINUTE]), [100, 50]);
    }

    #[test]
    fn a_start_trusts_a_time_that_is_recent_or_was_doubted_for_long_enough() {
        let trusted = |doubted: Option<i64>, host: i64| {
            let doubt = doubted.map(|it| Doubt { shown_ms: it * MINUTE, lasted_ms: 0, is_jump: false });
            let mut belief = Belief { doubt, ..Belief::new(1000 * MINUTE) };
            belief.restart(host * MINUTE);
            belief.now_ms / MINUTE
        };
        assert_eq!([999, 1060, 1061].map(|host| trusted(None, host)), [1000, 1060, 1000]);
        assert_eq!([5019, 5020, 9000].map(|host| trusted(Some(5000), host)), [1000, 5020, 5000]);
        assert_eq!([5000, 5].map(|doubted| trusted(Some(doubted), 1030)), [1030, 1030], "it was corrected");
    }

    #[test]
    fn a_clock_that_keeps_jumping_does_not_stop_the_time() {
        let mut belief = Belief::new(0);
        (1..=100).for_each(|it| belief.advance(MINUTE, it * DAY));
        assert!(belief.now_ms >= 60 * DAY, "{belief:?}");
    }

    #[test]
    fn a_jump_does_not_age_the_records_from_before_it() {
        let mut belief = Belief::new(0);
        belief.advance(0, 100 * DAY);
        belief.advance(20 * MINUTE, 100 * DAY + 20 * MINUTE);
        let expiry_ms = |days: i64| belief.jump.discount(Some(DAY as u64), belief.now_ms + days * DAY);
        assert_eq!([0, 1, 2].map(expiry_ms), [0, 1, 102].map(|days| days * DAY + 20 * MINUTE));
        let (jump, resumed_ms) = (belief.jump, belief.now_ms + 60 * MINUTE);
        belief.advance(0, resumed_ms);
        belief.advance(20 * MINUTE, resumed_ms + 20 * MINUTE);
        assert_eq!((belief.now_ms, belief.jump), (resumed_ms + 20 * MINUTE, jump), "after a suspend");
    }

    /// The latest time by which a retention of a week expires records, at starts that are so far apart.
    fn expiry_ms_max(mut belief: Belief, mut host_ms: i64, pause_ms: i64) -> i64 {
        let mut expiry_ms_max = 0;
        for _ in 0..10 {
            let stored = Belief::decode(&belief.encode()).unwrap();
            host_ms += pause_ms;
            belief = stored;
            belief.restart(host_ms);
            for now_ms in [stored.last_run_ms(belief.now_ms), belief.now_ms] {
                expiry_ms_max = expiry_ms_max.max(belief.jump.discount(Some(7 * DAY as u64), now_ms));
            }
        }
        assert!(host_ms - belief.now_ms <= pause_ms, "the jump is trusted in the end");
        expiry_ms_max
    }

    #[test]
    fn no_restart_takes_a_jump_for_a_downtime() {
        for by_ms in [30 * MINUTE, 30 * DAY] {
            for pause_ms in [5 * MINUTE, 25 * MINUTE, 120 * MINUTE] {
                // After a long downtime, the jump falls into a doubt.
                for downtime_ms in [0, DAY] {
                    let mut belief = Belief::new(100 * DAY);
                    let started_ms = 100 * DAY + downtime_ms;
                    belief.restart(started_ms);
                    belief.advance(0, started_ms + by_ms);
                    for stored in [belief, belief.without_doubt()] {
                        let expiry_ms = expiry_ms_max(stored, started_ms + by_ms, pause_ms);
                        assert!(expiry_ms <= started_ms + 10 * pause_ms, "{stored:?}, every {pause_ms} ms");
                    }
                }
            }
        }
    }

    #[test]
    fn a_jump_that_others_refute_is_not_discounted() {
        let mut belief = Belief::new(100 * DAY);
        belief.advance(0, 130 * DAY);
        belief.advance(20 * MINUTE, 130 * DAY + 20 * MINUTE);
        belief.overrule(Some(101 * DAY));
        assert_eq!(belief.jump.discount(Some(DAY as u64), belief.now_ms), 101 * DAY);
    }

    #[test]
    fn a_belief_has_the_documented_bytes() {
        let doubt = Some(Doubt { shown_ms: 3, lasted_ms: 4, is_jump: true });
        let belief =
            Belief { now_ms: 1, doubt, jump: Jump { trusted_ms: 5, by_ms: 6 }, has_pending_jump: false };
        let mut bytes = belief.encode();
        let fields = [8, 16, 24, 32, 40, 48].map(|at| bytes[at]);
        assert_eq!((&bytes[..8], fields, bytes.len()), (&MAGIC[..], [1, 2, 3, 4, 5, 6], 60));
        assert_eq!(Belief::decode(&bytes), Some(belief));
        let pending = Belief { has_pending_jump: true, ..belief };
        assert_eq!(pending.encode(), [&bytes[..], &[1]].concat());
        assert_eq!(Belief::decode(&pending.encode()), Some(pending));
        bytes[9] ^= 1;
        assert_eq!(Belief::decode(&bytes), None);
    }
}
