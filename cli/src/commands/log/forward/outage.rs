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
    /// When the present series of failures that need an operator began.
    refused_since: Option<Instant>,
    pub warnings: u32,
}

/// Whether an error needs an operator if it lasts. A renewal or a starting broker may cause it briefly.
fn needs_operator(error: &ClientError) -> bool {
    error.is_authentication() || error.code() == Some(ResponseError::UnknownTopicOrPartition)
}

impl Outage {
    pub(super) fn new() -> Outage {
        Outage { since: Instant::now(), refused_since: None, warnings: 0 }
    }

    /// Records a failure, and returns the time limit that the outage has exceeded, if any. The limit is
    /// `timeout` for failures that need an operator, and `retry_for` for all.
    pub(super) fn passed_limit(
        &mut self,
        cause: Option<&ClientError>,
        retry_for: Duration,
        timeout: Duration,
    ) -> Option<Duration> {
        match cause {
            Some(error) if needs_operator(error) => _ = self.refused_since.get_or_insert_with(Instant::now),
            // A broker may also refuse a certificate by closing the connection.
            Some(ClientError::Closed { .. } | ClientError::Tls { .. }) => {}
            _ => self.refused_since = None,
        }
        let is_refused = cause.is_some_and(needs_operator)
            && self.refused_since.is_some_and(|since| since.elapsed() > timeout);
        is_refused.then_some(timeout).or((self.since.elapsed() >= retry_for).then_some(retry_for))
    }

    /// Returns true, and counts a warning, if the next one is due.
    pub(super) fn take_warning(&mut self) -> bool {
        let is_due = self.since.elapsed() >= BACKOFF.1 + WARN_EVERY * self.warnings;
        self.warnings += u32::from(is_due);
        is_due
    }

    pub(super) fn backoff(&self) -> Duration {
        (self.since.elapsed() / 4).clamp(BACKOFF.0, BACKOFF.1)
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    #[test]
    fn brief_refusals_before_and_after_a_long_outage_do_not_add_up() {
        let (timeout, code) = (Duration::from_secs(600), ResponseError::UnknownTopicOrPartition);
        let unknown = ClientError::Refused { what: String::new(), code, message: None };
        let down = ClientError::Connect { address: String::new(), source: ErrorKind::TimedOut.into() };
        let mut outage = Outage { refused_since: Some(Instant::now() - 2 * timeout), ..Outage::new() };
        let limits =
            [&unknown, &down, &unknown].map(|it| outage.passed_limit(Some(it), Duration::MAX, timeout));
        assert_eq!(limits, [Some(timeout), None, None]);
    }
}
