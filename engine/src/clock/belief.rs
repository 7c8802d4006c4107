//! The rule for one host: which times of its clock are trusted.
//!
//! A time that neither the monotonic clock nor a short downtime explains is in *doubt* until it has lasted,
//! and data meanwhile expires by the trusted time. A process may never run for that long, so a doubt is
//! stored, and a later start confirms or refutes it. A program that runs briefly and rarely therefore expires
//! records by the time of its previous start.
//!
//! After a restore or a recovery, the downtime counts from the time of the data.

use thalweg_io::Clock;

use crate::record::is_ahead;
use crate::wire::Fields;

const MAGIC: [u8; 8] = *b"TLWCLK\x00\x01";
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

    /// Whether the clock, which now shows `host_ms`, was seen to move when the doubt began or since.
    pub(super) fn has_jumped(&self, host_ms: i64) -> bool {
        self.is_jump || is_ahead(host_ms, self.shown_ms)
    }

    /// What the clock showed when the doubt began.
    pub(super) fn began_ms(&self) -> i64 {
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
    /// can have expired by then.
    pub(crate) fn discount(self, age_max_ms: Option<u64>, now_ms: i64) -> i64 {
        let since_ms = u64::try_from(now_ms.saturating_sub(self.trusted_ms)).ok();
        let is_recent = since_ms.zip(age_max_ms).is_some_and(|(since, age)| since <= age);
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

    /// A belief whose doubt, if it has one, began when the host's clock showed `doubted_ms`.
    pub(super) fn doubting(now_ms: i64, doubted_ms: Option<i64>) -> Belief {
        let doubt = doubted_ms.map(|shown_ms| Doubt { shown_ms, lasted_ms: 0, is_jump: false });
        Belief { doubt, ..Belief::new(now_ms) }
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.now_ms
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
        self.doubt.iter_mut().for_each(|it| it.lasted_ms = 0);
    }

    /// Takes a reading of the host's clock. A doubt that has lasted ends only if it `may_trust`.
    pub(super) fn observe(&mut self, host_ms: i64, may_trust: bool) {
        self.compare(host_ms, may_trust, true);
    }

    /// Follows the host's clock after a downtime of unknown length.
    pub(super) fn restart(&mut self, host_ms: i64) {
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
        self.compare(host_ms, true, was_behind);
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
        assert!(self.doubt.is_some() || self.now_ms == host_ms, "the host's time is trusted or in doubt");
    }

    /// Whether the next start would be misled by `stored`.
    pub(crate) fn outdates(&self, stored: &Belief) -> bool {
        let events = |it: &Belief| (it.doubt.map(|it| it.began_ms()), it.jump);
        events(self) != events(stored) || self.now_ms.abs_diff(stored.now_ms) >= STORE_EVERY_MS
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let doubt = self.doubt.map_or([0; 3], |it| [1 + i64::from(it.is_jump), it.shown_ms, it.lasted_ms]);
        let fields = [self.now_ms].into_iter().chain(doubt).chain([self.jump.trusted_ms, self.jump.by_ms]);
        let mut bytes = Vec::from_iter(MAGIC.into_iter().chain(fields.flat_map(i64::to_le_bytes)));
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Belief> {
        let mut fields = Fields::new(bytes.strip_prefix(&MAGIC)?);
        let mut next = || fields.i64("clock").ok();
        let (now_ms, kind, shown_ms, lasted_ms) = (next()?, next()?, next()?, next()?);
        let doubt = (kind != 0).then_some(Doubt { shown_ms, lasted_ms, is_jump: kind == 2 });
        let belief = Belief { now_ms, doubt, jump: Jump { trusted_ms: next()?, by_ms: next()? } };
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
            let mut belief = Belief::doubting(1000 * MINUTE, doubted.map(|it| it * MINUTE));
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

    #[test]
    fn a_belief_has_the_documented_bytes() {
        let doubt = Some(Doubt { shown_ms: 3, lasted_ms: 4, is_jump: true });
        let belief = Belief { now_ms: 1, doubt, jump: Jump { trusted_ms: 5, by_ms: 6 } };
        let mut bytes = belief.encode();
        let fields = [8, 16, 24, 32, 40, 48].map(|at| bytes[at]);
        assert_eq!((&bytes[..8], fields, bytes.len()), (&MAGIC[..], [1, 2, 3, 4, 5, 6], 60));
        assert_eq!(Belief::decode(&bytes), Some(belief));
        bytes[9] ^= 1;
        assert_eq!(Belief::decode(&bytes), None);
    }
}
