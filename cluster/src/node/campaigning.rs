//! Keeps a node that has just started from winning a Raft election with a short log.
//!
//! A voter that was restored from a disk snapshot has forgotten entries that it helped to commit. Together
//! with a voter that lags, it could elect a leader without them. So the longest log gets the first chance.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::image::{FEATURE_LEVEL_2, NodeId};
use crate::node::health::TICK;
use crate::node::messages::{Call, Reply};
use crate::node::{Node, NodeError};

/// The longest that a running majority waits for a voter that may have a longer log.
const DEFER_MAX: Duration = Duration::from_secs(10);
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the quorum has committed this start of the node.
pub(super) async fn defer_to_longest_log(node: Node) -> Result<(), NodeError> {
    let (quorum, mut majority_since) = (&node.0.quorum, None::<Instant>);
    loop {
        let (state, voters) = (quorum.state(), quorum.voters());
        let can_ask = state.feature_level() >= FEATURE_LEVEL_2
            && voters.iter().all(|id| state.members.contains_key(id));
        let is_registered = state.image.incarnation(node.id()) == Some(node.0.registration.incarnation);
        if !can_ask || is_registered || majority_since.is_some_and(|since| since.elapsed() >= DEFER_MAX) {
            quorum.allow_campaigns(true);
            return Ok(());
        }
        let answers = join_all(voters.iter().map(|id| last_entry(&node, *id))).await;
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

async fn last_entry(node: &Node, voter: NodeId) -> Option<(u64, u64)> {
    match timeout(ASK_TIMEOUT, node.call(voter, Call::LastRaftEntry)).await {
        Ok(Reply::LastRaftEntry { term, index }) => Some((term, index)),
        _ => None,
    }
}
