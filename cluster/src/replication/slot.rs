//! One partition on this node: its role in the current epoch, and the change from one role to the next.

use std::time::Duration;

use thalweg::LeaderEpoch;

use crate::controller::Request;
use crate::image::PartitionKey;
use crate::replication::context::{Completion, Context};
use crate::replication::follower::{Follower, Need};
use crate::replication::is_corrupt;
use crate::replication::leader::Leader;
use crate::replication::setup::{Local, Trust};

pub(super) enum Role {
    /// The node leads once its replica is prepared.
    Elected,
    Leader(Leader),
    Follower(Follower),
    /// The node has to delete its replica.
    Removed,
    Deleted,
}

pub(super) struct Slot {
    key: PartitionKey,
    pub epoch: LeaderEpoch,
    pub role: Role,
    /// Whether the replica is being prepared or deleted, possibly for an earlier role.
    is_preparing: bool,
    /// When that last failed.
    failed_at: Option<Duration>,
    /// The replica's name, for when its partition is no longer in the metadata.
    pub name: Option<String>,
    /// If the replica is corrupt, when the node last asked to leave the ISR.
    pub corrupt_since: Option<Duration>,
}

impl Slot {
    pub(super) fn new(key: PartitionKey) -> Slot {
        let (epoch, role) = (LeaderEpoch(0), Role::Deleted);
        Slot { key, epoch, role, is_preparing: false, failed_at: None, name: None, corrupt_since: None }
    }

    pub(super) fn is_gone(&self) -> bool {
        matches!(self.role, Role::Deleted) && !self.is_preparing
    }

    /// Takes the role that the metadata gives this node.
    pub(super) fn follow_metadata(&mut self, context: &mut Context) {
        let own = context.own.node;
        let assigned = context.image.partitions.get(&self.key);
        let assigned = assigned.filter(|it| it.replicas.contains(&own) && !it.is_external);
        let (epoch, role) = match assigned {
            None if matches!(self.role, Role::Removed | Role::Deleted) => return,
            None => (self.epoch, Role::Removed),
            Some(assignment) if assignment.epoch == self.epoch => return,
            Some(assignment) if assignment.leader == Some(own) => (assignment.epoch, Role::Elected),
            Some(assignment) => (assignment.epoch, Role::Follower(Follower::new(self.key, assignment.epoch))),
        };
        if let Role::Leader(leader) = &mut self.role {
            leader.close_streams(context, None);
        }
        (self.epoch, self.role, self.failed_at) = (epoch, role, None);
    }

    pub(super) fn complete(&mut self, context: &mut Context, epoch: LeaderEpoch, completion: Completion) {
        self.is_preparing &= !matches!(completion, Completion::Prepared(_) | Completion::Deleted(_));
        match (completion, &mut self.role) {
            _ if epoch != self.epoch => {}
            (Completion::Prepared(prepared), role) => match (*prepared, role) {
                (Ok((replica, info)), Role::Elected) => {
                    self.role = Role::Leader(Leader::new(self.key, epoch, replica, info));
                }
                (Ok((replica, info)), Role::Follower(follower)) => follower.prepared(replica, &info),
                (Ok(_), _) => {}
                (Err(error), _) => self.fail(context, &error),
            },
            (Completion::Deleted(None), Role::Removed) => self.role = Role::Deleted,
            (Completion::Deleted(Some(error)), _) => self.fail(context, &error),
            (Completion::Ends(ends), Role::Leader(leader)) => leader.learn_ends(ends),
            (Completion::Read { follower, from, result }, Role::Leader(leader)) => {
                leader.finish_read(context, follower, from, &result);
                if result.as_ref().is_err_and(is_corrupt) && self.corrupt_since.is_none() {
                    self.discard(context);
                }
            }
            (Completion::Written { generation, result, .. }, Role::Follower(follower)) => {
                follower.written(generation, result);
            }
            _ => {}
        }
    }

    fn fail(&mut self, context: &Context, error: &thalweg::ReplicaError) {
        tracing::warn!(partition = %self.key, %error, "cannot prepare or delete the replica");
        self.failed_at = Some(context.now);
    }

    /// Acts on all that has happened since the last call. Returns whether a timeout may need another call.
    pub(super) fn advance(&mut self, context: &mut Context, local: impl FnOnce() -> Local) -> bool {
        self.failed_at.take_if(|at| context.is_overdue(*at));
        if self.corrupt_since.is_some_and(|since| context.is_overdue(since)) {
            self.discard(context);
        }
        if !self.is_preparing && self.failed_at.is_none() {
            self.is_preparing = self.start_preparing(context, local);
        }
        match &mut self.role {
            Role::Leader(leader) => {
                let assignment = context.image.partitions[&self.key].clone();
                return leader.advance(context, &assignment) || self.corrupt_since.is_some();
            }
            Role::Follower(follower) => follower.advance(context),
            _ => {}
        }
        self.failed_at.is_some() || self.corrupt_since.is_some()
    }

    /// Asks to leave the ISR. The replica is copied again in the epoch that follows.
    pub(super) fn discard(&mut self, context: &mut Context) {
        let is_assigned = !matches!(self.role, Role::Removed | Role::Deleted);
        self.corrupt_since = is_assigned.then_some(context.now);
        context.requests.extend(is_assigned.then_some(Request::Discard(self.key, context.own.node)));
    }

    /// Returns whether the role needed anything.
    fn start_preparing(&mut self, context: &mut Context, local: impl FnOnce() -> Local) -> bool {
        let (key, epoch) = (self.key, self.epoch);
        let assignment = context.image.partitions.get(&key);
        let is_in_sync = assignment.is_some_and(|it| it.isr.contains(&context.own.node));
        let is_new = matches!(&self.role, Role::Follower(follower) if !follower.has_responded());
        let trust = match assignment.and_then(|it| it.unclean_epoch) {
            _ if is_in_sync => Trust::InSync,
            Some(unclean) if is_new => Trust::AfterUncleanElection(unclean),
            _ => Trust::OutOfSync,
        };
        let need = match &mut self.role {
            Role::Elected => None,
            Role::Follower(follower) if follower.need.is_some() => {
                let is_discarded = self.corrupt_since.take_if(|_| !is_in_sync).is_some();
                follower.need.take().map(|need| if is_discarded { Need::Rebuild(None) } else { need })
            }
            Role::Removed => {
                let local = local();
                context.spawn(key, epoch, async move { Completion::Deleted(local.delete().await.err()) });
                return true;
            }
            _ => return false,
        };
        let local = local();
        context.spawn(key, epoch, async move {
            Completion::Prepared(Box::new(match need {
                None => local.lead(epoch).await,
                Some(Need::Reconcile(leader)) => local.reconcile(epoch, &leader, trust).await,
                Some(Need::Rebuild(first)) => local.rebuild(epoch, first).await,
            }))
        });
        true
    }
}
