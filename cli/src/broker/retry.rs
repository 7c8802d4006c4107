//! Repeats a query while a leader or a coordinator moves.

use std::time::{Duration, Instant};

use thalweg_broker::client::{ClientError, is_transient};

/// Longer than a move takes. A partition that stays without a leader is reported after this time.
pub(super) const RETRY_FOR: Duration = Duration::from_secs(5);
pub(super) const PAUSE: Duration = Duration::from_millis(100);

/// `query` must change nothing, and must look up the leaders itself.
pub(crate) async fn retry_moves<T>(mut query: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let (deadline, mut earlier) = (Instant::now() + RETRY_FOR, None);
    loop {
        match query().await {
            Err(error) if is_first_connection_lost(&error) => return Err(earlier.unwrap_or(error)),
            Err(error) if error.downcast_ref().is_some_and(is_transient) && Instant::now() < deadline => {
                earlier = Some(error);
                tokio::time::sleep(PAUSE).await;
            }
            done => return done,
        }
    }
}

/// That connection is not opened again, and the error before this one says what ended it.
fn is_first_connection_lost(error: &anyhow::Error) -> bool {
    let Some(ClientError::Closed { source, .. }) = error.downcast_ref() else { return false };
    source.kind() == std::io::ErrorKind::NotConnected
}

#[cfg(test)]
mod tests {
    use kafka_protocol::error::ResponseError;

    use super::*;
    use crate::broker::Checked;

    /// How many of these responses a query gets, and whether it succeeds.
    async fn outcome(errors: &[ResponseError]) -> (usize, bool) {
        let mut calls = 0;
        let done = retry_moves(async || {
            calls += 1;
            let code = errors.get(calls - 1).map_or(0, ResponseError::code);
            Ok(Checked(code, None).or_say(String::new)?)
        })
        .await;
        (calls, done.is_ok())
    }

    #[tokio::test]
    async fn only_a_move_is_retried_and_not_for_ever() {
        use ResponseError::{NotCoordinator, NotLeaderOrFollower, TopicAuthorizationFailed};
        assert_eq!(outcome(&[NotLeaderOrFollower, NotCoordinator]).await, (3, true));
        assert_eq!(outcome(&[TopicAuthorizationFailed]).await, (1, false));
        assert!(!outcome(&[NotLeaderOrFollower; 1000]).await.1);
    }
}
