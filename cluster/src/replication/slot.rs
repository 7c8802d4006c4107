//! One partition on this node: its role in the current epoch, and the change from one role to the next.

use std::time::Duration;

use futures_util::FutureExt;
use thalweg::{LeaderEpoch, ReplicaError};

use crate::controller::Request;
use crate::image::{Assignment, NodeId, PartitionKey};
use crate::planted::{Planted, planted};
use crate::replication::candidate::Candidate;
use crate::replication::context::{Completion, Context};
use crate::replication::follower::{Follower, Need};
use crate::replication::frame::{Address, Body};
use crate::replication::is_corrupt;
use crate::replication::leader::Leader;
use crate::replication::reassignment::Scan;
use crate::replication::setup::{Local, Prepared, Trust, delete};
use crate::replication::tombstones::Tombstones;

pub(super) enum Role {
    Candidate(Candidate),
    /// The node leads once its replica is prepared.
    Elected,
    Leader(Leader),
    Follower(Follower),
    /// The node has to delete its replica.
    Removed,
    Deleted,
}

/// What this process knows about the past of its replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    /// The replica may be an old copy, which has missed tombstones that its leader has since compacted away.
    Missing,
    /// It was empty, so it has no key that was deleted since. It may still lack what it has acknowledged.
    StartedEmpty,
    /// It is new, was closed cleanly by the previous process, or has caught up with a leader.
    Complete,
}

/// The steps by which a corrupt replica is replaced.
#[derive(Clone, Copy)]
enum Repair {
    /// At this time the node last asked to leave the ISR, which starts a new epoch.
    Leaving(Duration),
    /// The follower of this epoch is rebuilt once its leader has verified its own copy.
    Verifying,
    /// At this time the leader's copy was corrupt too, so this one stays.
    Abandoned(Duration),
}

pub(super) struct Slot {
    key: PartitionKey,
    pub epoch: LeaderEpoch,
    pub role: Role,
    pub proof: Proof,
    /// Whether the replica is being prepared or deleted, possibly for an earlier role.
    is_preparing: bool,
    /// When preparing or deleting the replica last failed.
    failed_at: Option<Duration>,
    /// The replica's name, for when its partition is no longer in the metadata.
    pub name: Option<String>,
    repair: Option<Repair>,
    scan: Scan,
    tombstones: Tombstones,
}

impl Slot {
    pub(super) fn new(key: PartitionKey, proof: Proof) -> Slot {
        let (epoch, role, scan) = (LeaderEpoch(0), Role::Deleted, Scan::Idle);
        Slot {
            key,
            epoch,
            role,
            proof,
            is_preparing: false,
            failed_at: None,
            name: None,
            repair: None,
            scan,
            tombstones: Tombstones::default(),
        }
    }

    pub(super) fn is_gone(&self) -> bool {
        matches!(self.role, Role::Deleted) && !self.is_preparing
    }

    /// Takes the role that the metadata gives this node.
    pub(super) fn follow_metadata(&mut self, context: &mut Context) {
        self.tombstones.follow_metadata(context, self.key);
        let own = context.own.node;
        let assigned = context.image.partitions.get(&self.key);
        let assigned = assigned.filter(|it| it.replicas.contains(&own) && !it.is_external);
        let (epoch, role) = match assigned {
            None if matches!(self.role, Role::Removed | Role::Deleted) => return,
            None => (self.epoch, Role::Removed),
            Some(assignment) if assignment.epoch == self.epoch => return,
            Some(assignment) => (assignment.epoch, self.first_role(context, assignment)),
        };
        if let Role::Leader(leader) = &mut self.role {
            leader.close_streams(context, None);
        }
        // The node may have missed that it was removed from the partition, and still have its old replica.
        // And a new leader may have removed the tombstone of a value that was copied from the last one.
        if context.is_moving(self.key, own) || self.proof == Proof::StartedEmpty {
            self.proof = Proof::Missing;
        }
        if matches!(self.repair, Some(Repair::Verifying)) {
            self.repair = Some(Repair::Leaving(context.now));
        }
        self.scan.stop();
        (self.epoch, self.role, self.failed_at) = (epoch, role, None);
    }

    fn first_role(&self, context: &Context, assignment: &Assignment) -> Role {
        let is_unclean =
            assignment.unclean_epoch > context.node.checkpoints().get(self.key).map(|it| it.epoch);
        let is_in_doubt = self.proof != Proof::Complete && !planted(Planted::RestoredReplicaTrusted);
        if assignment.leader != Some(context.own.node) {
            Role::Follower(Follower::new(self.key, assignment.epoch))
        } else if is_in_doubt || is_unclean {
            Role::Candidate(Candidate::new(self.key))
        } else {
            Role::Elected
        }
    }

    /// Takes a message of the current epoch.
    pub(super) fn receive(&mut self, context: &mut Context, from: Address, body: Body) {
        match (&mut self.role, body) {
            (Role::Leader(leader), body) => leader.receive(context, from, &body, &self.tombstones),
            (Role::Candidate(candidate), Body::Position(position)) => candidate.answered(from, position),
            (Role::Follower(follower), Body::Verified(false))
                if matches!(self.repair, Some(Repair::Verifying)) =>
            {
                tracing::error!(partition = %self.key, "the leader is corrupt too; keeping this replica");
                (follower.need, self.repair) = (None, Some(Repair::Abandoned(context.now)));
            }
            (Role::Follower(follower), body) => {
                if let Some(offsets) = body.compacted_offsets() {
                    self.tombstones.may_lack_before(offsets.end);
                }
                follower.receive(context, from, body, self.proof == Proof::Missing);
            }
            _ => {}
        }
    }

    /// Frames to `peer` may have been lost. Returns whether the role has to send any again.
    pub(super) fn reconnected(&mut self, context: &mut Context, peer: NodeId) -> bool {
        match &mut self.role {
            Role::Leader(leader) => leader.close_streams(context, Some(peer)),
            Role::Candidate(candidate) => candidate.reconnected(peer),
            _ => return false,
        }
        true
    }

    pub(super) fn complete(&mut self, context: &mut Context, epoch: LeaderEpoch, completion: Completion) {
        self.is_preparing &= !matches!(completion, Completion::Prepared(_));
        match (completion, &mut self.role) {
            _ if epoch != self.epoch => {}
            (Completion::Prepared(prepared), _) => match *prepared {
                Ok(prepared) => self.prepared(context, prepared),
                Err(error) => self.fail(context, &error),
            },
            (Completion::Ends(ends), Role::Leader(leader)) => leader.learn_ends(ends),
            (Completion::Read { route, from, result }, Role::Leader(leader)) => {
                leader.finish_read(context, route.node, from, &result);
                if result.as_ref().is_err_and(is_corrupt) {
                    self.report_corrupt(context);
                }
            }
            (Completion::Verified { result, log_start }, Role::Leader(leader)) => {
                leader.learn_start(log_start);
                // A third replica may be intact. The followers then get no response, and ask the next leader.
                let (is_corrupt, has_successor) =
                    (result.as_ref().is_err_and(is_corrupt), context.has_successor(self.key));
                leader.finish_verifying(context, result.ok(), is_corrupt && !has_successor);
                if is_corrupt && has_successor {
                    self.discard(context);
                }
            }
            (Completion::Scanned(Some(result)), _) => {
                self.scan.finish(result.is_ok(), context.now);
                if let Err(error) = result {
                    tracing::error!(partition = %self.key, %error, "cannot verify the replica that stays");
                    if is_corrupt(&error) {
                        self.report_corrupt(context);
                    }
                }
            }
            (Completion::Written { generation, bytes, result }, Role::Follower(follower)) => {
                follower.written(generation, bytes, result);
            }
            (Completion::Restored { generation, end }, Role::Follower(follower)) => {
                follower.restored(generation, end)
            }
            _ => {}
        }
    }

    fn prepared(&mut self, context: &mut Context, prepared: Prepared) {
        if let Prepared::Ready(_, info) = &prepared {
            self.tombstones.opened(info);
        }
        match (prepared, &mut self.role) {
            (Prepared::Ready(replica, info), Role::Elected) => {
                context.node.checkpoints().set(self.key, &replica, self.epoch, info.high_watermark);
                self.role = Role::Leader(Leader::new(self.key, self.epoch, replica, info));
                self.proof = Proof::Complete;
            }
            (Prepared::Ready(replica, info), Role::Follower(follower)) => {
                context.node.checkpoints().set(self.key, &replica, self.epoch, info.high_watermark);
                follower.prepared(replica, &info);
                self.repair.take_if(|repair| matches!(repair, Repair::Verifying));
                if self.proof == Proof::Missing && info.log_start == info.log_end {
                    self.proof = Proof::StartedEmpty;
                }
            }
            (Prepared::Position(position), Role::Candidate(candidate)) => candidate.own = Some(position),
            (Prepared::Position(position), Role::Follower(follower)) => {
                follower.send(context, Body::Position(position))
            }
            (Prepared::Incomplete, Role::Elected) => {
                tracing::error!(partition = %self.key, "leaving the ISR: the replica has lost records");
                context.disqualify_self(self.key);
                (self.proof, self.failed_at) = (Proof::Missing, Some(context.now));
            }
            (Prepared::Diverged, Role::Follower(follower)) => follower.rebuild(None),
            (Prepared::Refused, Role::Follower(follower)) => follower.refuse(context),
            (Prepared::Deleted, Role::Removed) => {
                context.node.checkpoints().remove(self.key);
                self.role = Role::Deleted;
            }
            _ => {}
        }
    }

    fn fail(&mut self, context: &Context, error: &ReplicaError) {
        tracing::warn!(partition = %self.key, %error, "cannot prepare or delete the replica");
        self.failed_at = Some(context.now);
    }

    /// Acts on all that has happened since the last call. Returns whether a timeout may need another call.
    pub(super) fn advance(&mut self, context: &mut Context) -> bool {
        self.failed_at.take_if(|at| context.is_overdue(*at));
        self.advance_repair(context);
        let assignment = |context: &Context| context.image.partitions[&self.key].clone();
        let is_waiting = match &mut self.role {
            Role::Leader(leader) => leader.advance(context, &assignment(context)),
            Role::Candidate(candidate) => {
                if candidate.advance(context, &assignment(context)) {
                    self.role = Role::Elected;
                }
                true
            }
            Role::Follower(follower) => {
                follower.advance(context);
                if follower.has_caught_up() {
                    self.proof = Proof::Complete;
                }
                false
            }
            _ => false,
        };
        if !self.is_preparing && self.failed_at.is_none() {
            self.is_preparing = self.start_preparing(context);
        }
        let replica = match &self.role {
            Role::Leader(leader) => Some(leader.replica()),
            Role::Follower(follower) => follower.replica().filter(|_| self.proof == Proof::Complete),
            _ => None,
        };
        let is_waiting = self.scan.advance(context, self.key, replica) || is_waiting;
        is_waiting || self.failed_at.is_some() || matches!(self.repair, Some(Repair::Leaving(_)))
    }

    /// Starts a repair, unless one is running or has just failed.
    pub(super) fn report_corrupt(&mut self, context: &mut Context) {
        self.repair.take_if(|repair| matches!(repair, Repair::Abandoned(at) if context.is_overdue(*at)));
        if self.repair.is_none() {
            self.discard(context);
        }
    }

    /// Asks to leave the ISR. The replica is copied again in the epoch that follows.
    fn discard(&mut self, context: &mut Context) {
        let is_assigned = !matches!(self.role, Role::Removed | Role::Deleted);
        self.repair = is_assigned.then_some(Repair::Leaving(context.now));
        context.requests.extend(is_assigned.then_some(Request::Discard(self.key, context.own.node)));
    }

    fn advance_repair(&mut self, context: &mut Context) {
        let Some(Repair::Leaving(since)) = self.repair else { return };
        match &mut self.role {
            // A leader that has an acknowledgement could take the replica back into the ISR at any time.
            Role::Follower(follower)
                if !follower.has_responded() && !self.is_preparing && !context.is_in_sync(self.key) =>
            {
                follower.rebuild(None);
                self.repair = Some(Repair::Verifying);
            }
            _ if context.is_overdue(since) => self.discard(context),
            _ => {}
        }
    }

    /// Returns whether the role needed anything.
    fn start_preparing(&mut self, context: &mut Context) -> bool {
        let (key, epoch) = (self.key, self.epoch);
        let local = || Local::locate(context, key, epoch);
        let work = match &mut self.role {
            Role::Candidate(candidate) if candidate.own.is_none() => local().position().boxed(),
            Role::Elected => {
                let unclean_epoch = context.image.partitions[&key].unclean_epoch;
                let binding =
                    context.node.checkpoints().get(key).filter(|it| Some(it.epoch) >= unclean_epoch);
                local().lead(binding.map(|it| it.high_watermark).unwrap_or_default()).boxed()
            }
            Role::Follower(follower) => {
                let Some(need) = follower.take_need(context) else { return false };
                let unclean_epoch = context.image.partitions[&key].unclean_epoch;
                let trust = Trust { is_in_sync: context.is_in_sync(key), unclean_epoch };
                match (need, follower.leader_shape.clone()) {
                    (Need::Position, _) => local().position().boxed(),
                    (Need::Rebuild(Some(first)), _) => local().restart_at(first).boxed(),
                    (Need::Rebuild(None), Some(leader)) => {
                        self.proof = Proof::Missing;
                        local().rebuild(leader, trust).boxed()
                    }
                    (Need::Reconcile, Some(leader)) => local().reconcile(leader, trust).boxed(),
                    (_, None) => unreachable!("{key}: a follower changes its replica only after a handshake"),
                }
            }
            Role::Removed => {
                let (log, name) = (context.log.clone(), self.name.clone().unwrap_or_default());
                async move { delete(&log, &name).await.map(|()| Prepared::Deleted) }.boxed()
            }
            _ => return false,
        };
        context.spawn(key, epoch, work.map(|prepared| Completion::Prepared(Box::new(prepared))));
        true
    }
}
