//! When a reassignment may drop the replicas that leave.
//!
//! Every member of the ISR has all committed records, so completing never loses one as long as a member
//! stays. The rules here keep enough of them. They do not wait for a replica that stays and is out of sync:
//! it may be on the next node to be emptied.

use crate::controller::Request;
use crate::image::{Assignment, Image, NodeId};

fn is_live_member(image: &Image, assignment: &Assignment, node: NodeId) -> bool {
    assignment.isr.contains(&node) && image.is_alive(node)
}

/// Whether the replicas that stay can do without the others.
pub(super) fn is_ready(image: &Image, assignment: &Assignment) -> bool {
    let Assignment { target: Some(target), replicas, isr, adding, min_isr, .. } = assignment else {
        return false;
    };
    let is_live = |node: &&NodeId| is_live_member(image, assignment, **node);
    let after = target.iter().filter(is_live).count();
    if target.iter().all(|node| isr.contains(node)) {
        return after > 0;
    }
    let before = replicas.iter().filter(|node| !adding.contains(node)).filter(is_live).count();
    target.iter().filter(|node| adding.contains(node)).all(|node| is_live(&node))
        && after >= before.max(*min_isr).max(1)
}

/// The replica that has to read its whole log before a reassignment that is ready deletes others.
pub(crate) fn verifier(image: &Image, assignment: &Assignment) -> Option<NodeId> {
    let target = assignment.target.as_ref()?;
    let deletes_copies = !assignment.is_external && target.len() < assignment.replicas.len();
    let is_due = deletes_copies && is_ready(image, assignment);
    target.iter().copied().find(|node| is_due && is_live_member(image, assignment, *node))
}

/// Whether completing the reassignment would replace a leader that can still take writes.
pub(super) fn drops_live_leader(image: &Image, assignment: &Assignment) -> bool {
    let Assignment { target: Some(target), leader: Some(leader), .. } = assignment else { return false };
    !target.contains(leader) && is_live_member(image, assignment, *leader)
}

/// The requests that complete the reassignments of external partitions, which have no verifier to send them.
pub(crate) fn of_external(image: &Image) -> impl Iterator<Item = Request> {
    let ready = image.partitions.iter().filter(|(_, it)| it.is_external && is_ready(image, it));
    ready.map(|(key, it)| Request::CompleteReassignment { key: *key, version: it.version })
}

#[test]
fn a_sick_replica_that_stays_is_awaited_only_if_its_copy_is_needed() {
    use crate::image::{Node, Registration};

    // Nodes 1 to 3 have the partition at first.
    let verifier_of = |target: &[NodeId], isr: &[NodeId], down: &[NodeId], min_isr| {
        let node = |id| Node { is_fenced: down.contains(&id), ..Node::new(Registration::new(0, 0, None)) };
        let image = Image { nodes: (1..=5).map(|id| (id, node(id))).collect(), ..Image::default() };
        let adding = Vec::from_iter(target.iter().copied().filter(|id| *id > 3));
        let all = Assignment::new([&[1, 2, 3], &adding[..]].concat(), isr.to_vec(), min_isr);
        verifier(&image, &Assignment { target: Some(target.to_vec()), adding, ..all })
    };
    assert_eq!(verifier_of(&[2, 1, 4], &[1, 3, 4], &[], 2), Some(1));
    assert_eq!(verifier_of(&[2, 1, 4], &[1, 4], &[2, 3], 2), Some(1));
    assert_eq!(verifier_of(&[1, 4, 5], &[1, 4], &[], 2), None, "an added replica is behind");
    assert_eq!(verifier_of(&[2, 3, 4], &[1, 4], &[], 2), None, "writes would stop");
    assert_eq!(verifier_of(&[2, 3, 4], &[1, 2, 4], &[2], 2), None, "a member is dead");
    assert_eq!(verifier_of(&[1, 2], &[1, 3], &[2], 1), None, "one copy would replace two");
}
