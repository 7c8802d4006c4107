//! Decides between *rivals*: quorums that an operator has rebuilt on different survivors of one loss.
//!
//! Rivals refuse each other's greetings, and neither replaces the other, because each may have acknowledged
//! records. Instead, a voter stops if it finds a rival that serves and outranks its own quorum:
//!
//! 1. A quorum with several voters outranks a lone node. Otherwise the lower generation wins.
//! 2. A rank only rises, and a node reads its own after its rival's. So two rivals never both stop.
//! 3. A node believes only the responses from its members' addresses and its seeds. A restored copy on
//!    another machine therefore stops no cluster.
//!
//! So the quorum that ran first or that other nodes have joined wins, and otherwise usually that of the
//! lowest node id. Both keep serving if one has already removed the other's node, or cannot reach it at a
//! member's or seed's address. An abandoned rebuild with a lower node id stops a lone voter if it is started
//! again.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use tokio::time::sleep;

use crate::error::NodeError;
use crate::health::Liveness;
use crate::membership::announcing::ANNOUNCE_EVERY;
use crate::membership::refusal::{withdraw_after_start, withdraw_rebuild};
use crate::membership::{Membership, rebuild};
use crate::peer::discovery::{Discovered, Standing};

pub(super) fn standing(node: &Membership) -> Standing {
    let voters = node.local.quorum.voters();
    Standing {
        generation: node.local.dialer.cluster.generation,
        has_several_voters: voters.len() > 1,
        // A lone voter counts before it is ready, so that a rival that starts with it never serves.
        is_serving: voters == [node.local.id].into() || rebuild::is_serving(node),
    }
}

/// The address of a rival to which this node has to give way.
async fn find_winner(node: &Membership) -> Option<String> {
    let (local, mut members) = (&node.local, node.local.members());
    members.retain(|id, _| !matches!(node.health.liveness(*id), Liveness::Alive(..)));
    let is_rebuilt = local.dialer.cluster.generation > 0;
    if !is_rebuilt || members.is_empty() || !local.quorum.voters().contains(&local.id) {
        return None;
    }
    let addresses = members.into_values().map(|it| it.wal).chain(local.config.seed_addresses()).collect();
    let rank = |it: &Standing| (it.has_several_voters, Reverse(it.generation));
    let wins = |response: &io::Result<Discovered>| match response {
        Ok(Discovered::Member { rival: Some(it), .. }) => it.is_serving && rank(it) > rank(&standing(node)),
        _ => false,
    };
    rebuild::ask(&local.dialer.cluster, addresses, &local.dialer.transport, &local.config, wins).await
}

/// Fails if a rival wins. Call it at the first start, once the node responds, and before it opens a replica.
/// Two rivals that start together have each waited in vain for the other in [`rebuild::check_start`].
pub(crate) async fn check_start(node: &Membership) -> Result<(), NodeError> {
    let withdraw = |address| Err(withdraw_rebuild(&node.local.data_dir, &format!("at {address}")));
    find_winner(node).await.map_or(Ok(()), withdraw)
}

/// Ends the node when a rival wins.
pub(crate) async fn give_way(node: Arc<Membership>) -> Result<(), NodeError> {
    loop {
        if let Some(address) = find_winner(&node).await {
            let place = format!("at {address}, with a quorum that was rebuilt on another node");
            node.local.fail_with(|| withdraw_after_start(&node.local.data_dir, &place));
            return Ok(());
        }
        sleep(ANNOUNCE_EVERY).await;
    }
}
