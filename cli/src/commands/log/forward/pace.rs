//! The size of a transaction. It begins small, so that the first commit comes soon on any link, and grows
//! while transactions are quick.

use std::time::Duration;

/// The first size and the largest. A transaction has at least one record.
const BYTES: (u32, u32) = (4 << 10, 4 << 20);
/// The time to send a transaction's records.
const TIME: Duration = Duration::from_secs(2);

pub(super) struct Pace {
    pub bytes: u32,
    /// How long a transaction should take.
    time: Duration,
    time_max: Duration,
}

impl Pace {
    /// The broker aborts a transaction after `timeout`.
    pub(super) fn new(timeout: Duration) -> Pace {
        let time_max = timeout / 3;
        Pace { bytes: BYTES.0, time: TIME.min(time_max), time_max }
    }

    /// Whether a transaction of this size and age takes another record.
    pub(super) fn has_room(&self, bytes: usize, age: Duration) -> bool {
        bytes == 0 || bytes < self.bytes as usize && age < self.time
    }

    /// Sets the next size after a commit. It grows only with a backlog: otherwise the size was not the limit.
    pub(super) fn adapt(&mut self, bytes: usize, took: Duration, has_backlog: bool) {
        if self.bytes == BYTES.0 {
            // The smallest transaction measures the round trips, which fewer records would not shorten.
            self.time = (TIME + took * 3 / 2).min(self.time_max);
        }
        let factor = self.time.div_duration_f64(took);
        if factor < 1.0 {
            self.bytes = (bytes as f64 * factor) as u32;
        } else if has_backlog {
            self.bytes = (f64::from(self.bytes) * factor.min(2.0)) as u32;
        }
        self.bytes = self.bytes.clamp(BYTES.0, BYTES.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Forwards a backlog in 20 transactions. Returns the seconds that each took.
    fn forward(pace: &mut Pace, round_trip: Duration, bytes_per_second: f64) -> [f64; 20] {
        std::array::from_fn(|_| {
            let took = 6 * round_trip + Duration::from_secs_f64(f64::from(pace.bytes) / bytes_per_second);
            pace.adapt(pace.bytes as usize, took, true);
            took.as_secs_f64()
        })
    }

    #[test]
    fn transactions_are_short_on_any_link_and_still_use_it() {
        for round_trip in [0, 50, 700].map(Duration::from_millis) {
            for rate in [1e3, 1e5, 1e9] {
                let mut pace = Pace::new(TIMEOUT);
                let seconds = forward(&mut pace, round_trip, rate);
                assert!(seconds[0] < 10.0 && seconds.iter().all(|took| *took < 15.0), "{seconds:?}");
                assert!(pace.bytes == BYTES.1 || f64::from(pace.bytes) > rate, "{round_trip:?}, {rate}");
            }
        }
    }

    #[test]
    fn a_link_that_slows_down_ends_the_transaction_and_shrinks_the_next() {
        let mut pace = Pace::new(TIMEOUT);
        forward(&mut pace, Duration::ZERO, 1e9);
        assert!(pace.has_room(1 << 20, TIME / 2) && !pace.has_room(1 << 20, TIME * 2));
        assert!(pace.has_room(0, TIMEOUT));
        assert!(forward(&mut pace, Duration::ZERO, 1e5)[1] < 3.0);
    }

    #[test]
    fn the_size_recovers_after_the_round_trips_have_become_long() {
        let mut pace = Pace::new(TIMEOUT);
        for round_trip in [0, 700, 700].map(Duration::from_millis) {
            forward(&mut pace, round_trip, 1e9);
        }
        assert_eq!(pace.bytes, BYTES.1);
    }

    #[test]
    fn transactions_end_well_before_a_short_timeout() {
        let seconds = forward(&mut Pace::new(Duration::from_secs(1)), Duration::from_millis(10), 1e5);
        assert!(seconds.iter().all(|took| *took < 0.5), "{seconds:?}");
    }

    #[test]
    fn a_trickle_says_nothing_about_the_link() {
        let mut pace = Pace::new(TIMEOUT);
        pace.adapt(100, Duration::ZERO, false);
        assert_eq!(pace.bytes, BYTES.0);
    }
}
