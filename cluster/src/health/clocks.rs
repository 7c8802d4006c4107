//! Decides which time a broker believes, and sets its [`Clock`].
//!
//! Among peers, data expires only by a time that most of the running nodes have *reported*. No clock of this
//! host can move that, not even between two heartbeats. A node that the others outvote stores their time and
//! expires nothing.
//!
//! A broker without peers has only its monotonic clock to compare with. It
//! believes a jump once that has lasted, and its object store, if it has one, has told a time that fits.

use std::time::Duration;

use thalweg::detail::Clock;
use tokio::time::Instant;

use crate::planted::{Planted, planted};

const BELIEVE_AFTER: Duration = Duration::from_millis(Clock::BELIEVE_AFTER_MS as u64);

/// What a node's clock has shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub shown_ms: i64,
    pub at: Instant,
}

impl Reading {
    pub(super) fn of_host() -> Reading {
        Reading { shown_ms: thalweg_io::wall_ms(), at: Instant::now() }
    }

    /// What that clock should show at a later moment.
    fn advanced_to(&self, later: Instant) -> i64 {
        self.shown_ms.saturating_add((later - self.at).as_millis() as i64)
    }
}

fn agree(a_ms: i64, b_ms: i64) -> bool {
    a_ms.abs_diff(b_ms) <= Clock::TOLERANCE_MS
}

fn difference(own_ms: i64, other_ms: i64) -> String {
    let direction = if own_ms > other_ms { "ahead of" } else { "behind" };
    format!("the clock is {} s {direction}", (own_ms.abs_diff(other_ms).saturating_add(500)) / 1000)
}

#[derive(Debug, Default)]
pub(super) struct Timekeeper {
    /// The first reading since the host's clock has jumped, and whether the broker may just have been down.
    jump: Option<(Reading, bool)>,
    has_checked: bool,
    /// Whether the object store's clock shows that the jump is wrong.
    pub is_contradicted: bool,
    /// Whether the store has yet to tell its time. A wrong clock can itself make every request fail.
    pub awaits_store: bool,
}

impl Timekeeper {
    /// Compares with the running peers, some of which may have no reading yet. Returns what is wrong.
    pub(super) fn check_with(
        &mut self,
        clock: &Clock,
        own: Reading,
        peers: &[Option<Reading>],
    ) -> Option<String> {
        (self.jump, self.has_checked) = (None, true);
        let peers = if planted(Planted::OwnClockTrusted) { &[] } else { peers };
        let mut readings = Vec::from_iter([own].into_iter().chain(peers.iter().flatten().copied()));
        let (times, majority) =
            (Vec::from_iter(readings.iter().map(|it| it.advanced_to(own.at))), peers.len().div_ceil(2) + 1);
        // The own time comes first.
        let agreed = times
            .iter()
            .copied()
            .find(|time| times.iter().filter(|it| agree(**it, *time)).count() >= majority);
        readings.sort_by_key(|it| std::cmp::Reverse(it.shown_ms));
        let is_right = agreed.is_some_and(|time| agree(time, own.shown_ms));
        clock.limit_expiry(if is_right { readings[majority - 1].shown_ms } else { 0 });
        agreed.into_iter().for_each(|time| clock.set_reference(time));
        clock.set_confirmed(agreed.is_some());
        let (other_ms, whose) = match agreed {
            _ if is_right => return None,
            Some(time) => (time, "that of most nodes"),
            None => (
                times.into_iter().find(|it| !agree(*it, own.shown_ms))?,
                "another node's, and no majority agrees",
            ),
        };
        Some(format!("{} {whose}; nothing expires on this node", difference(own.shown_ms, other_ms)))
    }

    /// Compares with the clock's reference. Returns what is wrong.
    pub(super) fn check_alone(&mut self, clock: &Clock, own: Reading) -> Option<String> {
        let (reference_ms, is_first) =
            (clock.reference_ms(), !std::mem::replace(&mut self.has_checked, true));
        // Otherwise a clock that stays ahead would date new records, and hold their retention back.
        clock.set_confirmed(self.is_contradicted);
        clock.limit_expiry(i64::MAX);
        let earlier = self.jump.take().filter(|(first, _)| agree(first.advanced_to(own.at), own.shown_ms));
        let (first, was_down) = earlier.unwrap_or((own, is_first && own.shown_ms > reference_ms));
        if self.is_contradicted && !agree(own.shown_ms, reference_ms) {
            let difference = difference(own.shown_ms, reference_ms);
            return Some(format!(
                "{difference} the last known time, and the object store's clock does not agree"
            ));
        }
        let has_lasted = own.at - first.at >= BELIEVE_AFTER;
        if agree(own.shown_ms, reference_ms) || (has_lasted && !self.awaits_store) {
            clock.set_reference(own.shown_ms);
            return None;
        }
        self.jump = Some((first, was_down));
        let (difference, minutes) = (difference(own.shown_ms, reference_ms), BELIEVE_AFTER.as_secs() / 60);
        if has_lasted {
            return Some(format!(
                "{difference} the last known time, and the object store does not tell its own"
            ));
        }
        let reason = format!(
            "{difference} the last known time; data expires by it once that has lasted {minutes} minutes"
        );
        if was_down && is_first {
            tracing::warn!(reason, "either this broker was down for long, or its clock is wrong");
        }
        (!was_down).then_some(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    /// The days by which a node stores and expires, and whether it reports a problem.
    fn verdict(own: i64, peers: &[Option<i64>]) -> (i64, i64, bool) {
        let (clock, at) = (Clock::with_reference(100 * DAY_MS), Instant::now());
        let reading = |day| Reading { shown_ms: day * DAY_MS, at };
        let peers = Vec::from_iter(peers.iter().map(|day| day.map(reading)));
        let problem = Timekeeper::default().check_with(&clock, reading(own), &peers);
        (clock.now_at(own * DAY_MS) / DAY_MS, clock.expiry_at(own * DAY_MS) / DAY_MS, problem.is_some())
    }

    #[test]
    fn only_a_node_that_agrees_with_a_majority_expires_data() {
        assert_eq!(verdict(100, &[Some(100), Some(130)]), (100, 100, false));
        assert_eq!(verdict(130, &[Some(130), None]), (130, 130, false));
        for wrong in [70, 130] {
            assert_eq!(verdict(wrong, &[Some(100), Some(100)]), (100, 0, true));
            assert_eq!(verdict(wrong, &[None, None]), (wrong.max(100), 0, false));
            assert_eq!(verdict(wrong, &[Some(100)]), (wrong.max(100), 0, true));
            assert_eq!(verdict(100, &[Some(100), Some(wrong), Some(wrong)]), (100, 0, true));
        }
    }

    #[test]
    fn a_jump_of_both_own_clocks_between_heartbeats_expires_nothing() {
        let (clock, before) = (Clock::with_reference(0), Reading { shown_ms: DAY_MS, at: Instant::now() });
        let own = Reading { shown_ms: 2 * DAY_MS, at: before.at + Duration::from_secs(86_400) };
        Timekeeper::default().check_with(&clock, own, &[Some(before); 2]);
        assert_eq!(clock.expiry_at(own.shown_ms), DAY_MS);
    }
}
