//! Decides changes of the metadata: placement, elections and ISRs.
//!
//! The controller only decides. Its caller commits the changes in order before any node applies them.

mod placement;
mod request;

use std::collections::BTreeSet;

use thalweg::LeaderEpoch;

use crate::controller::placement::Placement;
pub use crate::controller::request::{Refusal, Request};
use crate::image::{Assignment, Change, Image, Node, NodeId, PartitionKey, Registration};
use crate::planted::{Planted, planted};

type Decision = Result<Vec<Change>, Refusal>;

/// Decides requests against an image that includes its earlier decisions, committed or not.
#[derive(Clone, Debug, Default)]
pub struct Controller {
    image: Image,
}

impl Controller {
    /// A controller that continues from `image`, which must include every committed change.
    #[must_use]
    pub fn new(image: Image) -> Controller {
        Controller { image }
    }

    /// The metadata after all decisions so far.
    #[must_use]
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Decides a request. The changes must be committed atomically.
    ///
    /// # Errors
    /// [`Refusal`], after which nothing has changed.
    pub fn decide(&mut self, request: Request) -> Result<Vec<Change>, Refusal> {
        let changes = match request {
            Request::Register { node, registration, replaces } => self.register(node, registration, replaces),
            Request::AlterIsr { key, version, isr } => self.alter_isr(key, version, &isr),
            Request::Fence(node) => self.set_fenced(node, true),
            Request::Unfence(node) => self.set_fenced(node, false),
            Request::CreateTopic { topic, partitions, replication_factor, min_isr } => {
                self.create_topic(topic, partitions, replication_factor, min_isr)
            }
            Request::DeleteTopic(topic) => {
                Ok(self.keys(topic).map(|key| Change::Partition(key, None)).collect())
            }
            Request::Reassign(key, target) => self.reassign(key, target),
            Request::ElectPreferred(key) => self.elect_preferred(key),
            Request::ElectUnclean(key) => self.elect_unclean(key),
        }?;
        changes.iter().for_each(|change| self.image.apply(change));
        Ok(changes)
    }

    fn keys(&self, topic: u128) -> impl Iterator<Item = PartitionKey> {
        let range = PartitionKey::new(topic, 0)..=PartitionKey::new(topic, u32::MAX);
        self.image.partitions.range(range).map(|(key, _)| *key)
    }

    fn assignment(&self, key: PartitionKey) -> Result<Assignment, Refusal> {
        self.image.partitions.get(&key).cloned().ok_or(Refusal::UnknownPartition(key))
    }

    fn register(&mut self, id: NodeId, registration: Registration, replaces: Option<u64>) -> Decision {
        if replaces != self.image.incarnation(id) || replaces == Some(registration.incarnation) {
            return Err(Refusal::Outdated);
        }
        let before = self.image.nodes.get(&id).map(|node| node.registration.directory);
        let is_replaced =
            before != Some(registration.directory) && !planted(Planted::NewDirectoryStaysInSync);
        Ok(self.change_node(id, Node { registration, is_fenced: false }, |assignment| {
            assignment.isr.retain(|member| !(is_replaced && *member == id));
            // Its followers may hold batches that it sent but never flushed.
            if assignment.leader == Some(id) && !planted(Planted::RestartKeepsEpoch) {
                assignment.epoch.0 += 1;
            }
        }))
    }

    fn set_fenced(&mut self, id: NodeId, is_fenced: bool) -> Decision {
        let node = self.image.nodes.get(&id).ok_or(Refusal::UnknownNode(id))?;
        if node.is_fenced == is_fenced {
            return Ok(Vec::new());
        }
        Ok(self.change_node(id, Node { is_fenced, ..node.clone() }, |assignment| {
            // At the minimum it stays electable, because the remaining members might lose their disks.
            if is_fenced && assignment.isr.len() > assignment.isr_len_min() {
                assignment.isr.retain(|member| *member != id);
            }
        }))
    }

    /// Changes a node, and with `edit` each of its partitions.
    fn change_node(&mut self, id: NodeId, node: Node, edit: impl Fn(&mut Assignment)) -> Vec<Change> {
        let mut changes = vec![Change::Node(id, node)];
        self.image.apply(&changes[0]);
        for (key, before) in self.image.partitions.iter().filter(|(_, each)| each.replicas.contains(&id)) {
            let mut after = before.clone();
            edit(&mut after);
            self.settle(&mut after);
            changes.extend((after != *before).then(|| next_version(*key, after)));
        }
        changes
    }

    /// Completes a reassignment that is ready, and replaces a leader that can't lead.
    fn settle(&self, assignment: &mut Assignment) {
        let (isr, is_alive) = (&mut assignment.isr, |node: &NodeId| self.image.is_alive(*node));
        let is_ready = |target: &mut Vec<NodeId>| {
            target.iter().all(|node| isr.contains(node)) && target.iter().any(is_alive)
        };
        if let Some(target) = assignment.target.take_if(is_ready) {
            isr.retain(|member| target.contains(member));
            assignment.replicas = target;
            // A removed node that is added again must delete its copy before it follows again.
            assignment.epoch.0 += 1;
        }
        let can_lead = |node: &NodeId| isr.contains(node) && is_alive(node);
        let leader = assignment.leader.filter(can_lead);
        let leader = leader.or_else(|| assignment.replicas.iter().copied().find(can_lead));
        set_leader(assignment, leader);
    }

    /// A proposal that is current gets a new version even if it is declined. The leader then knows that no
    /// late copy of it can succeed, and needs no other response.
    fn alter_isr(&self, key: PartitionKey, version: u64, isr: &[(NodeId, u64)]) -> Decision {
        let mut assignment = self.assignment(key)?;
        if version != assignment.version && !planted(Planted::IsrWithoutCompare) {
            return Err(Refusal::Outdated);
        }
        let is_eligible = |node: &NodeId| {
            let is_current = |incarnation| self.image.incarnation(*node) == Some(incarnation);
            let may_join = |incarnation| self.image.is_alive(*node) && is_current(incarnation);
            isr.iter().any(|(id, incarnation)| {
                id == node && (assignment.isr.contains(id) || may_join(*incarnation))
            })
        };
        let members: Vec<_> = assignment.replicas.iter().copied().filter(is_eligible).collect();
        let has_leader = assignment.leader.is_some_and(|leader| members.contains(&leader));
        if has_leader && members.len() >= assignment.isr_len_min().min(assignment.isr.len()) {
            assignment.isr = members;
            self.settle(&mut assignment);
        }
        Ok(vec![next_version(key, assignment)])
    }

    fn create_topic(
        &self,
        topic: u128,
        partitions: u32,
        replication_factor: usize,
        min_isr: usize,
    ) -> Decision {
        if self.keys(topic).next().is_some() {
            return Err(Refusal::TopicExists(topic));
        }
        let mut placement = Placement::new(&self.image);
        if !(1..=placement.nodes()).contains(&replication_factor) {
            return Err(Refusal::ReplicationFactor { wanted: replication_factor, alive: placement.nodes() });
        }
        let create = |index| {
            let replicas = placement.next(replication_factor);
            let (isr, leader, epoch) = (replicas.clone(), Some(replicas[0]), LeaderEpoch(1));
            let assignment = Assignment { replicas, isr, min_isr, leader, epoch, version: 0, target: None };
            Change::Partition(PartitionKey::new(topic, index), Some(assignment))
        };
        Ok((0..partitions).map(create).collect())
    }

    fn reassign(&self, key: PartitionKey, target: Vec<NodeId>) -> Decision {
        let mut assignment = self.assignment(key)?;
        if target.is_empty() || BTreeSet::from_iter(&target).len() < target.len() {
            return Err(Refusal::InvalidReplicas(target));
        }
        for node in &target {
            self.image.nodes.get(node).ok_or(Refusal::UnknownNode(*node))?;
            if !assignment.replicas.contains(node) {
                assignment.replicas.push(*node);
            }
        }
        assignment.target = Some(target);
        self.settle(&mut assignment);
        Ok(vec![next_version(key, assignment)])
    }

    fn elect_preferred(&self, key: PartitionKey) -> Decision {
        let mut assignment = self.assignment(key)?;
        let preferred = assignment.replicas[0];
        if assignment.leader == Some(preferred) {
            return Err(Refusal::ElectionNotNeeded(key));
        }
        if !(assignment.isr.contains(&preferred) && self.image.is_alive(preferred)) {
            return Err(Refusal::NoCandidate(key));
        }
        set_leader(&mut assignment, Some(preferred));
        Ok(vec![next_version(key, assignment)])
    }

    fn elect_unclean(&self, key: PartitionKey) -> Decision {
        let mut assignment = self.assignment(key)?;
        if assignment.leader.is_some() {
            return Err(Refusal::ElectionNotNeeded(key));
        }
        let alive = assignment.replicas.iter().find(|node| self.image.is_alive(**node));
        assignment.isr = vec![*alive.ok_or(Refusal::NoCandidate(key))?];
        self.settle(&mut assignment);
        Ok(vec![next_version(key, assignment)])
    }
}

fn set_leader(assignment: &mut Assignment, leader: Option<NodeId>) {
    if assignment.leader != leader {
        (assignment.leader, assignment.epoch) = (leader, LeaderEpoch(assignment.epoch.0 + 1));
    }
}

fn next_version(key: PartitionKey, assignment: Assignment) -> Change {
    Change::Partition(key, Some(Assignment { version: assignment.version + 1, ..assignment }))
}
