//! Whether the connections to a peer carry what is sent on them, although the peer responds to heartbeats.
//!
//! Receipts show that for frames. Raft opens most of its connections only at an election, so a voter tests
//! from time to time that the peer's Raft listener accepts a new one. That also shows packet loss early,
//! because TCP repeats a lost handshake only after a second. A healthy link loses one now and then, so a late
//! test only has more tests follow.
//!
//! A narrow link shows only under load, and can seem to recover, so the takeover can need 12 s. A link that
//! loses only 2% of its packets is sometimes reported. In a cluster of two, the receiver is blamed, because
//! no third node shows which end is at fault.

use crate::peer::delivery::{Fault, RESPONSES_MIN, TIMEOUT_TICKS_MIN};
use crate::peer::link::Link;

/// Frames are probed this often, and more rarely in a cluster with more nodes than that.
pub(super) const PROBE_TICKS_MIN: u32 = 5;
/// While all is well, probes are this many times rarer.
const QUIET_FACTOR: u32 = 10;
/// The Raft listener of a voter is tested once in each failure timeout, and a learner's once in so many.
const LEARNER_TIMEOUTS: u32 = 5;
/// A test takes this many round trips: TCP, TLS, the greeting and a heartbeat.
const TEST_ROUND_TRIPS: u32 = 4;
const RETEST_TICKS: u32 = 3;
/// A link loses too many packets if so many of its last eight tests are late.
const LATE_TESTS_MIN: u32 = 4;
/// A link that loses packets fails on and off. So a fault that returns within 30 s counts for 10 s more.
const RELAPSE_TICKS: u32 = 300;
const HOLD_TICKS: u32 = 100;

/// What is the same for all peers at one tick.
#[derive(Default)]
pub(super) struct Round {
    pub timeout_ticks: u32,
    pub peers: usize,
    /// Whether some node cannot reach another. To blame the right end, all must then test their links soon.
    pub is_in_doubt: bool,
    /// Whether one of this node's links is suspect.
    pub is_shaky: bool,
    /// Whether one of this node's links fails. Less evidence is then enough against the others.
    pub is_failing: bool,
}

#[derive(Default)]
pub(super) struct LinkHealth {
    /// The last fault, and the ticks since it was found.
    last: Option<(String, u32)>,
    is_relapse: bool,
    /// Whether it had a fault at the last tick, whatever the other links do.
    pub is_failing: bool,
    /// Why the Raft listener has failed its last test, and the responses to heartbeats since it began to.
    raft: Option<(String, u32)>,
    /// Since the last probe, and since a test of the Raft listener last began or ended.
    probed_ticks: u32,
    test_ticks: u32,
    /// While a test runs, the responses to heartbeats since it began.
    test_responses: Option<u32>,
    fastest_test_ticks: Option<u32>,
    /// One bit for each of the last tests, which is set if it was late. The newest is the lowest.
    late_tests: u8,
    /// The round trips of the last heartbeats.
    round_trip_ticks: [u32; 3],
}

impl LinkHealth {
    pub(super) fn heartbeat_took(&mut self, ticks: u32) {
        self.round_trip_ticks.rotate_left(1);
        self.round_trip_ticks[0] = ticks;
    }

    /// What a queue on a saturated link adds to a test. It delays every heartbeat, and packet loss only some.
    fn queue_ticks(&self) -> u32 {
        TEST_ROUND_TRIPS * self.round_trip_ticks.into_iter().min().unwrap_or(0)
    }

    /// How long a test may take on this link.
    pub(super) fn timeout_ticks(&self, failure_timeout_ticks: u32) -> u32 {
        failure_timeout_ticks.max(TIMEOUT_TICKS_MIN) + self.queue_ticks()
    }

    /// Call it at each tick while the peer is alive.
    pub(super) fn tick(&mut self, link: &Link, round: &Round, has_responded: bool) {
        for responses in self.raft.iter_mut().map(|it| &mut it.1).chain(&mut self.test_responses) {
            *responses = responses.saturating_add(has_responded.into());
        }
        self.test_ticks = self.test_ticks.saturating_add(1);
        self.late_tests |= u8::from(self.is_test_late(round));
        let late_tests = self.late_tests.count_ones();
        let lossy = (late_tests >= LATE_TESTS_MIN).then_some(Fault::Slow);
        let fault = link.check_delivery(round.timeout_ticks, has_responded).or(lossy);
        self.is_failing = fault.is_some();
        // If this node's port is the cause, its links must fail together, or the first one's peer is blamed.
        let is_weak = link.is_strained(round.timeout_ticks) || 2 * late_tests >= LATE_TESTS_MIN;
        let found = self.describe(link, fault.or((round.is_failing && is_weak).then_some(Fault::Slow)));
        self.last = match (found, self.last.take()) {
            (Some(reason), before) => {
                self.is_relapse = before.is_some_and(|(_, ticks)| self.is_relapse || ticks > 0);
                Some((reason, 0))
            }
            (None, before) => {
                before.map(|(reason, ticks)| (reason, ticks + 1)).filter(|it| it.1 < RELAPSE_TICKS)
            }
        };
        self.probed_ticks += 1;
        let factor = if round.is_in_doubt { 1 } else { QUIET_FACTOR };
        if self.probed_ticks >= factor * PROBE_TICKS_MIN.max(round.peers as u32) {
            self.probed_ticks = 0;
            link.probe();
        }
    }

    /// Whether the running test has taken half of the failure timeout too long, while heartbeats passed.
    fn is_test_late(&self, round: &Round) -> bool {
        let late_ticks = round.timeout_ticks.max(TIMEOUT_TICKS_MIN) / 2 - 1 + self.queue_ticks();
        self.test_responses >= Some(RESPONSES_MIN)
            && self.fastest_test_ticks.is_some_and(|fastest| self.test_ticks >= fastest + late_ticks)
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.last.is_some() || self.late_tests != 0
    }

    /// The peer is down, or was until now.
    pub(super) fn forgive(&mut self, link: &Link) {
        (self.last, self.raft, self.fastest_test_ticks, self.late_tests) = (None, None, None, 0);
        self.is_failing = false;
        link.forgive();
    }

    /// Whether to test the Raft listener now. If so, report the result to [`tested`](Self::tested).
    pub(super) fn start_test(&mut self, round: &Round, is_voter: bool) -> bool {
        let period = match is_voter {
            _ if self.raft.is_some() || self.is_suspect() => RETEST_TICKS,
            true if round.is_shaky => RETEST_TICKS,
            true => round.timeout_ticks,
            false => LEARNER_TIMEOUTS * round.timeout_ticks,
        };
        let is_due = self.test_responses.is_none() && self.test_ticks >= period;
        if is_due {
            (self.test_ticks, self.test_responses) = (0, Some(0));
            self.late_tests <<= 1;
        }
        is_due
    }

    pub(super) fn tested(&mut self, failure: Option<String>) {
        let responses = self.raft.take().map_or(0, |(_, responses)| responses);
        if failure.is_none() {
            self.fastest_test_ticks = self.fastest_test_ticks.into_iter().chain([self.test_ticks]).min();
        }
        self.raft = failure.map(|reason| (reason, responses));
        (self.test_ticks, self.test_responses) = (0, None);
    }

    /// Whether this node still has to test the Raft listener, as after it has ceased to vote.
    pub(super) fn must_retest(&self) -> bool {
        self.raft.is_some() || self.late_tests != 0
    }

    /// What fails, for operators.
    pub(super) fn fault(&self) -> Option<&String> {
        let (reason, ticks) = self.last.as_ref()?;
        (*ticks == 0 || (self.is_relapse && *ticks < HOLD_TICKS)).then_some(reason)
    }

    fn describe(&self, link: &Link, frames: Option<Fault>) -> Option<String> {
        let address = link.address();
        match (frames, &self.raft) {
            (Some(Fault::Stalled), _) => Some(format!(
                "heartbeats reach {address}, but records do not; check the MTU and the firewalls"
            )),
            (_, Some((reason, responses))) if *responses > RESPONSES_MIN => Some(reason.clone()),
            (Some(Fault::Slow), _) => {
                Some(format!("data reaches {address} too slowly; check the packet loss and the bandwidth"))
            }
            (None, _) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_delays_every_heartbeat_makes_no_test_late() {
        let is_late = |heartbeats: [u32; 3]| {
            let mut health = LinkHealth { fastest_test_ticks: Some(0), ..LinkHealth::default() };
            (health.test_ticks, health.test_responses) = (12, Some(RESPONSES_MIN));
            for ticks in heartbeats {
                health.heartbeat_took(ticks);
            }
            health.is_test_late(&Round { timeout_ticks: 20, ..Round::default() })
        };
        assert!(!is_late([3, 3, 3]));
        assert!(is_late([3, 0, 3]));
    }
}
