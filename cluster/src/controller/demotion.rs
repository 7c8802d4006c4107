//! Moves the roles of a demoted node to healthier ones.
//!
//! Elections ignore demotions, because a demoted replica may have the best log or the only one. The request
//! is repeated instead, whenever the node has a role that it could give up.

use crate::controller::placement::Successors;
use crate::controller::{Controller, Decision, Refusal, Request, next_version, set_leader};
use crate::image::{Assignment, Change, Demotion, Image, Node, NodeId};

/// The members of the ISR that should lead in place of `id`, if that leads.
fn successors(image: &Image, id: NodeId, assignment: &Assignment) -> impl Iterator<Item = NodeId> {
    assignment.isr.iter().copied().filter(move |other| {
        // A lesser demotion may be for lack of the object store.
        let can_serve = || !assignment.is_external || image.demotion(*other).is_none();
        assignment.leader == Some(id)
            && image.is_alive(*other)
            && image.demotion(*other) < image.demotion(id)
            && can_serve()
    })
}

fn must_leave_isr(image: &Image, id: NodeId, assignment: &Assignment) -> bool {
    assignment.leader != Some(id) && assignment.isr.contains(&id) && image.is_kept_out(id, assignment)
}

/// The request that gives one start of a node this demotion, unless it would change nothing.
pub(crate) fn request(
    image: &Image,
    node: NodeId,
    incarnation: u64,
    demotion: Option<Demotion>,
) -> Option<Request> {
    let can_move =
        |it: &Assignment| successors(image, node, it).next().is_some() || must_leave_isr(image, node, it);
    let is_due =
        image.demotion(node) != demotion || (demotion.is_some() && image.partitions.values().any(can_move));
    (is_due && image.incarnation(node) == Some(incarnation)).then_some(Request::Demote {
        node,
        incarnation,
        demotion,
    })
}

impl Controller {
    pub(super) fn demote(&mut self, id: NodeId, incarnation: u64, demotion: Option<Demotion>) -> Decision {
        let node = self.image.nodes.get(&id).ok_or(Refusal::UnknownNode(id))?;
        if node.registration.incarnation != incarnation {
            return Err(Refusal::Outdated);
        }
        let mut changes = vec![Change::Node(id, Node { demotion, ..node.clone() })];
        self.image.apply(&changes[0]);
        let (image, mut taken) = (&self.image, Successors::default());
        for (key, before) in image.partitions.iter().filter(|(_, it)| it.isr.contains(&id)) {
            let mut after = before.clone();
            if let Some(successor) = taken.choose(*key, successors(image, id, before)) {
                set_leader(&mut after, Some(successor));
            }
            if must_leave_isr(image, id, &after) {
                after.isr.retain(|member| *member != id);
            }
            changes.extend((after != *before).then(|| next_version(*key, after)));
        }
        Ok(changes)
    }
}
