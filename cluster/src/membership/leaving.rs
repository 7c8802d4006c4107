//! A controlled shutdown: other nodes take over this one's partitions and roles before it stops.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::calls;
use crate::controller::Request;
use crate::error::ChangeError;
use crate::health::{Liveness, TICK};
use crate::image::NodeId;
use crate::membership::Membership;
use crate::messages::{Command, Proposal};

/// The longest that each step of a controlled shutdown may take.
pub(crate) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

impl Membership {
    pub(crate) async fn hand_over(&self) {
        let id = self.local.id;
        let is_fit = |other| {
            other != id && matches!(self.health.liveness(other), Liveness::Alive(beat, _) if !beat.is_leaving)
        };
        // Without a majority nothing can be committed, and a lone node has no successor.
        let is_possible = || {
            let voters = self.local.quorum.voters();
            let fit = voters.iter().filter(|voter| is_fit(**voter)).count();
            fit > 0 && 2 * (fit + usize::from(voters.contains(&id))) > voters.len()
        };
        // The other nodes may be shutting down too.
        let impossible = async {
            while is_possible() {
                sleep(TICK).await;
            }
        };
        self.health.set_stopping();
        tokio::select! {
            biased;
            () = impossible => {}
            () = self.resign(is_fit) => {}
        }
    }

    async fn resign(&self, is_fit: impl Fn(NodeId) -> bool) {
        let id = self.local.id;
        let fenced = self.fence_in_metadata().await;
        let resigned = calls::command(
            &self.health,
            Command::Decide(Request::Fence(id)),
            Instant::now() + HANDOVER_TIMEOUT,
        )
        .await;
        if let Err(error) = fenced.and(resigned) {
            tracing::warn!(%error, "could not hand over the leadership before shutting down");
        }
        self.local.quorum.hand_over(is_fit).await;
        let _ = timeout(10 * TICK, async {
            while self.local.quorum.leader().is_none_or(|leader| leader == id) {
                sleep(TICK / 10).await;
            }
        })
        .await;
    }

    /// Has the controller move this node's partitions, and waits until the nodes know their new leaders.
    async fn fence_in_metadata(&self) -> Result<(), ChangeError> {
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        let proposal = Proposal::of_requests(vec![Request::Fence(self.local.id)]);
        let (outcome, _) = self.metadata_log.propose(&proposal, deadline).await?;
        // The Raft leader fences a node that is leaving, which then gets no more metadata.
        let cut_off = async {
            while self.local.quorum.state().image.is_alive(self.local.id) {
                sleep(TICK / 10).await;
            }
        };
        tokio::select! {
            biased;
            applied = self.local.applied.wait_for(outcome.end, deadline) => applied?,
            () = cut_off => return Ok(()),
        }
        self.metadata_log.settle(outcome.end).await;
        Ok(())
    }
}
