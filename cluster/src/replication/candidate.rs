//! A replica that was elected, but may lack committed records: after a crash, which looks the same as a
//! restored disk snapshot, or by an unclean election. It compares its log with the others before it leads.
//!
//! Every intact member of the ISR has all committed records, so the better of two members has them even if
//! one was restored. A replica outside the ISR is preferred only if its log extends the candidate's.
//!
//! With default settings, it waits up to 30 s for the others, and then leads anyway.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::controller::Request;
use crate::image::{Assignment, NodeId, PartitionKey};
use crate::replication::context::{Context, Pending};
use crate::replication::frame::{Address, Body, Message};
use crate::replication::position::Position;

/// A candidate that could commit nothing without the absent replicas waits this many times as long for them.
const UNWRITABLE_WAIT_FACTOR: u32 = 3;

enum Probe {
    Sent(Duration),
    Answered(Position),
}

enum Verdict {
    Wait,
    Lead,
    Resign(Request),
}

pub(super) struct Candidate {
    key: PartitionKey,
    /// None until the replica is open.
    pub own: Option<Position>,
    probes: BTreeMap<Address, Probe>,
    /// When the candidate first probed the other replicas.
    since: Option<Duration>,
    resignation: Pending,
}

impl Candidate {
    pub(super) fn new(key: PartitionKey) -> Candidate {
        Candidate { key, own: None, probes: BTreeMap::new(), since: None, resignation: Pending::default() }
    }

    pub(super) fn answered(&mut self, from: Address, position: Position) {
        self.probes.entry(from).and_modify(|probe| *probe = Probe::Answered(position));
    }

    /// Makes the next [`advance`](Self::advance) repeat an unanswered probe.
    pub(super) fn reconnected(&mut self, peer: NodeId) {
        self.probes.retain(|address, probe| address.node != peer || matches!(probe, Probe::Answered(_)));
    }

    /// Returns whether the replica may lead.
    pub(super) fn advance(&mut self, context: &mut Context, assignment: &Assignment) -> bool {
        self.since.get_or_insert(context.now);
        self.probe(context, assignment);
        // The successor would lack what this replica commits while its resignation is on the way.
        if self.resignation.advance(context, assignment) {
            return false;
        }
        match self.decide(context, assignment) {
            Verdict::Lead => return true,
            Verdict::Wait => {}
            Verdict::Resign(request) => self.resignation.send(context, assignment, request),
        }
        false
    }

    /// Keeps a probe for each other live replica, and for no other.
    fn probe(&mut self, context: &mut Context, assignment: &Assignment) {
        let is_peer = |node: &&NodeId| **node != context.own.node && context.image.is_alive(**node);
        let peers =
            Vec::from_iter(assignment.replicas.iter().filter(is_peer).filter_map(|it| context.address(*it)));
        let is_lost = |probe: &Probe| matches!(probe, Probe::Sent(at) if context.is_overdue(*at));
        self.probes.retain(|peer, probe| peers.contains(peer) && !is_lost(probe));
        for peer in peers {
            self.probes.entry(peer).or_insert_with(|| {
                context
                    .outbox
                    .push(peer, Message { key: self.key, epoch: assignment.epoch, body: Body::Probe });
                Probe::Sent(context.now)
            });
        }
    }

    fn answers(&self) -> impl Iterator<Item = (Address, &Position)> {
        self.probes.iter().filter_map(|(peer, probe)| match probe {
            Probe::Answered(position) => Some((*peer, position)),
            Probe::Sent(_) => None,
        })
    }

    fn decide(&self, context: &Context, assignment: &Assignment) -> Verdict {
        let Some(own) = &self.own else { return Verdict::Wait };
        let (key, node, version) = (self.key, context.own.node, assignment.version);
        let is_unclean = assignment.isr == [node] && own.predates(assignment.unclean_epoch);
        let evidence =
            || self.answers().filter(|(_, it)| is_unclean || !it.predates(assignment.unclean_epoch));
        if !is_unclean && let Some((peer, _)) = evidence().find(|(_, it)| it.disproves(&own.shape)) {
            let peer = peer.node;
            tracing::error!(partition = %key, peer, "leaving the ISR: a peer has more committed records");
            return Verdict::Resign(Request::Disqualify { key, version, node });
        }
        let has_second_member = self.answers().any(|(peer, _)| assignment.isr.contains(&peer.node));
        if self.must_wait(context, assignment, has_second_member, is_unclean) {
            return Verdict::Wait;
        }
        let is_eligible = |(peer, position): &(Address, &Position)| {
            let extends_own = position.shape.covers(&own.shape) >= own.shape.log_end;
            is_unclean || assignment.isr.contains(&peer.node) || (extends_own && !has_second_member)
        };
        let rank = |position: &Position| position.rank(evidence().map(|(_, it)| it).chain([own]));
        match evidence().filter(is_eligible).max_by_key(|(_, position)| rank(position)) {
            Some((Address { node, incarnation }, best)) if rank(best) > rank(own) => {
                Verdict::Resign(Request::HandOver { key, version, node, incarnation, is_unclean })
            }
            _ => Verdict::Lead,
        }
    }

    /// The wait is bounded, because a peer may never return. If it does return with committed records that
    /// the leader lacks, it still refuses to drop them.
    fn must_wait(
        &self,
        context: &Context,
        assignment: &Assignment,
        has_second_member: bool,
        is_unclean: bool,
    ) -> bool {
        let mut silent = self.probes.iter().filter(|(_, probe)| matches!(probe, Probe::Sent(_)));
        let lacks_answers = match has_second_member {
            true => silent.any(|(peer, _)| assignment.isr.contains(&peer.node)),
            false if is_unclean => silent.next().is_some(),
            // A complete replica may have been fenced out of the ISR while this node was starting.
            false => self.answers().count() + 1 < assignment.replicas.len(),
        };
        let is_writable = self.answers().count() + 1 >= assignment.isr_len_min();
        let factor = if is_writable { 1 } else { UNWRITABLE_WAIT_FACTOR };
        lacks_answers
            && context.now < self.since.unwrap_or(context.now) + context.config.compare_timeout * factor
    }
}
