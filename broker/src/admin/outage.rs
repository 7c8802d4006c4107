//! Finds an outage of a single broker's object store in the outcomes of its requests.
//!
//! The nodes of a cluster send probes, because they compare their results. A single broker polls the store
//! for a successor anyway, and a probe would add to its bill.

use std::sync::Weak;
use std::time::Duration;

use thalweg_cluster::node::Problem;
use thalweg_remote::store::{Failure, Operation, StoreStats};
use tokio::time::{Instant, sleep};

use crate::services::Broker;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Failures over this long, with no response between them, are an outage.
const OUTAGE_AFTER: Duration = Duration::from_secs(3);
/// Without further requests, nothing shows that an outage lasts. This outlasts a timeout and a backoff.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The attempts since startup.
#[derive(Clone, Copy, Default)]
struct Attempts {
    responses: u64,
    failures: u64,
    /// The failures that were writes to which the store denied access.
    refused_writes: u64,
}

/// The writes to which the store has denied access since startup.
pub(crate) fn refused_writes(broker: &Broker) -> u64 {
    Attempts::of(broker).refused_writes
}

impl Attempts {
    fn of(broker: &Broker) -> Attempts {
        let mut attempts = Attempts::default();
        broker.history.iter().for_each(|tiering| attempts.add(&tiering.remote_stats().store));
        for mode in broker.modes.iter().flat_map(|modes| modes.storage.stats()) {
            attempts.add(&mode.wal_requests);
            mode.tier_requests.iter().for_each(|(requests, _)| attempts.add(requests));
        }
        attempts
    }

    fn add(&mut self, stats: &StoreStats) {
        for (operation, stats) in &stats.operations {
            self.responses += stats.latency_us.len();
            for (failure, count) in &stats.failures {
                match failure {
                    // These concern one object.
                    Failure::NotFound | Failure::Short | Failure::Damaged | Failure::Archived => {
                        self.responses += count
                    }
                    _ => self.failures += count,
                }
            }
            if matches!(operation, Operation::Create | Operation::Multipart) {
                self.refused_writes += stats.failures.get(&Failure::Refused).unwrap_or(&0);
            }
        }
    }
}

#[derive(Default)]
struct Detector {
    before: Attempts,
    /// The first and the last sample with failures since the last response.
    failing: Option<(Instant, Instant)>,
}

impl Detector {
    /// Returns how long the outage has lasted, if there is one.
    fn sample(&mut self, attempts: Attempts, now: Instant) -> Option<Duration> {
        let before = std::mem::replace(&mut self.before, attempts);
        self.failing = if attempts.responses > before.responses {
            None
        } else if attempts.failures > before.failures {
            Some((self.failing.map_or(now, |(first, _)| first), now))
        } else {
            self.failing.filter(|(_, last)| now - *last < FORGET_AFTER)
        };
        self.failing.filter(|(first, last)| *last - *first >= OUTAGE_AFTER).map(|(first, _)| now - first)
    }
}

/// Keeps the problem `store` up to date. It never ends: the admin port takes the first task that does for its
/// server.
pub(super) async fn watch(broker: Weak<Broker>) {
    let mut detector = Detector::default();
    loop {
        sleep(SAMPLE_EVERY).await;
        let Some(broker) = broker.upgrade() else { continue };
        let reason = detector.sample(Attempts::of(&broker), Instant::now()).map(|lasted| {
            format!("cannot reach the object store: every request has failed for {} s", lasted.as_secs())
        });
        broker.monitor.set(Problem::Store, reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample has its second, the responses and failures so far, and the expected length of the outage.
    #[track_caller]
    fn check(samples: &[(u64, u64, u64, Option<u64>)]) {
        let (mut detector, start) = (Detector::default(), Instant::now());
        for &(second, responses, failures, want) in samples {
            let attempts = Attempts { responses, failures, refused_writes: 0 };
            let found = detector.sample(attempts, start + Duration::from_secs(second));
            assert_eq!(found.map(|it| it.as_secs()), want, "at second {second}");
        }
    }

    #[test]
    fn an_outage_lasts_through_backoffs_until_the_store_responds() {
        check(&[(0, 9, 0, None), (1, 9, 2, None), (4, 9, 5, Some(3)), (8, 9, 5, Some(7)), (9, 10, 6, None)]);
    }

    #[test]
    fn a_single_failure_or_a_store_that_throttles_some_requests_is_no_outage() {
        check(&[(0, 0, 1, None), (10, 0, 1, None)]);
        check(&[(0, 1, 5, None), (3, 2, 10, None), (6, 3, 15, None)]);
    }

    #[test]
    fn an_outage_is_forgotten_when_nothing_is_requested_any_more() {
        check(&[(0, 0, 1, None), (3, 0, 2, Some(3)), (62, 0, 2, Some(62)), (63, 0, 2, None)]);
    }
}
