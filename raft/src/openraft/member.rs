//! A node's [identity](crate::identity), as its connections to the other members need it.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;

use crate::identity::{Claim, Identity};
use crate::openraft::{Raft, TypeConfig};
use crate::{Error, GroupLog, Result};

/// `Raft::initialize` writes the entry at this index.
const FOUNDED_AT: u64 = 0;

struct Shared {
    identity: Identity,
    /// Set once Raft runs.
    metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>>,
}

/// It has no state that a panic could leave half changed.
#[derive(Clone)]
pub(super) struct Member(Arc<AssertUnwindSafe<Shared>>);

impl Member {
    pub(super) fn new(log: GroupLog) -> Member {
        let (identity, metrics) = (Identity::start(log, FOUNDED_AT), OnceLock::new());
        Member(Arc::new(AssertUnwindSafe(Shared { identity, metrics })))
    }

    pub(super) fn claim(&self) -> Claim {
        self.0.identity.claim()
    }

    /// A group's only member has nobody to agree with. Its identity is stored with its next vote.
    pub(super) async fn started(&self, raft: &Raft) -> Result<()> {
        self.0.metrics.get_or_init(|| raft.metrics());
        let id = *raft.node_id();
        let is_sole = raft.with_raft_state(move |state| {
            let members = [state.membership_state.committed(), state.membership_state.effective()];
            let mut nodes = members.iter().flat_map(|it| it.nodes());
            members[1].get_node(&id).is_some() && nodes.all(|(other, _)| *other == id)
        });
        if is_sole.await.map_err(|error| Error::Refused(error.to_string()))? {
            self.0.identity.agree(u64::MAX, []);
        }
        Ok(())
    }

    /// A follower has accepted this node as the leader of `term`.
    pub(super) async fn followed_by(&self, follower: u64, claim: Claim, term: u64) -> Result<()> {
        let identity = &self.0.identity;
        let Some(metrics) = self.0.metrics.get().filter(|_| identity.claim() == Claim::Missing) else {
            return Ok(());
        };
        identity.followed_by(follower, claim, term);
        let (id, members, applied) = {
            let now = metrics.borrow_watched();
            (now.id, now.membership_config.clone(), now.last_applied)
        };
        // Until a change is committed, a member that it removes may still come back.
        if members.get_node(&follower).is_some() && *members.log_id() <= applied {
            identity.agree(term, members.nodes().map(|(other, _)| *other).filter(|other| *other != id));
        }
        identity.start_save()?.await
    }
}
