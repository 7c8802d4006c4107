//! Keeps a node that has just started from winning a Raft election with a short log.
//!
//! A voter that was restored from a disk snapshot has forgotten entries that it helped to commit. Together
//! with a voter that lags, it could elect a leader without them. So the longest log gets the first chance.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::calls::call_peer;
use crate::error::NodeError;
use crate::health::{Health, TICK};
use crate::image::NodeId;
use crate::messages::{Call, Reply};

/// The longest that a running majority waits for a voter that may have a longer log.
const DEFER_MAX: Duration = Duration::from_secs(10);
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the quorum has committed this start of the node.
pub(crate) async fn defer_to_longest_log(health: Arc<Health>) -> Result<(), NodeError> {
    let (quorum, mut majority_since) = (&health.local.quorum, None::<Instant>);
    loop {
        let (state, voters) = (quorum.state(), quorum.voters());
        let can_ask = voters.iter().all(|id| state.members.contains_key(id));
        let is_registered =
            state.image.incarnation(health.local.id) == Some(health.local.registration.incarnation);
        if !can_ask || is_registered || majority_since.is_some_and(|since| since.elapsed() >= DEFER_MAX) {
            quorum.allow_campaigns(true);
            return Ok(());
        }
        let answers = join_all(voters.iter().map(|id| last_entry(&health, *id))).await;
        let (answers, own) = (Vec::from_iter(answers.into_iter().flatten()), quorum.last_entry());
        let is_confirmed =
            answers.len() == voters.len() || answers.iter().filter(|it| **it == own).count() > 1;
        quorum.allow_campaigns(is_confirmed && answers.iter().all(|other| *other <= own));
        if 2 * answers.len() > voters.len() {
            majority_since.get_or_insert_with(Instant::now);
        }
        sleep(TICK).await;
    }
}

async fn last_entry(health: &Health, voter: NodeId) -> Option<(u64, u64)> {
    if voter == health.local.id {
        return Some(health.local.quorum.last_entry());
    }
    match timeout(ASK_TIMEOUT, call_peer(health, voter, Call::LastRaftEntry)).await {
        Ok(Reply::LastRaftEntry { term, index }) => Some((term, index)),
        _ => None,
    }
}
