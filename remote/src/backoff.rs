//! Exponential backoff between retries.

use std::time::Duration;

/// A delay that doubles with each failure, up to a limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub first_ms: u64,
    pub max_ms: u64,
}

impl Backoff {
    /// The delay after this many consecutive failures, counted from 1.
    pub(crate) fn delay(self, failures: u32) -> Duration {
        Duration::from_millis(self.delay_ms(failures))
    }

    /// From half of [`delay`](Self::delay) to all of it, so that clients that failed together do not retry
    /// together.
    pub(crate) fn jittered(self, failures: u32) -> Duration {
        let longest = self.delay_ms(failures);
        Duration::from_millis(fastrand::u64(longest.div_ceil(2)..=longest))
    }

    /// The limit.
    #[cfg(feature = "etcd")]
    pub(crate) fn longest(self) -> Duration {
        Duration::from_millis(self.max_ms)
    }

    fn delay_ms(self, failures: u32) -> u64 {
        self.first_ms.saturating_mul(1 << failures.saturating_sub(1).min(32)).min(self.max_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_limit() {
        let backoff = Backoff { first_ms: 10, max_ms: 70 };
        let delays = [1, 2, 3, 4, u32::MAX].map(|failures| backoff.delay(failures).as_millis());
        assert_eq!(delays, [10, 20, 40, 70, 70]);
    }
}
