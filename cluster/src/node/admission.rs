//! Lets the program on a node decide whether the node may register.
//!
//! Until then the node votes and copies the metadata log, but opens no other replica.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::calls;
use crate::controller::Request;
use crate::error::ChangeError;
use crate::health::Liveness;
use crate::ids::{FEATURE_LEVEL_MIN, METADATA};
use crate::image::NodeId;
use crate::local::Hold;
use crate::messages::{Command, Proposal};
use crate::node::Node;
use crate::records::Metadata;

const POLL_EVERY: Duration = Duration::from_millis(20);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps a node from registering until [`admit`](Self::admit) is called. Cheap to clone.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Admission {
    node: Node,
}

impl Admission {
    /// With a node's id, the key of a list of sentences that count among its [problems](Node::problems).
    pub const NOTES: &str = "replication/terms/notes/";

    /// Call it before the node [joins](super::RunningNode::join).
    #[must_use]
    pub fn require(node: &Node) -> Admission {
        node.local().hold.send_replace(Some(Hold::Checking));
        Admission { node: node.clone() }
    }

    /// The node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Resolves when the cluster has a feature level at which nodes serve, and the node's metadata is no
    /// older than this call.
    pub async fn caught_up(&self) {
        let local = self.node.local();
        while local.feature_level() < FEATURE_LEVEL_MIN
            || !local.is_in_sync()
            || self.node.sync(COMMIT_TIMEOUT).await.is_err()
        {
            sleep(POLL_EVERY).await;
        }
    }

    /// The seeds of a new cluster that does not serve clients yet.
    #[must_use]
    pub fn forming_seeds(&self) -> Option<Vec<NodeId>> {
        self.node.0.membership.forming_seeds()
    }

    /// The members that vote in Raft.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.node.local().quorum.voters()
    }

    /// Whether a member responds to heartbeats. None until it has had the failure timeout to do so.
    #[must_use]
    pub fn responds(&self, member: NodeId) -> Option<bool> {
        match self.node.0.health.liveness(member) {
            Liveness::Alive(..) => Some(true),
            Liveness::Unknown => None,
            Liveness::Dead => Some(false),
        }
    }

    /// Commits and applies a proposal, and returns whether its expectations held. Unlike
    /// [`Node::change`], it does not wait for nodes to lead their partitions, which this one cannot yet.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn commit(&self, proposal: &Proposal) -> Result<bool, ChangeError> {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        let (outcome, _) = self.node.0.metadata_log.propose(proposal, deadline).await?;
        self.node.local().applied.wait_for(outcome.end, deadline).await?;
        Ok(!outcome.is_conflict)
    }

    /// Lets the node register.
    pub fn admit(&self) {
        self.node.local().hold.send_replace(None);
    }

    /// Says why the node does not register, in its log and in [`Startup::waiting`](super::Startup::waiting).
    pub fn refuse(&self, reason: String) {
        self.node.local().hold.send_replace(Some(Hold::Refused(reason)));
    }

    /// If this node is the controller, tries to hand that role to a node that serves.
    pub async fn step_down(&self) {
        let (local, state) = (self.node.local(), self.node.local().quorum.state());
        let is_due = state.controller() == Some(local.id);
        let Some(assignment) = state.metadata().filter(|_| is_due) else { return };
        let request = assignment.isr.iter().find_map(|&node| {
            let (image, incarnation) = (&local.applied.metadata().image, state.image.incarnation(node)?);
            let serves = image.is_alive(node) && image.incarnation(node) == Some(incarnation);
            let (key, version) = (METADATA, assignment.version);
            (serves && state.image.demotion(node).is_none()).then_some(Request::HandOver {
                key,
                version,
                node,
                incarnation,
                is_unclean: false,
            })
        });
        if let Some(request) = request {
            let deadline = Instant::now() + COMMIT_TIMEOUT;
            let _ = calls::command(&self.node.0.health, Command::Decide(request), deadline).await;
        }
    }
}

pub(super) fn notes(metadata: &Metadata, node: NodeId) -> Vec<String> {
    metadata.get(&format!("{}{node}", Admission::NOTES)).unwrap_or_default()
}
