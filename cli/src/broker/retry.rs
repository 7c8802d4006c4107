//! Repeats a query while a leader or a coordinator moves.

use std::time::{Duration, Instant};

use kafka_protocol::error::ResponseError;
use thalweg_broker::client::ClientError;

/// Longer than a move takes. A partition that stays without a leader is reported after this time.
const RETRY_FOR: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);

/// `query` must change nothing, and must look up the leaders itself.
pub(crate) async fn retry_moves<T>(mut query: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        match query().await {
            Err(error) if is_move(&error) && Instant::now() < deadline => tokio::time::sleep(PAUSE).await,
            done => return done,
        }
    }
}

fn is_move(error: &anyhow::Error) -> bool {
    let Some(ClientError::Refused { code, .. }) = error.downcast_ref() else { return false };
    matches!(
        code,
        ResponseError::NotLeaderOrFollower
            | ResponseError::LeaderNotAvailable
            | ResponseError::OffsetNotAvailable
            | ResponseError::NotCoordinator
            | ResponseError::CoordinatorLoadInProgress
    )
}

#[cfg(test)]
mod tests {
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
