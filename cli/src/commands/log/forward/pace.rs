//! The size of a transaction. It begins small, so that the first commit comes soon on any link, and grows
//! while transactions are quick.

use std::time::Duration;

/// The first size and the largest. A transaction has at least one record.
const BYTES: (u32, u32) = (4 << 10, 4 << 20);
/// The time to send a transaction's records, and the most for all of it. The broker aborts after 60 s.
const TIME: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(20));

pub(super) struct Pace {
    pub bytes: u32,
    /// How long a transaction should take.
    time: Duration,
}

impl Pace {
    pub(super) fn new() -> Pace {
        Pace { bytes: BYTES.0, time: TIME.0 }
    }

    /// Whether a transaction of this size and age takes another record.
    pub(super) fn has_room(&self, bytes: usize, age: Duration) -> bool {
        bytes == 0 || bytes < self.bytes as usize && age < self.time
    }

    /// Sets the next size after a commit. It grows only with a backlog: otherwise the size was not the limit.
    pub(super) fn adapt(&mut self, bytes: usize, took: Duration, has_backlog: bool) {
        if self.bytes == BYTES.0 {
            // The smallest transaction measures the round trips, which fewer records would not shorten.
            self.time = (TIME.0 + took * 3 / 2).min(TIME.1);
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
                let mut pace = Pace::new();
                let seconds = forward(&mut pace, round_trip, rate);
                assert!(seconds[0] < 10.0 && seconds.iter().all(|took| *took < 15.0), "{seconds:?}");
                assert!(pace.bytes == BYTES.1 || f64::from(pace.bytes) > rate, "{round_trip:?}, {rate}");
            }
        }
    }

    #[test]
    fn a_link_that_slows_down_ends_the_transaction_and_shrinks_the_next() {
        let mut pace = Pace::new();
        forward(&mut pace, Duration::ZERO, 1e9);
        assert!(pace.has_room(1 << 20, TIME.0 / 2) && !pace.has_room(1 << 20, TIME.0 * 2));
        assert!(pace.has_room(0, TIME.1));
        assert!(forward(&mut pace, Duration::ZERO, 1e5)[1] < 3.0);
    }

    #[test]
    fn the_size_recovers_after_the_round_trips_have_become_long() {
        let mut pace = Pace::new();
        for round_trip in [0, 700, 700].map(Duration::from_millis) {
            forward(&mut pace, round_trip, 1e9);
        }
        assert_eq!(pace.bytes, BYTES.1);
    }

    #[test]
    fn a_trickle_says_nothing_about_the_link() {
        let mut pace = Pace::new();
        pace.adapt(100, Duration::ZERO, false);
        assert_eq!(pace.bytes, BYTES.0);
    }
}
