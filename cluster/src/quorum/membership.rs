//! Brings Raft's own membership in line with the member list, one step at a time.

use std::collections::BTreeMap;

use thalweg_raft::openraft::upstream::{BasicNode, ChangeMembers, Membership};

use crate::image::NodeId;
use crate::messages::Command;
use crate::quorum::state::QuorumState;
use crate::quorum::voters::Step;
use crate::quorum::{Quorum, node_of, raft_id};

/// `directories` has those of the members that respond.
fn next_change(
    membership: &Membership<u64, BasicNode>,
    state: &QuorumState,
    directories: &BTreeMap<NodeId, u128>,
    leader: NodeId,
) -> Option<ChangeMembers<u64, BasicNode>> {
    if membership.get_joint_config().len() > 1 {
        // An earlier leader began a change, which any change of the voters completes.
        return Some(ChangeMembers::AddVoterIds([].into()));
    }
    let is_voter = |id: u64| membership.voter_ids().any(|voter| voter == id);
    let is_gone = |id: &u64| {
        let node = node_of(*id);
        !state.members.contains_key(&node)
            || directories.get(&node).is_some_and(|it| raft_id(node, *it) != *id)
    };
    if let Some(id) = membership.nodes().map(|(id, _)| *id).find(is_gone) {
        let remove = if is_voter(id) { ChangeMembers::RemoveVoters } else { ChangeMembers::RemoveNodes };
        return Some(remove([id].into()));
    }
    let learner = directories.iter().find_map(|(node, directory)| {
        let (id, wanted) = (raft_id(*node, *directory), BasicNode::new(&state.members.get(node)?.raft));
        match membership.get_node(&id) {
            None => Some(ChangeMembers::AddNodes([(id, wanted)].into())),
            Some(known) if *known != wanted => Some(ChangeMembers::SetNodes([(id, wanted)].into())),
            Some(_) => None,
        }
    });
    learner.or_else(|| {
        // Any majority of the voters must include a node that can become the controller.
        let fit = directories.keys().copied().filter(|node| state.is_in_sync(*node, directories[node]));
        let voters = membership.voter_ids().map(node_of).collect();
        Some(match state.next_step(&voters, &fit.collect(), Some(leader))? {
            Step::Promote(node) => ChangeMembers::AddVoterIds([raft_id(node, directories[&node])].into()),
            Step::Demote(node) => ChangeMembers::ReplaceAllVoters(
                membership.voter_ids().filter(|id| node_of(*id) != node).collect(),
            ),
        })
    })
}

impl Quorum {
    /// Whether the quorum needs this node's vote, and does not count it yet.
    pub(crate) fn awaits_promotion(&self) -> bool {
        let (own, stored) = (*self.raft.node_id(), self.metrics(|now| now.membership_config.clone()));
        let (state, node, voters) = (self.state(), node_of(own), self.voters());
        if voters.contains(&node) {
            return !stored.membership().get_joint_config().iter().all(|ids| ids.contains(&own));
        }
        let in_sync = state.metadata().into_iter().flat_map(|it| it.isr.iter().copied());
        let fit = in_sync.filter(|id| state.image.is_alive(*id) && (*id == node || voters.contains(id)));
        state.next_step(&voters, &fit.collect(), self.leader()) == Some(Step::Promote(node))
    }

    /// Takes the next step, on the leader. It waits for ever if the quorum is lost.
    pub(crate) async fn adjust_membership(&self, directories: &BTreeMap<NodeId, u128>) {
        let (state, stored) = (self.state(), self.metrics(|now| now.membership_config.clone()));
        // A new leader's state may be behind its log.
        let is_current = self.metrics(|now| now.last_applied.map(|id| id.index) == now.last_log_index);
        if !is_current || state.metadata().is_none() || *state != *self.state() {
            return;
        }
        let own = node_of(*self.raft.node_id());
        if !state.members.contains_key(&own) {
            return self.hand_over(|node| directories.contains_key(&node)).await;
        }
        if let Some(change) = next_change(stored.membership(), &state, directories, own) {
            tracing::info!(%change, "changing the Raft membership");
            let stays_learner = matches!(change, ChangeMembers::ReplaceAllVoters(_));
            if let Err(error) = self.raft.change_membership(change, stays_learner).await {
                tracing::debug!(%error, "could not change the Raft membership; retrying");
            }
        } else if let Some(node) = state.leaving.keys().next() {
            let _ = self.write(&Command::Retire(*node)).await;
        }
    }
}
