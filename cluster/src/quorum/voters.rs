//! Chooses the voters, so that a majority of them survives the loss of any one rack.
//!
//! There are up to five voters, or three if a majority survives such a loss only with three.

use std::collections::BTreeSet;

use crate::image::NodeId;
use crate::quorum::VOTERS_MAX;
use crate::quorum::state::QuorumState;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Promote(NodeId),
    Demote(NodeId),
}

impl QuorumState {
    /// How many of `nodes` are in the rack of `node`. A node without a rack is a rack of its own.
    fn in_rack_of(&self, node: NodeId, nodes: &BTreeSet<NodeId>) -> usize {
        let rack = |id: NodeId| self.image.nodes.get(&id).and_then(|it| it.registration.rack.as_ref());
        nodes.iter().filter(|id| **id == node || (rack(node).is_some() && rack(**id) == rack(node))).count()
    }

    /// Whether there can be `count` voters of which every rack has less than half.
    fn can_spread(&self, count: usize) -> bool {
        let mut chosen = BTreeSet::new();
        self.image.nodes.keys().any(|node| {
            if 2 * (self.in_rack_of(*node, &chosen) + 1) < count {
                chosen.insert(*node);
            }
            chosen.len() == count
        })
    }

    /// Up to five nodes vote, but only three if just that survives the loss of a rack.
    pub(crate) fn voters_wanted(&self) -> usize {
        let most = self.image.nodes.len().min(VOTERS_MAX);
        let is_reduced = !self.replays_level_1() && !self.can_spread(most);
        if is_reduced && self.can_spread(3) { 3 } else { most }
    }

    /// The next change of the voters. `fit` has the nodes that respond and have all metadata. A swap is a
    /// promotion and then a demotion.
    pub(super) fn next_step(
        &self,
        voters: &BTreeSet<NodeId>,
        fit: &BTreeSet<NodeId>,
        leader: Option<NodeId>,
    ) -> Option<Step> {
        let (wanted, load) = (self.voters_wanted(), |node: &NodeId| self.in_rack_of(*node, voters));
        let candidate = fit.difference(voters).copied().min_by_key(load);
        if voters.len() < wanted {
            return candidate.map(Step::Promote);
        }
        let followers = voters.iter().copied().filter(|node| Some(*node) != leader);
        let surplus = followers.max_by_key(|node| (load(node), !fit.contains(node)))?;
        // With a voter down, a change could leave the quorum one failure closer to its loss.
        if voters.iter().any(|node| *node != surplus && !fit.contains(node)) {
            None
        } else if voters.len() > wanted {
            Some(Step::Demote(surplus))
        } else {
            candidate.filter(|node| load(node) + 1 < load(&surplus)).map(Step::Promote)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::{Node, Registration};
    use crate::messages::Command;

    /// Adds a node for each letter, which is its rack. Returns the racks of the voters.
    fn voters_of(racks: &str) -> String {
        let (mut state, mut voters) = (QuorumState::default(), BTreeSet::from([0]));
        state.apply(Command::RaiseFeatureLevel(crate::ids::FEATURE_LEVEL)).unwrap();
        for (id, rack) in (0..).zip(racks.chars()) {
            let rack = (rack != '-').then(|| rack.to_string());
            state.image.nodes.insert(id, Node::new(Registration::new(0, 0, rack)));
            let has_settled = (0..10).any(|_| match state.next_step(&voters, &(0..=id).collect(), Some(0)) {
                Some(Step::Promote(node)) => !voters.insert(node),
                Some(Step::Demote(node)) => !voters.remove(&node),
                None => true,
            });
            assert!(has_settled && voters.contains(&0), "{racks}");
        }
        voters.iter().map(|id| char::from(racks.as_bytes()[*id as usize])).collect()
    }

    #[test]
    fn as_many_nodes_vote_as_the_racks_allow() {
        let racks = ["----", "-------", "aaaaaa", "aaaaabb", "aabc", "aaaabc", "aaabbcc"];
        assert_eq!(racks.map(voters_of), ["----", "-----", "aaaaa", "aaabb", "abc", "abc", "aabbc"]);
    }

    #[test]
    fn of_three_racks_none_has_half_of_the_voters_in_any_order_of_joining() {
        for len in 3..=7 {
            for number in 0..3_usize.pow(len) {
                let racks =
                    String::from_iter((0..len).map(|at| ['a', 'b', 'c'][number / 3_usize.pow(at) % 3]));
                if "abc".chars().all(|rack| racks.contains(rack)) {
                    let voters = voters_of(&racks);
                    assert!("abc".chars().all(|it| 2 * voters.matches(it).count() < voters.len()), "{racks}");
                }
            }
        }
    }
}
