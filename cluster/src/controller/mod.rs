//! Decides changes of the metadata: placement, elections and ISRs.
//!
//! The controller only decides. Its caller commits the changes in order before any node applies them.

pub(crate) mod completion;
pub(crate) mod demotion;
mod handover;
mod internal;
mod load;
mod placement;
mod plan;
mod request;

use std::collections::BTreeSet;

use thalweg::LeaderEpoch;

pub use crate::controller::handover::Handover;
pub use crate::controller::internal::plan_internal_moves;
use crate::controller::load::{Load, Totals};
use crate::controller::placement::{Successors, place};
pub use crate::controller::plan::{PlanError, plan_moves};
pub use crate::controller::request::{Refusal, Request};
use crate::image::{Assignment, Change, Image, Node, NodeId, PartitionKey, Registration};
use crate::planted::{Planted, planted};

type Decision = Result<Vec<Change>, Refusal>;

/// Decides requests against an image that includes its earlier decisions, committed or not.
#[derive(Clone, Debug, Default)]
pub struct Controller {
    image: Image,
    totals: Totals,
}

impl Controller {
    /// A controller that continues from `image`, which must include every committed change.
    #[must_use]
    pub fn new(image: Image) -> Controller {
        Controller { totals: Totals::new(&image), image }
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
            Request::Register { node, registration, replaces } => {
                self.register(node, registration, replaces, 0)
            }
            Request::Rejoin { node, registration, replaces, checkpoint } => {
                self.register(node, registration, replaces, checkpoint)
            }
            Request::ReportCheckpoint { node, incarnation, checkpoint } => {
                self.report_checkpoint(node, incarnation, checkpoint)
            }
            Request::Disqualify { key, version, node } => self.disqualify(key, version, node),
            Request::HandOver { key, version, node, incarnation, is_unclean } => {
                self.hand_over(key, version, (node, incarnation), is_unclean)
            }
            Request::AlterIsr { key, version, isr } => self.alter_isr(key, version, &isr),
            Request::Fence(node) => self.set_fenced(node, true),
            Request::Demote { node, incarnation, demotion } => self.demote(node, incarnation, demotion),
            Request::Unfence(node) => self.set_fenced(node, false),
            Request::CreateTopic { topic, partitions, replication_factor, min_isr } => {
                let replicas = vec![Vec::new(); partitions as usize];
                self.add_partitions(PartitionKey::new(topic, 0), replicas, replication_factor, min_isr)
            }
            Request::AddPartitions { topic, first, replicas, replication_factor, min_isr } => {
                self.add_partitions(PartitionKey::new(topic, first), replicas, replication_factor, min_isr)
            }
            Request::AddExternalPartitions { topic, first, replicas, replication_factor } => {
                let added =
                    self.add_partitions(PartitionKey::new(topic, first), replicas, replication_factor, 1);
                added.map(|changes| changes.into_iter().map(as_external).collect())
            }
            Request::DeleteTopic(topic) => {
                Ok(self.keys(topic).map(|key| Change::Partition(key, None)).collect())
            }
            Request::Reassign(key, target) => self.reassign(key, target),
            Request::CompleteReassignment { key, version } => self.complete_reassignment(key, version),
            Request::SwitchStorage { key, is_external, min_isr } => {
                self.switch_storage(key, is_external, min_isr)
            }
            Request::ElectPreferred(key) => self.elect_preferred(key),
            Request::ElectUnclean(key) => self.elect_unclean(key),
            Request::SetMinIsr(topic, min_isr) => Ok(self.set_min_isr(topic, min_isr)),
            Request::CancelReassignment(key) => self.cancel_reassignment(key),
            Request::Discard(key, node) => self.discard(key, node),
            Request::SetDraining(node, is_draining) => self.set_draining(node, is_draining),
            Request::RemoveNode(node) => self.remove_node(node),
        }?;
        for change in &changes {
            if let Change::Partition(key, after) = change {
                let before = self.image.partitions.get(key);
                after.iter().for_each(|after| check(*key, before, after));
                before.iter().for_each(|it| self.totals.count(*key, it.final_replicas(), -1));
                after.iter().for_each(|it| self.totals.count(*key, it.final_replicas(), 1));
            }
            self.image.apply(change);
        }
        Ok(changes)
    }

    fn keys(&self, topic: u128) -> impl Iterator<Item = PartitionKey> {
        self.image.topic(topic).map(|(key, _)| *key)
    }

    fn assignment(&self, key: PartitionKey) -> Result<Assignment, Refusal> {
        self.image.partitions.get(&key).cloned().ok_or(Refusal::UnknownPartition(key))
    }

    fn register(
        &mut self,
        id: NodeId,
        registration: Registration,
        replaces: Option<u64>,
        checkpoint: u64,
    ) -> Decision {
        if replaces != self.image.incarnation(id) || replaces == Some(registration.incarnation) {
            return Err(Refusal::Outdated);
        }
        let before = self.image.nodes.get(&id);
        let is_replaced = before.is_none_or(|node| node.registration.directory != registration.directory);
        let has_lost_records = match is_replaced {
            true => !planted(Planted::NewDirectoryStaysInSync),
            false => {
                before.is_some_and(|node| checkpoint < node.checkpoint)
                    && !planted(Planted::RestoredReplicaTrusted)
            }
        };
        if has_lost_records && !is_replaced {
            tracing::warn!(
                node = id,
                "a node has started on an old copy of its directory, and leaves every ISR"
            );
        }
        let is_draining = before.is_some_and(|node| node.is_draining);
        Ok(self.change_node(id, Node { is_draining, checkpoint, ..Node::new(registration) }, |assignment| {
            assignment.isr.retain(|member| !(has_lost_records && *member == id));
            // Its followers may hold batches that it sent but never flushed.
            if assignment.leader == Some(id) && !planted(Planted::RestartKeepsEpoch) {
                assignment.epoch.0 += 1;
            }
        }))
    }

    fn report_checkpoint(&self, id: NodeId, incarnation: u64, checkpoint: u64) -> Decision {
        let node = self.image.nodes.get(&id).ok_or(Refusal::UnknownNode(id))?;
        if node.registration.incarnation != incarnation || checkpoint <= node.checkpoint {
            return Err(Refusal::Outdated);
        }
        Ok(vec![Change::Node(id, Node { checkpoint, ..node.clone() })])
    }

    fn assignment_at(&self, key: PartitionKey, version: u64) -> Result<Assignment, Refusal> {
        let is_current = |it: &Assignment| it.version == version || planted(Planted::IsrWithoutCompare);
        Some(self.assignment(key)?).filter(is_current).ok_or(Refusal::Outdated)
    }

    fn disqualify(&self, key: PartitionKey, version: u64, node: NodeId) -> Decision {
        let mut assignment = self.assignment_at(key, version)?;
        assignment.isr.retain(|member| *member != node);
        self.settle(&mut assignment);
        Ok(vec![next_version(key, assignment)])
    }

    /// As with [`alter_isr`](Self::alter_isr), a request that is declined gets a new version too.
    fn hand_over(
        &self,
        key: PartitionKey,
        version: u64,
        (node, incarnation): (NodeId, u64),
        is_unclean: bool,
    ) -> Decision {
        let mut assignment = self.assignment_at(key, version)?;
        let is_running = self.image.is_alive(node) && self.image.incarnation(node) == Some(incarnation);
        if is_running && assignment.replicas.contains(&node) {
            let is_member = |id: &NodeId| *id == node || (!is_unclean && assignment.isr.contains(id));
            assignment.isr = assignment.replicas.iter().copied().filter(is_member).collect();
            set_leader(&mut assignment, Some(node));
            self.settle(&mut assignment);
            if is_unclean {
                assignment.unclean_epoch = Some(assignment.epoch);
            }
        }
        Ok(vec![next_version(key, assignment)])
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
        let mut successors = Successors::default();
        for (key, before) in self.image.partitions.iter().filter(|(_, each)| each.replicas.contains(&id)) {
            let mut after = before.clone();
            edit(&mut after);
            self.settle(&mut after);
            if before.leader == Some(id) && after.leader != Some(id) {
                let can_lead = |node: &NodeId| after.isr.contains(node) && self.image.is_alive(*node);
                after.leader = successors.choose(*key, after.replicas.iter().copied().filter(can_lead));
            }
            changes.extend((after != *before).then(|| next_version(*key, after)));
        }
        changes
    }

    /// Completes a reassignment that is ready and needs no preparation, and replaces a leader that can't
    /// lead.
    fn settle(&self, assignment: &mut Assignment) {
        let is_alive = |node: &NodeId| self.image.is_alive(*node);
        if assignment.is_external {
            assignment.isr = assignment.replicas.iter().copied().filter(is_alive).collect();
        }
        if completion::verifier(&self.image, assignment).is_none()
            && !completion::drops_live_leader(&self.image, assignment)
        {
            self.complete_if_in_sync(assignment);
        }
        let can_lead = |node: &NodeId| assignment.isr.contains(node) && is_alive(node);
        let leader = assignment.leader.filter(can_lead);
        let leader = leader.or_else(|| assignment.replicas.iter().copied().find(can_lead));
        set_leader(assignment, leader);
    }

    fn complete_if_in_sync(&self, assignment: &mut Assignment) {
        let is_ready = completion::is_ready(&self.image, assignment);
        if let Some(target) = assignment.target.take_if(|_| is_ready) {
            assignment.isr.retain(|member| target.contains(member));
            // A removed node that is added again must delete its copy before it follows again. Otherwise the
            // epoch stays, because a new one interrupts clients and costs every replica a flush.
            assignment.epoch.0 += u32::from(target.len() < assignment.replicas.len());
            (assignment.replicas, assignment.adding) = (target, Vec::new());
        }
    }

    /// A proposal that is current gets a new version even if it is declined. The leader then knows that no
    /// late copy of it can succeed, and needs no other response.
    fn alter_isr(&self, key: PartitionKey, version: u64, isr: &[(NodeId, u64)]) -> Decision {
        let mut assignment = self.assignment_at(key, version)?;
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

    fn add_partitions(
        &self,
        first: PartitionKey,
        mut wanted: Vec<Vec<NodeId>>,
        replication_factor: usize,
        min_isr: usize,
    ) -> Decision {
        if self.keys(first.topic).count() != first.index as usize {
            return Err(if first.index == 0 { Refusal::TopicExists(first.topic) } else { Refusal::Outdated });
        }
        if wanted.iter().any(Vec::is_empty) {
            let nodes =
                Vec::from_iter(self.image.nodes.iter().filter(|it| !it.1.is_draining).map(|it| *it.0));
            let alive = nodes.iter().filter(|node| self.image.is_alive(**node)).count();
            if !(1..=nodes.len()).contains(&replication_factor)
                || alive < min_isr.clamp(1, replication_factor)
            {
                return Err(Refusal::ReplicationFactor { wanted: replication_factor, alive });
            }
            let loads = (Load::of_topic(&self.image, first.topic), self.totals.of(first).clone());
            place(&self.image, &nodes, loads, &mut wanted, replication_factor);
        }
        let create = |(index, replicas): (u32, Vec<NodeId>)| {
            self.check_replicas(&replicas, &[])?;
            let key = PartitionKey::new(first.topic, index);
            let isr: Vec<_> = replicas.iter().copied().filter(|node| self.image.is_alive(*node)).collect();
            if isr.is_empty() {
                return Err(Refusal::NoCandidate(key));
            }
            Ok(Change::Partition(key, Some(Assignment::new(replicas, isr, min_isr))))
        };
        (first.index..u32::MAX).zip(wanted).map(create).collect()
    }

    /// Checks the replicas that a partition is to get. It has `present` now.
    fn check_replicas(&self, replicas: &[NodeId], present: &[NodeId]) -> Result<(), Refusal> {
        if replicas.is_empty() || BTreeSet::from_iter(replicas).len() < replicas.len() {
            return Err(Refusal::InvalidReplicas(replicas.to_vec()));
        }
        replicas.iter().try_for_each(|id| match self.image.nodes.get(id) {
            None => Err(Refusal::UnknownNode(*id)),
            Some(node) if node.is_draining && !present.contains(id) => Err(Refusal::NodeDraining(*id)),
            Some(_) => Ok(()),
        })
    }

    fn reassign(&self, key: PartitionKey, target: Vec<NodeId>) -> Decision {
        let mut assignment = self.assignment(key)?;
        self.check_replicas(&target, &assignment.replicas)?;
        for node in &target {
            if !assignment.replicas.contains(node) {
                assignment.replicas.push(*node);
                assignment.adding.push(*node);
            }
        }
        assignment.target = Some(target);
        self.settle(&mut assignment);
        Ok(vec![next_version(key, assignment)])
    }

    fn complete_reassignment(&self, key: PartitionKey, version: u64) -> Decision {
        let mut assignment = self.assignment_at(key, version)?;
        self.complete_if_in_sync(&mut assignment);
        self.settle(&mut assignment);
        Ok(vec![next_version(key, assignment)])
    }

    fn switch_storage(&self, key: PartitionKey, is_external: bool, min_isr: usize) -> Decision {
        let before = self.assignment(key)?;
        // One that is down is electable too if the minimum needs it, as when it is fenced.
        let mut isr = before.replicas.clone();
        let mut assignment = Assignment { is_external, min_isr, unclean_epoch: None, ..before };
        while isr.len() > assignment.isr_len_min()
            && let Some(down) = isr.iter().rposition(|node| !self.image.is_alive(*node))
        {
            isr.remove(down);
        }
        (assignment.isr, assignment.epoch) = (isr, LeaderEpoch(assignment.epoch.0 + 1));
        self.settle(&mut assignment);
        Ok(vec![next_version(key, assignment)])
    }

    fn cancel_reassignment(&self, key: PartitionKey) -> Decision {
        let mut assignment = self.assignment(key)?;
        assignment.target.as_ref().ok_or(Refusal::NoReassignment(key))?;
        let mut original = assignment.replicas.clone();
        original.retain(|node| !assignment.adding.contains(node));
        let in_sync: Vec<_> = assignment.isr.iter().copied().filter(|node| original.contains(node)).collect();
        let deletes_full_copy = !assignment.is_external && in_sync.len() < assignment.isr.len();
        let drops_leader = assignment.leader.is_some_and(|leader| !original.contains(&leader));
        if in_sync.len() < assignment.isr_len_min() || deletes_full_copy || drops_leader {
            // The added replicas are needed until the original ones are in sync again, one is verified, and
            // the leader has handed over.
            return self.reassign(key, original);
        }
        (assignment.replicas, assignment.isr) = (original, in_sync);
        (assignment.target, assignment.adding) = (None, Vec::new());
        assignment.epoch.0 += 1;
        self.settle(&mut assignment);
        Ok(vec![next_version(key, assignment)])
    }

    fn set_min_isr(&self, topic: u128, min_isr: usize) -> Vec<Change> {
        let changed = self.image.topic(topic).filter(|(_, assignment)| assignment.min_isr != min_isr);
        changed.map(|(key, before)| next_version(*key, Assignment { min_isr, ..before.clone() })).collect()
    }

    fn discard(&self, key: PartitionKey, node: NodeId) -> Decision {
        let mut assignment = self.assignment(key)?;
        assignment.isr.retain(|member| *member != node);
        // A partly corrupt replica is better than none.
        if !assignment.isr.iter().any(|member| self.image.is_alive(*member)) {
            return Err(Refusal::NoCandidate(key));
        }
        // The leader must forget what the node has acknowledged.
        assignment.epoch.0 += 1;
        self.settle(&mut assignment);
        Ok(vec![next_version(key, assignment)])
    }

    fn set_draining(&self, id: NodeId, is_draining: bool) -> Decision {
        let node = self.image.nodes.get(&id).ok_or(Refusal::UnknownNode(id))?;
        Ok(vec![Change::Node(id, Node { is_draining, ..node.clone() })])
    }

    fn remove_node(&self, id: NodeId) -> Decision {
        if self.image.partitions.values().any(|assignment| assignment.replicas.contains(&id)) {
            return Err(Refusal::NodeInUse(id));
        }
        Ok(vec![Change::NodeRemoved(id)])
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
        let alive = assignment.replicas.iter().filter(|node| self.image.is_alive(**node));
        let alive = alive.min_by_key(|node| assignment.adding.contains(node));
        assignment.isr = vec![*alive.ok_or(Refusal::NoCandidate(key))?];
        // Completing this reassignment would delete the other logs before they have been compared.
        if assignment.target.take_if(|target| *target == assignment.isr).is_some() {
            assignment.adding.clear();
        }
        self.settle(&mut assignment);
        assignment.unclean_epoch = Some(assignment.epoch);
        Ok(vec![next_version(key, assignment)])
    }
}

/// Holds for every decision.
fn check(key: PartitionKey, before: Option<&Assignment>, after: &Assignment) {
    assert!(after.leader.is_none_or(|leader| after.isr.contains(&leader)), "{key}: {after:?}");
    if let Some(before) = before {
        assert!(after.version > before.version && after.epoch >= before.epoch, "{key}: {after:?}");
        assert!(after.leader == before.leader || after.epoch > before.epoch, "{key}: {after:?}");
    }
}

fn set_leader(assignment: &mut Assignment, leader: Option<NodeId>) {
    if assignment.leader != leader {
        (assignment.leader, assignment.epoch) = (leader, LeaderEpoch(assignment.epoch.0 + 1));
    }
}

fn as_external(mut change: Change) -> Change {
    if let Change::Partition(_, Some(assignment)) = &mut change {
        assignment.is_external = true;
    }
    change
}

fn next_version(key: PartitionKey, assignment: Assignment) -> Change {
    Change::Partition(key, Some(Assignment { version: assignment.version + 1, ..assignment }))
}
