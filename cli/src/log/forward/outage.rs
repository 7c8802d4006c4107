//! A route's consecutive failures: when to retry, to warn and to give up.

use std::time::{Duration, Instant};

use kafka_protocol::error::ResponseError;
use thalweg_broker::client::ClientError;

/// The pause before a retry is a quarter of the outage's age, within these bounds.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// How often an outage is reported.
const WARN_EVERY: Duration = Duration::from_secs(60);

pub(super) struct Outage {
    since: Instant,
    /// The time of the first failure that needs an operator.
    refused_since: Option<Instant>,
    pub warnings: u32,
}

/// Whether only a late renewal of credentials, or a broker that is just starting, makes an error pass.
fn needs_operator(error: &ClientError) -> bool {
    error.is_authentication() || error.code() == Some(ResponseError::UnknownTopicOrPartition)
}

impl Outage {
    pub(super) fn new() -> Outage {
        Outage { since: Instant::now(), refused_since: None, warnings: 0 }
    }

    /// Notes a failure. Returns the limit that it has passed, if any: `timeout` is that for a failure which
    /// needs an operator.
    pub(super) fn passed_limit(
        &mut self,
        cause: Option<&ClientError>,
        retry_for: Duration,
        timeout: Duration,
    ) -> Option<Duration> {
        let is_refused = cause.is_some_and(needs_operator)
            && self.refused_since.get_or_insert_with(Instant::now).elapsed() > timeout;
        is_refused.then_some(timeout).or((self.since.elapsed() >= retry_for).then_some(retry_for))
    }

    /// Whether it is time for the next warning, which it counts.
    pub(super) fn take_warning(&mut self) -> bool {
        let is_due = self.since.elapsed() >= BACKOFF.1 + WARN_EVERY * self.warnings;
        self.warnings += u32::from(is_due);
        is_due
    }

    pub(super) fn backoff(&self) -> Duration {
        (self.since.elapsed() / 4).clamp(BACKOFF.0, BACKOFF.1)
    }
}
