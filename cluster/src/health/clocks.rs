//! Forms a broker's second opinion on its host's clock, and words what is wrong with that clock.
//!
//! Among peers, data expires only by a time that most of the running nodes have *reported*. No clock of this
//! host can move that, not even between two heartbeats. A node that the others outvote counts ages from their
//! time and expires nothing. A broker without peers asks its object store, if it has one.

use thalweg::detail::Clock;
use thalweg::internal::{ClockDoubt, SecondOpinion};
use tokio::time::Instant;

use crate::planted::{Planted, planted};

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
    pub(super) fn advanced_to(&self, later: Instant) -> i64 {
        self.shown_ms.saturating_add((later - self.at).as_millis() as i64)
    }
}

fn agree(a_ms: i64, b_ms: i64) -> bool {
    a_ms.abs_diff(b_ms) <= Clock::TOLERANCE_MS
}

fn difference(ahead_ms: i64) -> String {
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!("the clock is {} s {direction}", ahead_ms.unsigned_abs().saturating_add(500) / 1000)
}

/// The opinion of the running peers, some of which may have no reading yet, and what is wrong.
pub(super) fn poll(own: Reading, peers: &[Option<Reading>]) -> (SecondOpinion, Option<String>) {
    let peers = if planted(Planted::OwnClockTrusted) { &[] } else { peers };
    let mut readings = Vec::from_iter([own].into_iter().chain(peers.iter().flatten().copied()));
    let times = Vec::from_iter(readings.iter().map(|it| it.advanced_to(own.at)));
    let majority = peers.len().div_ceil(2) + 1;
    // The own time comes first.
    let agreed_ms =
        times.iter().copied().find(|time| times.iter().filter(|it| agree(**it, *time)).count() >= majority);
    if agreed_ms.is_some_and(|time| agree(time, own.shown_ms)) {
        readings.sort_by_key(|it| std::cmp::Reverse(it.shown_ms));
        return (SecondOpinion::Peers { agreed_ms, expiry_ms_max: readings[majority - 1].shown_ms }, None);
    }
    let whose =
        if agreed_ms.is_some() { "that of most nodes" } else { "another node's, and no majority agrees" };
    let other_ms = agreed_ms.or_else(|| times.into_iter().find(|it| !agree(*it, own.shown_ms)));
    let problem = other_ms.map(|other_ms| {
        format!("{} {whose}; nothing expires on this node", difference(own.shown_ms.saturating_sub(other_ms)))
    });
    (SecondOpinion::Peers { agreed_ms, expiry_ms_max: 0 }, problem)
}

/// Why a broker without peers does not trust its clock, and whether that makes it unhealthy.
pub(super) fn explain(doubt: ClockDoubt, opinion: SecondOpinion) -> (String, bool) {
    let difference = format!("{} the last known time", difference(doubt.ahead_ms));
    if matches!(opinion, SecondOpinion::Contradicted { .. }) {
        (format!("{difference}, and the object store's clock does not agree"), true)
    } else if doubt.has_lasted {
        (format!("{difference}, and the object store does not tell its own"), true)
    } else {
        let minutes = Clock::BELIEVE_AFTER_MS / 60_000;
        let reason = format!("{difference}; data expires by it once that has lasted {minutes} minutes");
        (reason, !doubt.may_be_downtime)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const DAY_MS: i64 = 86_400_000;

    /// The day that most nodes agree on, the last one by which data expires, and whether there is a problem.
    fn verdict(own: i64, peers: &[Option<i64>]) -> (Option<i64>, i64, bool) {
        let at = Instant::now();
        let reading = |day| Reading { shown_ms: day * DAY_MS, at };
        let peers = Vec::from_iter(peers.iter().map(|day| day.map(reading)));
        let (SecondOpinion::Peers { agreed_ms, expiry_ms_max }, problem) = poll(reading(own), &peers) else {
            panic!("the peers have an opinion");
        };
        (agreed_ms.map(|it| it / DAY_MS), expiry_ms_max / DAY_MS, problem.is_some())
    }

    #[test]
    fn only_a_node_that_agrees_with_a_majority_expires_data() {
        assert_eq!(verdict(100, &[Some(100), Some(130)]), (Some(100), 100, false));
        assert_eq!(verdict(130, &[Some(130), None]), (Some(130), 130, false));
        for wrong in [70, 130] {
            assert_eq!(verdict(wrong, &[Some(100), Some(100)]), (Some(100), 0, true));
            assert_eq!(verdict(wrong, &[None, None]), (None, 0, false));
            assert_eq!(verdict(wrong, &[Some(100)]), (None, 0, true));
            assert_eq!(verdict(100, &[Some(100), Some(wrong), Some(wrong)]), (None, 0, true));
        }
    }

    #[test]
    fn a_jump_of_both_own_clocks_between_heartbeats_expires_nothing() {
        let before = Reading { shown_ms: DAY_MS, at: Instant::now() };
        let own = Reading { shown_ms: 2 * DAY_MS, at: before.at + Duration::from_hours(24) };
        let (opinion, _) = poll(own, &[Some(before); 2]);
        assert_eq!(opinion, SecondOpinion::Peers { agreed_ms: Some(2 * DAY_MS), expiry_ms_max: DAY_MS });
    }
}
