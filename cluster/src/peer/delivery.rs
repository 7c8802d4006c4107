//! Judges a connection for frames by the receipts of its peer. It reads no clock, and counts ticks.
//!
//! The connection takes a *step* when the peer has received all that was outstanding at the step before, or
//! a fixed number of bytes. A new connection's first step is its probe, so one that loses only large packets
//! never takes any. A wait counts against the connection only if the peer responds to heartbeats meanwhile:
//! a peer that is busy or gone is judged by those.

/// Judgements are never hastier than with this failure timeout, because receipts are not sent at once.
pub(crate) const TIMEOUT_TICKS_MIN: u32 = 20;
/// So many heartbeats show that a peer runs while something else fails.
pub(crate) const RESPONSES_MIN: u32 = 2;
/// Failed connections take a while to close, so they are replaced at most this many timeouts apart.
const BACKOFF_TIMEOUTS_MAX: u32 = 4;

const STRIKES_PER_TICK: u32 = 6;

/// What is wrong with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It has taken no step within the failure timeout.
    Stalled,
    /// Its steps have been overdue for more than a seventh of the time.
    Slow,
}

#[derive(Debug, Default)]
pub(super) struct Delivery {
    step_bytes: u64,
    sent_bytes: u64,
    received_bytes: u64,
    /// The received bytes that complete the next step. None if nothing is awaited.
    goal_bytes: Option<u64>,
    /// Whether the sender is occupied with a frame, and reads no receipts.
    pub is_encoding: bool,
    /// Since the last step, with the heartbeats that had a response in that time.
    waited_ticks: u32,
    responses: u32,
    /// Since the last receipt or reset.
    silent_ticks: u32,
    /// Rises with each overdue tick, and falls by one with any other.
    strikes: u32,
}

impl Delivery {
    pub(super) fn new(step_bytes: u64) -> Delivery {
        Delivery { step_bytes, goal_bytes: Some(u64::MAX), ..Delivery::default() }
    }

    /// The wait goes on until a new connection has taken a step.
    pub(super) fn closed(&mut self) {
        (self.sent_bytes, self.received_bytes, self.goal_bytes) = (0, 0, Some(u64::MAX));
    }

    pub(super) fn opened(&mut self, has_receipts: bool) {
        (self.goal_bytes, self.silent_ticks) = (None, 0);
        if !has_receipts {
            self.forgive();
        }
    }

    /// Call it only on a connection that has receipts.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes as u64;
        self.goal_bytes = self.goal_bytes.or(self.next_goal());
    }

    fn next_goal(&self) -> Option<u64> {
        let goal = self.sent_bytes.min(self.received_bytes.saturating_add(self.step_bytes));
        (goal > self.received_bytes).then_some(goal)
    }

    /// A peer that `is_busy` has stopped reading, which is no fault of the connection.
    pub(super) fn received(&mut self, bytes: u64, is_busy: bool) {
        (self.received_bytes, self.silent_ticks) = (bytes, 0);
        if is_busy || self.goal_bytes <= Some(bytes) {
            (self.goal_bytes, self.waited_ticks, self.responses) = (self.next_goal(), 0, 0);
        }
    }

    /// Forgets the past, which was that of a peer that is down.
    pub(super) fn forgive(&mut self) {
        (self.waited_ticks, self.responses, self.silent_ticks, self.strikes) = (0, 0, 0, 0);
    }

    /// Whether it has waited for longer than receipts take. A probe would then only add to its backlog.
    pub(super) fn is_waiting(&self) -> bool {
        self.waited_ticks > 2
    }

    /// Whether it has a third of the strikes that make it slow.
    pub(super) fn is_strained(&self, timeout_ticks: u32) -> bool {
        3 * self.strikes >= STRIKES_PER_TICK * timeout_ticks.max(TIMEOUT_TICKS_MIN)
    }

    /// Returns what is wrong, and whether the connection should be replaced.
    pub(super) fn tick(&mut self, timeout_ticks: u32, has_responded: bool) -> (Option<Fault>, bool) {
        let timeout = timeout_ticks.max(TIMEOUT_TICKS_MIN);
        if self.goal_bytes.is_some() && !self.is_encoding {
            self.waited_ticks = self.waited_ticks.saturating_add(1);
            self.silent_ticks = self.silent_ticks.saturating_add(1);
            // A narrow link delays heartbeats too, so one is enough while strikes remain. An early response
            // may have been sent before the peer paused.
            let weight = if self.strikes > 0 && self.is_waiting() { RESPONSES_MIN } else { 1 };
            self.responses = self.responses.saturating_add(weight * u32::from(has_responded));
        }
        let is_overdue = self.waited_ticks > timeout / 4 && self.responses >= RESPONSES_MIN;
        // One stall that a new connection ends stays below this.
        let slow_strikes = STRIKES_PER_TICK * timeout;
        self.strikes = match is_overdue {
            true => (self.strikes + STRIKES_PER_TICK).min(slow_strikes + timeout),
            false => self.strikes.saturating_sub(1),
        };
        let patience = (self.waited_ticks / 2).clamp(timeout, BACKOFF_TIMEOUTS_MAX * timeout);
        let must_reset = is_overdue && self.silent_ticks >= patience;
        if must_reset {
            self.silent_ticks = 0;
        }
        let stalled = (is_overdue && self.waited_ticks >= timeout).then_some(Fault::Stalled);
        (stalled.or((self.strikes >= slow_strikes).then_some(Fault::Slow)), must_reset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a connection with a backlog for 100 ticks. `receipt` gives the bytes that arrive in each tick.
    /// Returns the first fault with its tick, and the ticks of the resets.
    fn run(has_responded: bool, receipt: impl Fn(u32) -> (u64, bool)) -> (Option<(Fault, u32)>, Vec<u32>) {
        let (mut delivery, mut first, mut resets) = (Delivery::new(100), None, Vec::new());
        delivery.opened(true);
        delivery.sent(1 << 20);
        for tick in 1..=100 {
            let (fault, must_reset) = delivery.tick(20, has_responded);
            first = first.or(fault.map(|it| (it, tick)));
            resets.extend(must_reset.then_some(tick));
            let (bytes, is_busy) = receipt(tick);
            if bytes > 0 || is_busy {
                delivery.received(delivery.received_bytes + bytes, is_busy);
            }
        }
        (first, resets)
    }

    #[test]
    fn only_a_silent_connection_is_replaced_and_ever_more_rarely() {
        assert_eq!(run(true, |_| (0, false)), (Some((Fault::Stalled, 20)), vec![20, 40, 79]));
        assert_eq!(run(true, |_| (1, false)), (Some((Fault::Stalled, 20)), vec![]));
    }

    #[test]
    fn a_connection_is_slow_if_its_steps_keep_being_overdue() {
        assert_eq!(run(true, |_| (20, false)), (None, vec![]));
        assert_eq!(run(true, |tick| (if tick < 18 { 0 } else { 100 }, false)), (None, vec![]));
        assert_eq!(run(true, |_| (7, false)), (Some((Fault::Slow, 37)), vec![]));
    }

    #[test]
    fn one_heartbeat_is_enough_only_if_it_is_late_and_strikes_remain() {
        for (strikes, response_at, fault) in [(0, 5, None), (90, 1, None), (10, 5, Some(Fault::Stalled))] {
            let mut delivery = Delivery { strikes, ..Delivery::new(100) };
            assert_eq!((1..=20).filter_map(|tick| delivery.tick(20, tick == response_at).0).last(), fault);
        }
    }

    #[test]
    fn a_peer_that_is_busy_or_gone_is_no_fault_of_the_connection() {
        assert_eq!(run(true, |_| (0, true)), (None, vec![]));
        assert_eq!(run(false, |_| (0, false)), (None, vec![]));
    }
}
